//! Encodes public keys as JSON Web Keys (RFC 7517, 7518, 8037).

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    id::KeyId,
    key::{KeyKind, PublicKey},
    x509::public_key::KeyNumbers,
};
use serde_json::{Map, Value, json};

/// Returns the `kid` of a key: its key ID without colons.
pub fn key_id(id: &KeyId) -> String {
    id.to_string().replace(':', "")
}

/// Returns the JWS algorithm that carrack uses to sign with this key type.
pub const fn algorithm(kind: KeyKind) -> &'static str {
    match kind {
        KeyKind::EcP256 => "ES256",
        KeyKind::EcP384 => "ES384",
        KeyKind::Ed25519 => "EdDSA",
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => "RS256",
        KeyKind::MlDsa44 => "ML-DSA-44",
        KeyKind::MlDsa65 => "ML-DSA-65",
        KeyKind::MlDsa87 => "ML-DSA-87",
    }
}

/// Returns the JWK members that hold the key type and key material, without `kid` or `use`.
pub fn key_members(key: &PublicKey) -> Map<String, Value> {
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let value = match key.numbers() {
        KeyNumbers::Ec { x, y } => {
            let curve = if key.kind == KeyKind::EcP384 { "P-384" } else { "P-256" };
            json!({ "kty": "EC", "crv": curve, "x": encode(x), "y": encode(y) })
        }
        KeyNumbers::Ed25519(x) => json!({ "kty": "OKP", "crv": "Ed25519", "x": encode(x) }),
        KeyNumbers::MlDsa(bytes) => json!({ "kty": "AKP", "alg": algorithm(key.kind), "pub": encode(bytes) }),
        KeyNumbers::Rsa { modulus, exponent } => json!({ "kty": "RSA", "n": encode(modulus), "e": encode(exponent) }),
    };

    match value {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}

/// Encodes a JWT-SVID signing key as a JWK for a SPIFFE bundle.
pub fn for_spiffe_bundle(key: &PublicKey) -> Value {
    let mut map = key_members(key);
    map.insert("kid".into(), key_id(&key.id).into());
    map.insert("use".into(), "jwt-svid".into());
    Value::Object(map)
}

/// Encodes a JWT-SVID signing key as a JWK for OpenID Connect clients.
pub fn for_oidc(key: &PublicKey) -> Value {
    let mut map = key_members(key);
    map.insert("kid".into(), key_id(&key.id).into());
    map.insert("use".into(), "sig".into());
    map.insert("alg".into(), algorithm(key.kind).into());
    Value::Object(map)
}
