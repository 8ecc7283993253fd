//! Roots, their keys, and the CA configuration.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{value::Ignored, warning::Warnings};

/// The CA configuration in Consul's format. It contains no secret.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CaConfigResponse {
    /// The CA provider: `consul` (the built-in one), `vault`, `pkcs11` or `aws-pca`.
    pub provider: String,
    /// The settings exactly as they were last written, if that is stored and still current. Terraform compares them
    /// with what it wrote.
    pub config: Map<String, Value>,
    /// Every setting, with its effective value.
    pub effective: Map<String, Value>,
    /// Always `null`.
    pub state: (),
    /// Always `false`, because the option applies only to the write that sets it.
    pub force_without_cross_signing: bool,
    /// The Raft index at which the configuration was created.
    pub create_index: u64,
    /// The Raft index at which the configuration was last changed.
    pub modify_index: u64,
}

/// A new CA configuration. An absent setting gets its default, except that the root's settings keep their values.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CaConfigRequest {
    /// Required. `consul` (or `builtin`), `vault`, `pkcs11` or `aws-pca`.
    pub provider: Option<String>,
    /// The general settings, such as `LeafCertTTL`, and the settings of the provider.
    pub config: Value,
    /// Must be empty.
    pub state: Value,
    /// Allows a rotation in which the old root does not cross-sign the new one.
    pub force_without_cross_signing: bool,
    pub create_index: Ignored,
    pub effective: Ignored,
    /// If not zero, the write fails unless the configuration has this index.
    pub modify_index: u64,
}

/// The effect that a configuration change would have.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CaConfigPlan {
    /// Whether the change starts a rotation.
    pub rotates: bool,
    /// Whether the active root would cross-sign the next one.
    #[serde(rename = "Bridged")]
    pub is_cross_signed: bool,
    /// A description of the next root.
    pub next_root: Option<String>,
    #[serde(flatten)]
    pub warnings: Warnings,
}

/// The lost key of a root. Exactly one of `PrivateKey` and `ProviderSettings` is required.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootKeyRequest {
    /// Required. The root whose key is lost.
    #[serde(rename = "RootID")]
    pub root_id: Option<String>,
    /// The key in PEM format.
    pub private_key: Option<String>,
    /// The CA provider's settings, as a backup stores them.
    pub provider_settings: Option<String>,
}

/// The options of a root key that another CA will certify.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootCsrRequest {
    /// The type of the new key. Default: the configured key type.
    pub key_type: Option<String>,
    /// Where the key is generated: `builtin` (on the servers) or `pkcs11` (in an HSM). Default: `builtin`.
    pub provider: Option<String>,
    /// The HSM settings: `Module`, `TokenLabel`, `KeyLabel`, and one of `Pin`, `PinFile` and `PinVariable`. A request
    /// with `Config` is never forwarded, so send it to the primary.
    pub config: Value,
}

/// The certificate for the pending root CSR.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootImportRequest {
    /// Required. The root's certificate and its chain, as PEM or base64.
    pub certificates: Option<String>,
    /// Rotates without a cross-signed certificate.
    pub force_without_cross_signing: bool,
    /// Only validates the import. The response then has one boolean, `Bridged`: whether the active root would
    /// cross-sign the new root.
    pub plan: bool,
}

/// The rotation that an imported root certificate starts, or its plan.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootImportResponse {
    /// The rotation's ID. A plan omits it.
    #[serde(rename = "ID", skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// In a plan, whether the active root would cross-sign the new root.
    #[serde(rename = "Bridged", skip_serializing_if = "Option::is_none")]
    pub is_cross_signed: Option<bool>,
    #[serde(flatten)]
    pub warnings: Warnings,
}

/// The list of CA roots in Consul's JSON format.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RootsResponse {
    /// The key ID of the root under which new certificates are issued. Empty if there is none yet.
    #[serde(rename = "ActiveRootID")]
    pub active_root_id: String,
    /// The host part of the SPIFFE IDs that the CA issues. All datacenters share it.
    pub trust_domain: String,
    /// The roots in the trust bundle. A verifier must trust all of them.
    #[serde(default)]
    pub roots: Vec<RootEntry>,
}

/// A root certificate in Consul's JSON format.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct RootEntry {
    /// The root's key ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// Always `carrack CA root`.
    #[serde(default)]
    pub name: String,
    /// The low 64 bits of the serial number, because Consul's field is a 64-bit integer.
    #[serde(default)]
    pub serial_number: u64,
    /// The root certificate's subject key identifier, as colon-separated hexadecimal.
    #[serde(rename = "SigningKeyID", default)]
    pub signing_key_id: String,
    /// The UUID of the datacenter's Raft cluster. Use `TrustDomain` to verify SPIFFE IDs.
    #[serde(default)]
    pub external_trust_domain: String,
    /// The start of the validity period.
    #[serde(default)]
    pub not_before: String,
    /// The expiry time.
    #[serde(default)]
    pub not_after: String,
    /// The PEM-encoded certificate.
    pub root_cert: String,
    /// The root's cross-signed certificates. Issuer certificates are not listed here, because they are sent in each
    /// leaf's chain.
    pub intermediate_certs: Option<Vec<String>>,
    /// Whether this is the active root.
    #[serde(default)]
    pub active: bool,
    /// The algorithm of the root's key, such as `ec` or `rsa`.
    #[serde(default)]
    pub private_key_type: String,
    /// The size of the root's key as in the CA configuration, such as 256 for P-256 or 2048 for RSA.
    #[serde(default)]
    pub private_key_bits: u32,
    /// The Raft index at which the root was created.
    #[serde(default)]
    pub create_index: u64,
    /// The Raft index at which the root was last changed.
    #[serde(default)]
    pub modify_index: u64,
}

/// A pending root CSR, which is waiting for its certificate.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootCsrResponse {
    /// The ID of the generated key, as colon-separated hexadecimal.
    #[serde(rename = "KeyID")]
    pub key: String,
    /// The type of the generated key, such as `ec-p256`.
    pub key_type: String,
    /// The ID of the provider that holds the new key.
    pub provider: String,
    /// The PEM-encoded CSR.
    #[serde(rename = "CSR")]
    pub csr: String,
    /// The trust domain that the root is for.
    pub trust_domain: String,
    /// The earliest acceptable expiry time of the certificate: the current time plus `IntermediateCertTTL` plus
    /// `LeafCertTTL`.
    pub needed_until: String,
    /// When the request was created.
    pub requested_at: String,
}

/// The active root, with its private key encrypted to the recovery keys.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase")]
pub struct SealedRoot {
    /// The active root.
    #[serde(rename = "ID")]
    pub id: String,
    /// The root's certificate and its chain, as PEM.
    pub root_cert: String,
    /// The root's private key, as a base64-encoded age file.
    pub sealed_key: String,
    /// The age recipients of the recovery keys that decrypt `SealedKey`.
    pub recipient: String,
}
