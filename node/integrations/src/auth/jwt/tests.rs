//! Headers, claims and settings of `jwt` auth methods.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use rcgen::{KeyPair, PublicKeyData, SigningKey};
use serde_json::json;

use super::{
    parsing::{parse_key_set, verify_token},
    *,
};

/// Signs tokens with an Ed25519 key.
pub(crate) struct Issuer(KeyPair);

impl Issuer {
    pub(crate) fn new() -> Self {
        Self(KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap())
    }

    pub(crate) fn jwks(&self, id: &str) -> Value {
        let x = URL_SAFE_NO_PAD.encode(self.0.der_bytes());
        json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": id, "x": x }] })
    }

    pub(crate) fn sign(&self, header: Value, claims: &str) -> String {
        let header = merge(json!({ "alg": "EdDSA" }), header).to_string();
        let input = [&header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        format!("{input}.{}", URL_SAFE_NO_PAD.encode(self.0.sign(input.as_bytes()).unwrap()))
    }

    fn verify(&self, config: Value, token: &str, now: u64) -> Result<Value, String> {
        let config = merge(json!({ "JWTValidationPubKeys": self.0.public_key_pem() }), config);
        verify_token(config, token, Timestamp::from_seconds(now)).map_err(|error| error.to_string())
    }
}

pub(crate) fn merge(mut base: Value, extra: Value) -> Value {
    let Value::Object(extra) = extra else { panic!("expected an object") };
    base.as_object_mut().unwrap().extend(extra);
    base
}

/// Logs in with an otherwise valid token.
fn log_in(config: Value, header: Value, claims: Value) -> Result<Value, String> {
    let issuer = Issuer::new();
    let token = issuer.sign(header, &merge(json!({ "iat": 1000, "exp": 2000 }), claims).to_string());
    issuer.verify(config, &token, 1500)
}

#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(result: Result<T, impl ToString>, reason: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(reason), "expected `{reason}` in: {error}");
}

#[test]
fn leeways_extend_the_validity_period() {
    let issuer = Issuer::new();
    let all = |value: Value| json!({ "ExpirationLeeway": value, "NotBeforeLeeway": value, "ClockSkewLeeway": value });
    let custom = json!({ "ExpirationLeeway": "100s", "NotBeforeLeeway": 5e10, "ClockSkewLeeway": 10_000_000_000_u64 });

    for (config, claims, from, to) in [
        (custom.clone(), json!({ "exp": 2000, "nbf": 1000 }), 990, 2010),
        (custom.clone(), json!({ "exp": 2000.5, "iat": 1500 }), 1490, 2010),
        (custom.clone(), json!({ "iat": 1500 }), 1490, 1610),
        (custom, json!({ "exp": 2000 }), 1940, 2010),
        (all(json!(0)), json!({ "iat": 1500 }), 1440, 1710),
        (all(json!("0s")), json!({ "exp": 2000 }), 1790, 2060),
        (all(json!(-1)), json!({ "iat": 1500 }), 1500, 1500),
        (all(json!("-1s")), json!({ "exp": 2000 }), 2000, 2000),
        (all(json!("-1")), json!({ "exp": 2000, "nbf": 1000 }), 1000, 2000),
    ] {
        let token = issuer.sign(json!({}), &claims.to_string());
        let valid = [from - 1, from, to, to + 1].map(|now| issuer.verify(config.clone(), &token, now).is_ok());
        assert_eq!(valid, [false, true, true, false], "{config} {claims}");
    }

    assert_refused(issuer.verify(json!({}), &issuer.sign(json!({}), "{}"), 1), "none of the claims exp, nbf and iat");
    assert_refused(log_in(all(json!("soon")), json!({}), json!({})), "must be a duration");
}

#[test]
fn registered_claims_must_have_their_types() {
    for (claims, reason) in [
        (json!({ "exp": "1" }), "`exp` must be a number"),
        (json!({ "exp": null }), "`exp` must be a number"),
        (json!({ "nbf": [9000] }), "`nbf` must be a number"),
        (json!({ "iat": true }), "`iat` must be a number"),
        (json!({ "aud": ["carrack", 1] }), "`aud` must be a string or an array of strings"),
        (json!({ "aud": {} }), "`aud` must be"),
        (json!({ "iss": ["a"] }), "`iss` must be a string"),
        (json!({ "sub": 1 }), "`sub` must be a string"),
        (json!({ "exp": -1, "iat": 1500 }), "expired"),
        (json!({ "nbf": 1e300 }), "not valid before"),
    ] {
        assert_refused(log_in(json!({}), json!({}), claims), reason);
    }
}

#[test]
fn a_token_with_an_audience_requires_bound_audiences() {
    let check = |bound: Value, claims| log_in(json!({ "BoundAudiences": bound }), json!({}), claims);
    assert_refused(check(json!([]), json!({ "aud": "vault" })), "no BoundAudiences");
    assert_refused(check(json!("a,b"), json!({ "aud": "a" })), "none of the audiences");
    assert_refused(check(json!("a"), json!({})), "none of the audiences");
    check(json!(null), json!({ "aud": [] })).unwrap();
    check(json!("a"), json!({ "aud": ["b", "a"] })).unwrap();
}

#[test]
fn claims_map_to_strings_or_refuse_the_login() {
    let config = json!({
        "ClaimMappings": { "a": "a", "/deep/a~1b": "deep", "absent": "absent" },
        "ListClaimMappings": { "groups": "groups" },
    });
    let map = |claims| log_in(config.clone(), json!({}), claims);

    assert_eq!(
        map(json!({ "a": u64::MAX, "deep": { "a/b": true }, "groups": ["x", 2.5] })).unwrap(),
        json!({ "value": { "a": "18446744073709551615", "deep": "true" }, "list": { "groups": ["x", "2.5"] } })
    );
    assert_eq!(
        map(json!({ "a": "", "absent": null, "groups": "x" })).unwrap(),
        json!({ "value": { "a": "" }, "list": { "groups": ["x"] } })
    );

    for (claims, reason) in [
        (json!({ "a": ["web"] }), "`a` is an array"),
        (json!({ "deep": { "a/b": {} } }), "`/deep/a~1b` is an object"),
        (json!({ "a": 1e20 }), "`a` is a number too large"),
        (json!({ "groups": ["x", ["banned"]] }), "`groups` contains an array"),
        (json!({ "groups": [null] }), "`groups` contains null"),
        (json!({ "groups": {} }), "`groups` contains an object"),
    ] {
        assert_refused(map(claims), reason);
    }
}

#[test]
fn unknown_header_parameters_are_ignored_unless_critical() {
    let check = |header| log_in(json!({}), header, json!({}));
    check(json!({ "gty": ["password"], "ver": 1, "nonce": "n", "x5t": "t", "jwk": { "kty": "new" }, "kid": "" }))
        .unwrap();
    check(json!({ "alg": "Ed25519", "typ": "at+jwt", "b64": true })).unwrap();

    for (header, reason) in [
        (json!({ "crit": ["policy"], "policy": "x" }), "`crit` ([policy])"),
        (json!({ "crit": [] }), "`crit`"),
        (json!({ "b64": false }), "`b64`"),
        (json!({ "kid": 1 }), "`kid` must be a string"),
        (json!({ "alg": "none" }), "no signature"),
        (json!({ "alg": "HS256\n" }), "the token is signed with HS256\\n"),
        (json!({ "alg": "RS256" }), "the token is signed with RS256, but the verification key is for EdDSA"),
    ] {
        assert_refused(check(header), reason);
    }
}

#[test]
fn deeply_nested_tokens_are_refused() {
    let issuer = Issuer::new();
    let nested = format!("{{\"a\":{}", "[".repeat(100_000));
    for token in [issuer.sign(json!({}), &nested), format!("{}.e30.", URL_SAFE_NO_PAD.encode(&nested))] {
        assert_refused(issuer.verify(json!({}), &token, 1), "recursion limit");
    }
}

#[test]
fn new_keys_must_be_public_and_well_formed() {
    let keys = [(); 2].map(|()| KeyPair::generate().unwrap());
    let both = keys.each_ref().map(KeyPair::public_key_pem).concat();
    assert_eq!(parse_key_set(&both.repeat(50)), Ok(100));
    assert_refused(parse_key_set(&(both.clone() + &keys[0].serialize_pem())), "neither PUBLIC KEY");
    assert_refused(parse_key_set(&(both + MALFORMED_PEM)), "not a valid public key in PEM");

    let mut set = Issuer::new().jwks("k");
    set["keys"][0]["d"] = json!(null);
    assert_eq!(parse_key_set(&set.to_string()), Ok(1));
    set["keys"][0]["use"] = json!("enc");
    assert_refused(parse_key_set(&set.to_string()), "no key in the set can verify signatures");
    set["keys"][0]["d"] = json!("AQAB");
    assert_refused(parse_key_set(&set.to_string()), "keys[0] contains private key material (`d`)");
}

const MALFORMED_PEM: &str = "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n";

#[test]
fn a_stored_method_keeps_working_with_keys_that_a_write_would_reject() {
    let issuer = Issuer::new();
    let config = json!({ "JWTValidationPubKeys": [MALFORMED_PEM, issuer.jwks("k").to_string()] });
    assert!(JwtMethod::check(config.clone()).is_err());
    issuer.verify(config, &issuer.sign(json!({ "kid": "k" }), r#"{"iat":1}"#), 1).unwrap();
}
