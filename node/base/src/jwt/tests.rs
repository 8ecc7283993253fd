//! Tests of JWT-SVIDs and bundles, including verification by an independent JOSE implementation.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    issuance::trust::can_sign_jwts,
    key::{KeyKind, Signer},
    spiffe::SpiffeId,
    time::Timestamp,
};
use serde_json::{Value, json};

use super::{
    document, jwk,
    svid::{Claims, sign, trust_domain, verify},
};
use crate::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};

const NOW: Timestamp = Timestamp(1_767_225_600_000);

fn signer(kind: KeyKind) -> std::sync::Arc<dyn Signer> {
    let key = AwsLcKeyFactory.generate(kind).unwrap();
    AwsLcKeyFactory.signer(&key).unwrap()
}

fn token(signer: &dyn Signer, audiences: &[&str]) -> String {
    let subject: SpiffeId = "spiffe://example.org/ns/default/dc/dc1/svc/web".parse().unwrap();
    let audiences: Vec<String> = audiences.iter().map(|&text| text.to_owned()).collect();
    let issued_at = NOW;
    let expires_at = NOW.plus(Duration::from_secs(300));
    let issuer = Some("https://id.example.org");
    sign(signer, &Claims { subject: &subject, audiences: &audiences, issuer, issued_at, expires_at }).unwrap()
}

#[test]
fn a_token_of_each_kind_of_key_is_verified_by_its_key_in_the_bundle() {
    for kind in KeyKind::ALL.into_iter().filter(|kind| can_sign_jwts(*kind)) {
        let signer = signer(kind);
        let token = token(&*signer, &["a", "b"]);
        let bundle = document::write([], [signer.public_key()], 7, Duration::from_secs(300)).to_string();
        let keys = document::read(&bundle).unwrap().keys;

        let (id, claims) = verify(&token, &keys, "b", NOW).unwrap();
        assert_eq!(id, "spiffe://example.org/ns/default/dc/dc1/svc/web", "{kind}");
        assert_eq!((&claims["iss"], &claims["aud"]), (&json!("https://id.example.org"), &json!(["a", "b"])));
        assert_eq!(trust_domain(&token).unwrap().as_str(), "example.org");

        let oidc_jwk = jwk::for_oidc(signer.public_key());
        assert!(verify(&token, std::slice::from_ref(&oidc_jwk), "a", NOW).is_ok(), "{kind}");

        let key = jsonwebtoken::DecodingKey::from_jwk(&serde_json::from_value(oidc_jwk).unwrap()).unwrap();
        let (input, signature) = token.rsplit_once('.').unwrap();
        let algorithm = jsonwebtoken::decode_header(&token).unwrap().alg;
        assert!(jsonwebtoken::crypto::verify(signature, input.as_bytes(), &key, algorithm).unwrap(), "{kind}");
    }
}

/// CVE-2015-9235: a token declares `alg: none`, or an HMAC whose secret is the public key.
#[test]
fn expired_foreign_or_tampered_token_is_rejected() {
    let own = signer(KeyKind::EcP256);
    let other = signer(KeyKind::EcP256);
    let token = token(&*own, &["a"]);
    let key = [jwk::for_spiffe_bundle(own.public_key())];
    let refused = |token: &str, key: &[Value], audience: &str, now: Timestamp| {
        verify(token, key, audience, now).unwrap_err().to_string()
    };

    assert!(refused(&token, &key, "b", NOW).contains("another audience"));
    assert!(refused(&token, &key, "a", NOW.plus(Duration::from_secs(331))).contains("expired"));
    assert!(
        refused(&token, &[jwk::for_spiffe_bundle(other.public_key())], "a", NOW).contains("no key of its trust domain")
    );

    let mut parts: Vec<String> = token.split('.').map(str::to_owned).collect();
    let body = json!({ "sub": "spiffe://example.org/admin", "aud": ["a"], "exp": 4_000_000_000_u64 });
    parts[1] = URL_SAFE_NO_PAD.encode(body.to_string());
    assert!(refused(&parts.join("."), &key, "a", NOW).contains("no key of its trust domain"));

    for algorithm in ["none", "HS256"] {
        parts[0] = URL_SAFE_NO_PAD.encode(json!({ "alg": algorithm, "typ": "JWT" }).to_string());
        assert!(verify(&parts.join("."), &key, "a", NOW).is_err(), "{algorithm}");
    }

    for text in ["", "a.b", "a.b.c", &"x".repeat(20_000)] {
        assert!(trust_domain(text).is_err());
        assert!(verify(text, &key, "a", NOW).is_err());
    }
}

#[test]
fn an_issued_token_has_only_the_allowed_headers_and_the_required_claims() {
    let token = token(&*signer(KeyKind::EcP256), &["a"]);
    let names = |part: &str| {
        let object: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).unwrap()).unwrap();
        let mut names: Vec<String> = object.as_object().unwrap().keys().cloned().collect();
        names.sort();
        names
    };

    let parts: Vec<&str> = token.split('.').collect();
    assert_eq!(parts.len(), 3);
    assert_eq!(names(parts[0]), ["alg", "kid", "typ"]);
    assert_eq!(names(parts[1]), ["aud", "exp", "iat", "iss", "sub"]);
}
