//! The data of a Consul datacenter that `carrack import consul` reads and sends to a server.

pub mod snapshot;

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::spiffe::{Name, TrustDomain};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Maximum size of an export in JSON.
pub const EXPORT_BYTES_MAX: usize = 256 << 20;

/// The key in [`ConsulExport::unsupported`] for the instances of mesh gateways.
pub const MESH_GATEWAYS: &str = "mesh gateways";
/// The key in [`ConsulExport::unsupported`] that marks an export whose gateways could not be counted.
pub const UNREAD_CATALOG: &str = "unreadable service catalog";

/// The objects of one Consul datacenter, in the JSON format of Consul's API. It contains secrets, so it has no `Debug`.
/// The lists are required, because an import deletes the imported objects that a list lacks.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct ConsulExport {
    /// `None` if a snapshot has no registered node.
    pub datacenter: Option<Name>,
    /// `None` if Consul's service mesh is disabled.
    pub trust_domain: Option<TrustDomain>,
    /// Consul's Raft index.
    pub index: u64,
    /// Whether the objects come from a snapshot, which can be outdated.
    pub from_snapshot: bool,
    /// Whether Consul's default ACL policy is `allow`.
    pub allows_requests: bool,
    /// Whether Consul allows the connections that no intention matches.
    pub allows_connections: bool,
    #[serde(rename = "CAConfig")]
    pub ca_config: Value,
    pub roots: Vec<Value>,
    /// The built-in CA provider's private key for the active root, in PEM format.
    pub root_key: Option<String>,
    pub namespaces: Vec<Value>,
    pub policies: Vec<Value>,
    pub roles: Vec<Value>,
    pub tokens: Vec<Value>,
    pub auth_methods: Vec<Value>,
    pub binding_rules: Vec<Value>,
    /// The intentions of Consul 1.8 and earlier.
    pub legacy_intentions: Vec<Value>,
    pub service_intentions: Vec<Value>,
    /// The number of records of each kind that carrack has no equivalent for.
    pub unsupported: BTreeMap<String, u64>,
    /// Whether the default policies are those of a Consul client agent, whose servers can have others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_client_agent: bool,
    #[serde(default, skip_serializing_if = "ImportOptions::is_default")]
    pub options: ImportOptions,
}

/// The operator's decisions about objects that would otherwise stop the import.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
pub struct ImportOptions {
    pub allow_mass_deletion: bool,
    pub deny_unsupported_intentions: bool,
    /// The unknown fields that may be ignored.
    pub ignored_fields: BTreeSet<String>,
}

impl ImportOptions {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The error for a carrack datacenter whose services would get other SPIFFE IDs than in Consul.
#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was imported: SPIFFE IDs contain the datacenter and trust domain, which are `{}` and `{}` in Consul, but \
     `{}` and `{}` here; if the source and --http-addr are correct, bootstrap a new carrack datacenter with \
     `carrack server --bootstrap --datacenter {} \
     --trust-domain {} --recovery-recipient AGE_RECIPIENT`, or join it to the primary if Consul's is a secondary",
    consul.0, consul.1, carrack.0, carrack.1, consul.0, consul.1
)]
pub struct TargetMismatch {
    consul: (Name, TrustDomain),
    carrack: (Name, TrustDomain),
}

impl ConsulExport {
    /// Returns the active root certificate in PEM format.
    pub fn active_root(&self) -> Option<&str> {
        self.roots.iter().find(|root| root["Active"] == true).map(|root| text(root, "RootCert").trim())
    }

    pub fn check_target(&self, datacenter: &Name, trust_domain: &TrustDomain) -> Result<(), TargetMismatch> {
        let consul = (
            self.datacenter.as_ref().unwrap_or(datacenter).clone(),
            self.trust_domain.as_ref().unwrap_or(trust_domain).clone(),
        );
        let carrack = (datacenter.clone(), trust_domain.clone());
        if consul == carrack { Ok(()) } else { Err(TargetMismatch { consul, carrack }) }
    }
}

/// Returns the key in [`ConsulExport::unsupported`] for a kind of service in Consul's catalog, if it is a gateway.
pub fn gateway_key(kind: &str) -> Option<&'static str> {
    match kind {
        "mesh-gateway" => Some(MESH_GATEWAYS),
        "ingress-gateway" => Some("ingress gateways"),
        "terminating-gateway" => Some("terminating gateways"),
        "api-gateway" => Some("API gateways"),
        _ => None,
    }
}

/// Returns a string field of a Consul object. As in Go, an absent field is empty.
pub fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

/// Returns a list field of a Consul object. As in Go, an absent field is empty.
pub fn list<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map(Vec::as_slice).unwrap_or_default()
}
