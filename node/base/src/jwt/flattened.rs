//! Parses and verifies a JWS in flattened JSON serialization (RFC 7515 section 7.2.2), as ACME uses it.

use std::collections::BTreeMap;

use aws_lc_rs::hmac;
use base64::Engine;
use carrack_authority::{access::acme::AccountKey, key::PublicKey};
use serde_json::{Map, Value, json};

use super::{
    algorithm::Algorithm,
    jwk,
    token::{BASE64_URL, TokenError, UnverifiedToken},
    verifying_key::{KeyError, VerifyingKey},
};

/// The algorithms that are accepted for account keys.
pub const ALGORITHMS: [Algorithm; 3] = [Algorithm::Es256, Algorithm::Es384, Algorithm::Rs256];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwsError {
    #[error(
        "expected a JSON object with the strings `protected`, `payload` and `signature`, and no unprotected header"
    )]
    Form,
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("the signature is invalid")]
    Signature,
}

/// A JWS whose signature has not been verified.
pub struct FlattenedJws {
    compact: String,
    header: Map<String, Value>,
}

impl FlattenedJws {
    pub fn parse(value: &Value) -> Result<Self, JwsError> {
        let parts = ["protected", "payload", "signature"].map(|name| value[name].as_str());
        let parts = parts.into_iter().collect::<Option<Vec<_>>>();
        let is_flattened = value["header"].is_null() && value["signatures"].is_null();
        let compact = parts.filter(|_| is_flattened).ok_or(JwsError::Form)?.join(".");

        let header = UnverifiedToken::parse(&compact)?.into_header();
        Ok(Self { compact, header })
    }

    /// Returns a protected header parameter, or null if it is absent.
    pub fn header(&self, name: &str) -> &Value {
        self.header.get(name).unwrap_or(&Value::Null)
    }

    /// Returns the key in the `jwk` header parameter. An unsupported algorithm is reported before an unsupported key.
    pub fn embedded_key(&self) -> Result<AccountKey, JwsError> {
        UnverifiedToken::parse(&self.compact)?.check(&ALGORITHMS)?;
        Ok(parse_key(self.header("jwk"))?)
    }

    /// Verifies the signature, and returns the payload.
    pub fn verify(&self, key: &AccountKey) -> Result<Vec<u8>, JwsError> {
        let token = UnverifiedToken::parse(&self.compact)?;
        let signed = token.check(&ALGORITHMS)?;

        let jwk = serde_json::from_str(&key.0).map_err(|_| KeyError::Member("kty"))?;
        if !VerifyingKey::from_jwk(&jwk)?.verifies(&signed) {
            return Err(JwsError::Signature);
        }

        decode("payload", signed.payload)
    }

    /// Verifies an HS256 MAC in constant time, and returns the payload.
    pub fn verify_mac(&self, key: &[u8]) -> Result<Vec<u8>, JwsError> {
        if self.header("alg") != "HS256" || !self.header("crit").is_null() {
            let found = super::printable(self.header("alg").as_str().unwrap_or_default());
            return Err(TokenError::Algorithm { found, allowed: "HS256, without `crit`".into() }.into());
        }

        let (input, signature) = self.compact.rsplit_once('.').ok_or(JwsError::Form)?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        let signature = decode("signature", signature)?;
        hmac::verify(&key, input.as_bytes(), &signature).map_err(|_| JwsError::Signature)?;

        let (_, payload) = input.split_once('.').ok_or(JwsError::Form)?;
        decode("payload", payload)
    }
}

fn decode(part: &'static str, text: &str) -> Result<Vec<u8>, JwsError> {
    Ok(BASE64_URL.decode(text).map_err(|_| TokenError::Base64(part))?)
}

/// Validates a JWK. All encodings of one key give the same result.
pub fn parse_key(jwk: &Value) -> Result<AccountKey, KeyError> {
    let normalized = VerifyingKey::from_jwk(jwk)?.to_svid_jwk()?;
    Ok(canonical(normalized.as_object().into_iter().flatten()))
}

/// Converts a certificate's key, for comparison with account keys.
pub fn account_key(key: &PublicKey) -> AccountKey {
    canonical(jwk::key_members(key).iter())
}

fn canonical<'a>(members: impl Iterator<Item = (&'a String, &'a Value)>) -> AccountKey {
    AccountKey(json!(BTreeMap::from_iter(members)).to_string())
}

pub fn hmac_sha256(key: &[u8], message: &[u8]) -> [u8; 32] {
    let mut tag = [0; 32];
    tag.copy_from_slice(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message).as_ref());
    tag
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ES256 example of RFC 7515 appendix A.3.
    fn example() -> (Value, Value) {
        let jws = json!({
            "protected": "eyJhbGciOiJFUzI1NiJ9",
            "payload": "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ",
            "signature": "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q",
        });
        let x = "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU";
        let y = "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0";
        (jws, json!({ "y": y, "x": x, "kty": "EC", "crv": "P-256", "kid": "ignored" }))
    }

    #[test]
    fn the_rfc_example_verifies_only_with_its_payload_and_without_an_unprotected_header() {
        let (jws, jwk) = example();
        let key = parse_key(&jwk).unwrap();
        assert!(key.0.starts_with(r#"{"crv":"P-256","kty":"EC","x":"f83O"#), "{key:?}");

        let verify = |name: &str, value: Value| {
            let mut jws = jws.clone();
            jws[name] = value;
            FlattenedJws::parse(&jws)?.verify(&key)
        };
        assert!(verify("unknown", json!(1)).unwrap().starts_with(br#"{"iss":"joe""#));
        assert_eq!(verify("payload", json!("e30")), Err(JwsError::Signature));
        assert_eq!(verify("header", json!({})), Err(JwsError::Form));
        assert_eq!(verify("payload", json!("a.b")), Err(TokenError::PartCount.into()));
    }
}
