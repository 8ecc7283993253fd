//! A mock workload platform that signs ES256 JWTs. Auth methods of type `jwt` verify them with its public key.

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use rcgen::KeyPair;
use serde_json::{Value, json};

/// The expiry time of every token: 3000-01-01.
pub(crate) const EXPIRES_AT: u64 = 32_503_680_000;

/// A JWT issuer with its own signing key.
pub struct Platform {
    /// The public key in PEM.
    pub public_key: String,
    key: EcdsaKeyPair,
}

impl Platform {
    /// Creates a platform with a new signing key.
    ///
    /// # Panics
    /// Panics if key generation fails.
    #[expect(clippy::new_without_default, reason = "each instance generates a new key")]
    pub fn new() -> Self {
        let generated = KeyPair::generate().expect("failed to generate a key");
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &generated.serialize_der());
        Self { public_key: generated.public_key_pem(), key: key.expect("the generated key is not P-256") }
    }

    /// Returns the settings of an auth method that accepts the tokens of this platform. `claims` names the claims that
    /// binding rules can use.
    pub fn method(&self, name: &str, claims: &[&str]) -> Value {
        let claims: Value = claims.iter().map(|claim| ((*claim).to_owned(), json!(claim))).collect();
        let config = json!({ "JWTValidationPubKeys": [self.public_key], "ClaimMappings": claims });
        json!({ "Name": name, "Type": "jwt", "Config": config })
    }

    /// Returns a signed JWT with these claims, plus `nbf` and `exp`.
    ///
    /// # Panics
    /// Panics if `claims` is not a JSON object, or if signing fails.
    pub fn token(&self, mut claims: Value) -> String {
        claims["nbf"] = json!(1);
        claims["exp"] = json!(EXPIRES_AT);

        let parts = [json!({ "alg": "ES256", "typ": "JWT" }), claims];
        let text = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.key.sign(&SystemRandom::new(), text.as_bytes()).expect("failed to sign the JWT");
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}
