//! A platform that signs JWTs for its workloads (ES256), as auth methods of the type `jwt` know one by its public key.

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use rcgen::KeyPair;
use serde_json::{Value, json};

/// When every token ends: 3000-01-01.
const END: u64 = 32_503_680_000;

/// The platform.
pub struct Platform {
    /// Its public key in PEM.
    pub public_key: String,
    key: EcdsaKeyPair,
}

impl Platform {
    /// A platform with a key of its own.
    ///
    /// # Panics
    /// Panics if no key can be made.
    #[expect(clippy::new_without_default, reason = "each has another key")]
    pub fn new() -> Self {
        let made = KeyPair::generate().expect("a key can be made");
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &made.serialize_der());
        Self { public_key: made.public_key_pem(), key: key.expect("rcgen's keys are for P-256") }
    }

    /// Returns the settings of an auth method that accepts the tokens of this platform. `claims` names the claims that
    /// binding rules can use.
    pub fn method(&self, name: &str, claims: &[&str]) -> Value {
        let claims: Value = claims.iter().map(|claim| ((*claim).to_owned(), json!(claim))).collect();
        let config = json!({ "JWTValidationPubKeys": [self.public_key], "ClaimMappings": claims });
        json!({ "Name": name, "Type": "jwt", "Config": config })
    }

    /// Signs these claims.
    ///
    /// # Panics
    /// Panics if they are no object, or it cannot sign.
    pub fn token(&self, mut claims: Value) -> String {
        (claims["nbf"], claims["exp"]) = (json!(1), json!(END));
        let parts = [json!({ "alg": "ES256", "typ": "JWT" }), claims];
        let text = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.key.sign(&SystemRandom::new(), text.as_bytes()).expect("the key signs");
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}
