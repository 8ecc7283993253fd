//! SPIFFE bundles: JSON Web Key Sets with the roots and the JWT-SVID keys of one trust domain.
//!
//! A federated bundle is stored in the normalized form of [`Bundle::to_json`], without the entries that must be
//! ignored.

use std::{io, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_authority::{
    issuance::trust::BUNDLE_BYTES_MAX,
    key::{Der, PublicKey},
    x509::{
        CertificateError, CertificateFacts,
        chain::FEDERATED_ANCHORS_MAX,
        pem::{self, PemError},
    },
};
use serde_json::{Value, json};

use super::{
    jwk, printable,
    verifying_key::{VerifyingKey, decode_base64},
};
use crate::{
    input_file,
    keys::public::{NotPublicKeyError, expect_public, expect_public_set},
};

/// The maximum size of a bundle before its whitespace and ignored entries are removed.
pub const SOURCE_BYTES_MAX: usize = 4 * BUNDLE_BYTES_MAX;
/// The maximum number of entries in a bundle, including unusable ones. All of them may be roots.
const KEYS_MAX: usize = FEDERATED_ANCHORS_MAX;

/// The reason why a bundle cannot be parsed or stored.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    #[error("the document is {bytes} bytes long, but the limit is {SOURCE_BYTES_MAX}")]
    SourceTooLarge { bytes: usize },
    #[error("the bundle's roots and keys total {bytes} bytes, but the limit is {BUNDLE_BYTES_MAX}")]
    TooLargeToStore { bytes: usize },
    #[error("the document is not valid JSON ({0})")]
    Json(serde_json::Error),
    #[error("the document is neither PEM nor valid JSON ({0})")]
    UnknownFormat(serde_json::Error),
    #[error("the document has no `keys` array, so it is not a SPIFFE bundle")]
    NoKeys,
    #[error("the document has {count} keys, but the limit is {KEYS_MAX}")]
    TooManyKeys { count: usize },
    #[error("the certificate in keys[{index}] is unusable: {reason}")]
    JwkCertificate { index: usize, reason: RootError },
    #[error("certificate {number} is unusable: {reason}")]
    PemCertificate { number: usize, reason: RootError },
    #[error("the PEM data contains a private key; supply only the trust domain's root certificates")]
    PemPrivateKey,
    #[error(transparent)]
    NotPublic(#[from] NotPublicKeyError),
    #[error(transparent)]
    Encoding(io::Error),
    #[error(transparent)]
    Pem(#[from] PemError),
}

/// The reason why a certificate in a bundle cannot be used as a root.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RootError {
    #[error("the `x5c` value is not valid base64")]
    Base64,
    #[error(transparent)]
    Malformed(#[from] CertificateError),
    #[error("it is a leaf certificate, but a trust bundle may contain only root CA certificates")]
    Leaf,
}

/// The usable contents of a SPIFFE bundle. If it has no roots and no keys, every SVID of the trust domain is invalid.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bundle {
    /// The CA certificates that verify X509-SVIDs.
    pub roots: Vec<Der>,
    /// The public keys that verify JWT-SVIDs, as JWKs.
    pub keys: Vec<Value>,
    /// The bundle's `spiffe_sequence` member.
    pub sequence: Option<u64>,
    /// The bundle's `spiffe_refresh_hint` member.
    pub refresh_hint: Option<Duration>,
    /// One message for each ignored entry or member, with the reason.
    pub ignored: Vec<String>,
}

impl Bundle {
    /// Encodes the bundle in the SPIFFE format. Each entry has only the members that the standards define.
    pub fn to_json(&self) -> Value {
        let roots = self.roots.iter().filter_map(|root| {
            let facts = CertificateFacts::read(root.as_bytes()).ok()?;
            let mut key = jwk::key_members(&facts.public_key);
            key.insert("use".into(), "x509-svid".into());
            key.insert("x5c".into(), json!([STANDARD.encode(root.as_bytes())]));
            Some(Value::Object(key))
        });

        let mut set = json!({ "keys": roots.chain(self.keys.iter().cloned()).collect::<Vec<_>>() });
        if let Some(sequence) = self.sequence {
            set["spiffe_sequence"] = sequence.into();
        }
        if let Some(hint) = self.refresh_hint {
            set["spiffe_refresh_hint"] = hint.as_secs().into();
        }

        set
    }

    /// Serializes the bundle for storage. Fails if the result exceeds [`BUNDLE_BYTES_MAX`].
    pub fn to_stored(&self) -> Result<String, BundleError> {
        let text = self.to_json().to_string();
        if text.len() > BUNDLE_BYTES_MAX {
            return Err(BundleError::TooLargeToStore { bytes: text.len() });
        }
        Ok(text)
    }

    /// Reads an optional integer member. Also accepts `300.0` and `"300"`, which some JSON encoders write for an
    /// integer.
    fn read_number(&mut self, set: &Value, name: &str) -> Option<u64> {
        let value = set.get(name).filter(|value| !value.is_null())?;
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let number = text.strip_suffix(".0").unwrap_or(&text).parse().ok();
        if number.is_none() {
            self.ignored.push(format!("`{name}` is ignored because it is not an unsigned 64-bit integer"));
        }
        number
    }

    fn add_root(&mut self, root: Der) {
        if !self.roots.contains(&root) {
            self.roots.push(root);
        }
    }

    fn add_entry(&mut self, entry: &Value, source: BundleSource) -> Result<(), IgnoreReason> {
        let skip = |reason: String| Err(IgnoreReason::Skipped(reason));

        let Some(usage) = entry["use"].as_str() else { return skip("the JWK has no `use` member".into()) };
        match entry["kty"].as_str() {
            Some("EC" | "RSA" | "OKP") => {}
            Some("AKP") if usage == "x509-svid" => {}
            Some(other) => return skip(format!("the JWK has the unknown key type `{}`", printable(other))),
            // A hand-written or stored entry may have only `use` and `x5c`.
            None if usage == "x509-svid" && source != BundleSource::Endpoint => {}
            None => return skip("the JWK has no `kty` member".into()),
        }

        if expect_public_set(entry).is_err() {
            return skip("the JWK contains a private key".into());
        }

        match (usage, entry["x5c"].get(0)) {
            ("x509-svid", None) => return skip("the JWK has no certificate in `x5c`".into()),
            ("x509-svid", Some(first)) => {
                let der = first.as_str().and_then(decode_base64).ok_or(RootError::Base64);
                self.add_root(der.and_then(|der| check_root(der.into())).map_err(IgnoreReason::BadCertificate)?);
            }
            ("jwt-svid", _) => self.keys.push(jwt_key(entry).map_err(IgnoreReason::Skipped)?),
            (other, _) => return skip(format!("the JWK has the unknown `use` value `{}`", printable(other))),
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BundleSource {
    Stored,
    Endpoint,
    Operator,
}

/// The reason why a bundle entry is ignored.
enum IgnoreReason {
    Skipped(String),
    BadCertificate(RootError),
}

/// Encodes the SPIFFE bundle of the local trust domain.
pub fn write<'a>(
    roots: impl IntoIterator<Item = &'a Der>,
    keys: impl IntoIterator<Item = &'a PublicKey>,
    sequence: u64,
    refresh_hint: Duration,
) -> Value {
    let bundle = Bundle {
        roots: roots.into_iter().cloned().collect(),
        keys: keys.into_iter().map(jwk::for_spiffe_bundle).collect(),
        sequence: Some(sequence),
        refresh_hint: Some(refresh_hint),
        ignored: Vec::new(),
    };
    bundle.to_json()
}

/// Parses a stored bundle. It may have been stored unfiltered, so unusable entries are ignored here too.
pub fn read(text: &str) -> Result<Bundle, BundleError> {
    parse(text, BundleSource::Stored)
}

/// Parses the response of a bundle endpoint.
pub fn read_fetched(text: &str) -> Result<Bundle, BundleError> {
    parse(text, BundleSource::Endpoint)
}

/// Parses a bundle that an operator supplies, in the SPIFFE format or as PEM CA certificates. Fails if it contains a
/// private key.
pub fn read_supplied(text: &str) -> Result<Bundle, BundleError> {
    let text = input_file::decode(text.as_bytes()).map_err(BundleError::Encoding)?;
    if is_pem(&text) {
        return parse_pem(&text);
    }

    expect_public(&text)?;
    parse(&text, BundleSource::Operator)
}

/// Returns whether two stored bundles differ at most in the order of their entries. SPIRE lists its JWT-SVID keys in a
/// random order in each response.
pub fn is_equivalent(one: &str, other: &str) -> bool {
    let sorted = |text: &str| {
        let mut set: Value = serde_json::from_str(text).ok()?;
        set.get_mut("keys")?.as_array_mut()?.sort_by_cached_key(Value::to_string);
        Some(set)
    };

    one == other || sorted(one).is_some_and(|set| Some(set) == sorted(other))
}

/// Returns whether the text has a PEM block and is not a JSON object.
pub fn is_pem(text: &str) -> bool {
    !text.trim_start().starts_with('{') && text.contains("-----BEGIN ")
}

fn parse(text: &str, source: BundleSource) -> Result<Bundle, BundleError> {
    if text.len() > SOURCE_BYTES_MAX {
        return Err(BundleError::SourceTooLarge { bytes: text.len() });
    }

    // A response, or a bundle that was stored as it arrived, may start with a BOM.
    let set: Value = serde_json::from_str(input_file::strip_bom(text)).map_err(|error| match source {
        BundleSource::Operator => BundleError::UnknownFormat(error),
        BundleSource::Stored | BundleSource::Endpoint => BundleError::Json(error),
    })?;
    let entries = set["keys"].as_array().ok_or(BundleError::NoKeys)?;
    if entries.len() > KEYS_MAX {
        return Err(BundleError::TooManyKeys { count: entries.len() });
    }

    let mut bundle = Bundle::default();
    bundle.sequence = bundle.read_number(&set, "spiffe_sequence");
    bundle.refresh_hint = bundle.read_number(&set, "spiffe_refresh_hint").map(Duration::from_secs);

    let mut bad_certificate = None;
    for (index, entry) in entries.iter().enumerate() {
        let reason = match bundle.add_entry(entry, source) {
            Ok(()) => continue,
            Err(IgnoreReason::Skipped(reason)) => reason,
            Err(IgnoreReason::BadCertificate(reason)) => {
                let message = format!("the JWK's certificate is unusable: {reason}");
                bad_certificate.get_or_insert(BundleError::JwkCertificate { index, reason });
                message
            }
        };
        bundle.ignored.push(format!("keys[{index}] is ignored because {reason}"));
    }

    // If the only content is an unusable certificate, the operator has picked the wrong file. Fail instead of
    // withdrawing every key.
    match bad_certificate {
        Some(error) if source == BundleSource::Operator && bundle.roots.is_empty() && bundle.keys.is_empty() => {
            Err(error)
        }
        _ => Ok(bundle),
    }
}

fn parse_pem(text: &str) -> Result<Bundle, BundleError> {
    if text.contains("PRIVATE KEY-----") {
        return Err(BundleError::PemPrivateKey);
    }

    let mut bundle = Bundle::default();
    for (index, der) in pem::decode_certificates(text)?.into_iter().enumerate() {
        bundle.add_root(check_root(der).map_err(|reason| BundleError::PemCertificate { number: index + 1, reason })?);
    }
    Ok(bundle)
}

fn check_root(der: Der) -> Result<Der, RootError> {
    if CertificateFacts::read(der.as_bytes())?.is_ca { Ok(der) } else { Err(RootError::Leaf) }
}

/// Validates and re-encodes a JWT-SVID key, because one malformed key makes clients such as go-spiffe reject the whole
/// set.
fn jwt_key(entry: &Value) -> Result<Value, String> {
    let id = entry["kid"].as_str().filter(|id| !id.is_empty()).ok_or("the JWK has no key ID (`kid`)")?;
    let mut key = VerifyingKey::from_jwk(entry).and_then(|key| key.to_svid_jwk()).map_err(|error| error.to_string())?;

    key["kid"] = id.into();
    key["use"] = "jwt-svid".into();
    if let Some(algorithm) = entry["alg"].as_str().filter(|name| !name.is_empty()) {
        key["alg"] = algorithm.into();
    }
    Ok(key)
}

#[cfg(test)]
mod tests;
