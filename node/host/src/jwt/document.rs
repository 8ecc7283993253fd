//! Trust bundles in SPIFFE's form: a JSON Web Key Set with each root and each key of JWT-SVIDs.

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_authority::{
    given::Given,
    key::{Der, PublicKey},
    trust::BUNDLE_BYTES_MAX,
    x509::CertificateFacts,
};
use serde_json::{Value, json};

use super::jwk;
use crate::log;

/// How often others ask again, in seconds: a new key signs only after half a week, and a new root is published before it is used.
const REFRESH_HINT: u64 = 300;
/// The most keys of one bundle.
const KEYS_MAX: usize = 256;

/// What vouches for one trust domain.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bundle {
    /// Its roots.
    pub roots: Vec<Der>,
    /// The keys of its JWT-SVIDs, as they are in the document.
    pub keys: Vec<Value>,
    /// Its number, if it has one.
    pub sequence: Option<u64>,
}

/// The document of our own trust domain.
pub fn write<'a>(
    roots: impl IntoIterator<Item = &'a Der>,
    keys: impl IntoIterator<Item = &'a PublicKey>,
    sequence: u64,
) -> Value {
    let roots = roots.into_iter().filter_map(|root| {
        let facts = CertificateFacts::read(root.as_bytes()).ok()?;
        let mut key = jwk::numbers(&facts.public_key);
        key.insert("use".into(), "x509-svid".into());
        key.insert("x5c".into(), json!([STANDARD.encode(root.as_bytes())]));
        Some(Value::Object(key))
    });
    let keys: Vec<Value> = roots.chain(keys.into_iter().map(jwk::of_svids)).collect();
    json!({ "keys": keys, "spiffe_sequence": sequence, "spiffe_refresh_hint": REFRESH_HINT })
}

/// Reads a document of whichever system. Keys for other uses are for others.
pub fn read(text: &str) -> Result<Bundle, String> {
    if text.len() > BUNDLE_BYTES_MAX {
        return Err(format!("it has {} bytes, at most {BUNDLE_BYTES_MAX} are read", text.len()));
    }
    let text = text.trim_start_matches('\u{feff}');
    let set: Value = serde_json::from_str(text).map_err(|error| format!("it is no JSON: {error}"))?;
    let keys = set["keys"].as_array().ok_or("it has no list `keys`: it is no bundle in SPIFFE's form")?;
    if keys.len() > KEYS_MAX {
        return Err(format!("it has {} keys, at most {KEYS_MAX} are read", keys.len()));
    }
    let mut bundle = Bundle { sequence: set["spiffe_sequence"].as_u64(), ..Bundle::default() };
    for (place, key) in keys.iter().enumerate() {
        match key["use"].as_str() {
            Some("x509-svid") => bundle.roots.push(root(key).map_err(|why| format!("keys[{place}]: {why}"))?),
            Some("jwt-svid") if key["kid"].as_str().is_none_or(str::is_empty) => {
                return Err(format!("keys[{place}] is for JWT-SVIDs and has no `kid`"));
            }
            Some("jwt-svid") => bundle.keys.push(key.clone()),
            Some(other) => log::debug!(usage = %Given::new(other), "a key in a bundle is for something else"),
            None => return Err(format!("keys[{place}] does not say what it is for: `use` is missing")),
        }
    }
    if bundle.roots.is_empty() && bundle.keys.is_empty() {
        return Err("it has neither a root nor a key of JWT-SVIDs".into());
    }
    Ok(bundle)
}

fn root(key: &Value) -> Result<Der, String> {
    let certificates = key["x5c"].as_array().map(Vec::as_slice).unwrap_or_default();
    let [certificate] = certificates else { return Err("`x5c` must have exactly one certificate".into()) };
    let der = certificate.as_str().and_then(|text| STANDARD.decode(text).ok());
    let der = Der::from(der.ok_or("the certificate in `x5c` is not in base64")?);
    let facts = CertificateFacts::read(der.as_bytes()).map_err(|error| format!("the certificate in `x5c`: {error}"))?;
    if facts.is_ca { Ok(der) } else { Err("the certificate in `x5c` is of no CA".into()) }
}
