//! The validator's side of the JWT-SVID standard, with tokens and bundles as another implementation would write them.

use aws_lc_rs::{
    rand::SystemRandom,
    rsa::KeySize,
    signature::{self, EcdsaKeyPair, EcdsaSigningAlgorithm, KeyPair, RsaKeyPair},
};

use super::*;
use crate::jwt::document;

const NOW: Timestamp = Timestamp(1_767_225_600_000);
const SUBJECT: &str = "spiffe://partner.test/Billing/api";

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn claims() -> Value {
    json!({ "sub": SUBJECT, "aud": "db", "exp": NOW.seconds() + 60 })
}

fn claims_with(name: &str, value: Option<Value>) -> Value {
    let mut claims = claims();
    match value {
        Some(value) => claims[name] = value,
        None => drop(claims.as_object_mut().unwrap().remove(name)),
    }
    claims
}

fn token(header: &Value, claims: &Value, sign: impl FnOnce(&[u8]) -> Vec<u8>) -> String {
    let input = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
    format!("{input}.{}", encode(sign(input.as_bytes())))
}

/// Validates as an agent does, with the keys of a stored bundle.
fn validate(token: &str, entries: &[Value]) -> Result<String, String> {
    let stored = document::read_fetched(&json!({ "keys": entries }).to_string()).unwrap().to_stored().unwrap();
    assert_eq!(trust_domain(token).map_err(|error| error.to_string())?.as_str(), "partner.test");
    verify(token, &document::read(&stored).unwrap().keys, "db", NOW)
        .map(|(id, _)| id)
        .map_err(|error| error.to_string())
}

struct Issuer {
    key: EcdsaKeyPair,
    jwk: Value,
}

impl Issuer {
    fn new() -> Self {
        Self::on_curve("P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING)
    }

    fn on_curve(curve: &str, algorithm: &'static EcdsaSigningAlgorithm) -> Self {
        let key = EcdsaKeyPair::generate(algorithm).unwrap();
        let point = &key.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        let jwk = json!({ "kty": "EC", "crv": curve, "x": encode(x), "y": encode(y), "use": "jwt-svid", "kid": "k" });
        Self { key, jwk }
    }

    fn sign(&self, header: &Value, claims: &Value) -> String {
        token(header, claims, |input| self.key.sign(&SystemRandom::new(), input).unwrap().as_ref().to_vec())
    }

    fn validate(&self, header: &Value, claims: &Value) -> Result<String, String> {
        validate(&self.sign(header, claims), std::slice::from_ref(&self.jwk))
    }
}

fn with_header(header: &Value) -> Result<String, String> {
    Issuer::new().validate(header, &claims())
}

fn with_claim(name: &str, value: Option<Value>) -> Result<String, String> {
    Issuer::new().validate(&json!({ "alg": "ES256", "kid": "k" }), &claims_with(name, value))
}

#[test]
fn all_nine_algorithms_are_accepted() {
    for (name, curve, algorithm) in [
        ("ES256", "P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        ("ES384", "P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        ("ES512", "P-521", &signature::ECDSA_P521_SHA512_FIXED_SIGNING),
    ] {
        let result = Issuer::on_curve(curve, algorithm).validate(&json!({ "alg": name, "kid": "k" }), &claims());
        assert_eq!(result.as_deref(), Ok(SUBJECT), "{name}");
    }

    let key = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let modulus = encode(key.public_key().modulus().big_endian_without_leading_zero());
    let keys = [json!({ "kty": "RSA", "n": modulus, "e": "AQAB", "use": "jwt-svid", "kid": "k" })];
    for (name, padding) in [
        ("RS256", &signature::RSA_PKCS1_SHA256),
        ("RS384", &signature::RSA_PKCS1_SHA384),
        ("RS512", &signature::RSA_PKCS1_SHA512),
        ("PS256", &signature::RSA_PSS_SHA256),
        ("PS384", &signature::RSA_PSS_SHA384),
        ("PS512", &signature::RSA_PSS_SHA512),
    ] {
        let token = token(&json!({ "alg": name, "kid": "k" }), &claims(), |input| {
            let mut signature = vec![0; key.public_modulus_len()];
            key.sign(padding, &SystemRandom::new(), input, &mut signature).unwrap();
            signature
        });
        assert_eq!(validate(&token, &keys).as_deref(), Ok(SUBJECT), "{name}");
    }
}

#[test]
fn other_algorithms_are_rejected() {
    for name in ["HS256", "EdDSA", "ES256K", "es256"] {
        assert!(with_header(&json!({ "alg": name })).unwrap_err().contains("accepted algorithms"), "{name}");
    }
    assert!(with_header(&json!({ "alg": "none" })).unwrap_err().contains("no signature"));
    assert!(with_header(&json!({})).unwrap_err().contains("`alg`"));
}

#[test]
fn only_compact_serialization_is_accepted() {
    let issuer = Issuer::new();
    let token = issuer.sign(&json!({ "alg": "ES256" }), &claims());
    let parts: Vec<&str> = token.split('.').collect();
    let flattened = json!({ "protected": parts[0], "payload": parts[1], "signature": parts[2] });
    assert!(validate(&flattened.to_string(), &[issuer.jwk]).unwrap_err().contains("not a JWT"));
}

#[test]
fn other_header_parameters_are_rejected() {
    for name in ["jku", "x5t", "cty", "private"] {
        let error = with_header(&json!({ "alg": "ES256", name: "a" })).unwrap_err();
        assert!(error.contains(&format!("the token's header has `{name}`")), "{error}");
    }
}

#[test]
fn a_token_without_kid_is_tried_with_every_key() {
    let issuer = Issuer::new();
    let other = Issuer::new();
    let token = issuer.sign(&json!({ "alg": "ES256" }), &claims());
    let keys = [other.jwk, issuer.jwk.clone()];

    assert!(has_key(&token, &keys) && !has_key(&token, &[]));
    assert_eq!(validate(&token, &keys).as_deref(), Ok(SUBJECT));
    assert!(validate(&token, &keys[..1]).unwrap_err().contains("no key of its trust domain"));

    let misnamed = issuer.sign(&json!({ "alg": "ES256", "kid": "unknown" }), &claims());
    assert!(!has_key(&misnamed, &keys) && validate(&misnamed, &keys).is_err());
}

#[test]
fn typ_is_jwt_or_jose() {
    for (kind, is_valid) in [("JWT", true), ("JOSE", true), ("at+jwt", false)] {
        assert_eq!(with_header(&json!({ "alg": "ES256", "typ": kind })).is_ok(), is_valid, "{kind}");
    }
}

#[test]
fn sub_must_be_the_spiffe_id_of_a_workload() {
    let paths = ["", "/", "/a/", "//a", "/a/../b", "/a?b", "/a#b", "/%61", "/a b", ":1/a"];
    let subjects = paths.map(|path| Some(json!(format!("spiffe://partner.test{path}"))));
    for subject in subjects.into_iter().chain([None, Some(json!(1)), Some(json!("https://partner.test/a"))]) {
        assert!(with_claim("sub", subject.clone()).unwrap_err().contains("`sub`"), "{subject:?}");
    }
}

#[test]
fn aud_must_contain_the_validator() {
    assert!(with_claim("aud", Some(json!(["cache", "db"]))).is_ok());
    assert!(with_claim("aud", Some(json!("cache"))).unwrap_err().contains("another audience"));
    for absent in [None, Some(json!([]))] {
        assert!(with_claim("aud", absent).unwrap_err().contains("no `aud`"));
    }
}

#[test]
fn exp_must_be_present_and_in_the_future() {
    assert!(with_claim("exp", None).unwrap_err().contains("no `exp`"));
    assert!(with_claim("exp", Some(json!(NOW.seconds() - 31))).unwrap_err().contains("expired"));
    assert!(with_claim("nbf", Some(json!(NOW.seconds() + 31))).unwrap_err().contains("not valid before"));
}

#[test]
fn only_jwt_svid_entries_verify_tokens() {
    let issuer = Issuer::new();
    let token = issuer.sign(&json!({ "alg": "ES256", "kid": "k" }), &claims());
    for usage in ["x509-svid", "sig", "wit-svid"] {
        let mut entry = issuer.jwk.clone();
        entry["use"] = usage.into();
        assert!(validate(&token, &[entry]).unwrap_err().contains("has no JWT-SVID keys"), "{usage}");
    }
}
