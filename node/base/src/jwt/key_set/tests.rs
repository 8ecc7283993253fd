//! Key formats, key selection and signature algorithms.

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair},
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use carrack_authority::x509::{der, pem, public_key::external::ExternalKey};
use jsonwebtoken::EncodingKey;
use rcgen::{CertificateParams, KeyPair, PublicKeyData};
use serde_json::json;

use super::*;
use crate::jwt::token::UnverifiedToken;

/// Signs with an independent JOSE implementation. It lacks ES512, which aws-lc-rs signs directly.
fn sign(key: &KeyPair, header: &Value) -> String {
    let input = [header.to_string(), "{}".into()].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let algorithm = header["alg"].as_str().unwrap();
    let pem = key.serialize_pem();

    let encoding = match algorithm {
        "ES512" => {
            let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P521_SHA512_FIXED_SIGNING, &key.serialize_der()).unwrap();
            let signature = key.sign(&SystemRandom::new(), input.as_bytes()).unwrap();
            return format!("{input}.{}", URL_SAFE_NO_PAD.encode(signature));
        }
        "ES256" | "ES384" => EncodingKey::from_ec_pem(pem.as_bytes()),
        "EdDSA" => EncodingKey::from_ed_pem(pem.as_bytes()),
        _ => EncodingKey::from_rsa_pem(pem.as_bytes()),
    };

    let signature = jsonwebtoken::crypto::sign(input.as_bytes(), &encoding.unwrap(), algorithm.parse().unwrap());
    format!("{input}.{}", signature.unwrap())
}

fn jwk(key: &KeyPair, extra: Value) -> Value {
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let ec = |curve: &str, point: &[u8]| {
        let (x, y) = point[1..].split_at(point.len() / 2);
        json!({ "kty": "EC", "crv": curve, "x": encode(x), "y": encode(y) })
    };

    let mut jwk = match ExternalKey::from_spki(&key.subject_public_key_info()).unwrap() {
        ExternalKey::Rsa { modulus, exponent } => {
            json!({ "kty": "RSA", "n": encode(&modulus), "e": encode(&exponent) })
        }
        ExternalKey::P256(point) => ec("P-256", &point),
        ExternalKey::P384(point) => ec("P-384", &point),
        ExternalKey::P521(point) => ec("P-521", &point),
        ExternalKey::Ed25519(point) => json!({ "kty": "OKP", "crv": "Ed25519", "x": encode(&point) }),
        ExternalKey::Other(name) => panic!("unexpected key type {name}"),
    };

    let Value::Object(extra) = extra else { panic!("expected an object") };
    jwk.as_object_mut().unwrap().extend(extra);
    jwk
}

fn jwks(keys: &[Value]) -> String {
    json!({ "keys": keys }).to_string()
}

fn parse(text: &str) -> Result<KeySet, KeySetError> {
    let mut keys = KeySet::default();
    keys.add_text(text).map(|()| keys)
}

fn verify(keys: &str, token: &str) -> Result<(), SignatureError> {
    let token = UnverifiedToken::parse(token).unwrap();
    parse(keys).unwrap().verify(&token.check(&Algorithm::ALL).unwrap()).map(drop)
}

#[test]
fn every_algorithm_verifies_with_every_key_format() {
    for (kind, algorithms) in [
        (&rcgen::PKCS_RSA_SHA256, &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"][..]),
        (&rcgen::PKCS_ECDSA_P256_SHA256, &["ES256"]),
        (&rcgen::PKCS_ECDSA_P384_SHA384, &["ES384"]),
        (&rcgen::PKCS_ECDSA_P521_SHA512, &["ES512"]),
        (&rcgen::PKCS_ED25519, &["EdDSA"]),
    ] {
        let [key, other] = [(); 2].map(|()| KeyPair::generate_for(kind).unwrap());
        let certificate = CertificateParams::default().self_signed(&key).unwrap();
        let formats = [
            key.public_key_pem(),
            key.public_key_pem().replace('\n', " "),
            key.public_key_pem().replacen('\n', "\nComment: production\n\n", 1),
            certificate.pem(),
            format!("\u{feff}{}", jwks(&[jwk(&key, json!({}))])),
            jwks(&[json!({ "kid": "k", "x5c": [STANDARD.encode(certificate.der())] })]),
        ];

        for algorithm in algorithms {
            let header = json!({ "alg": algorithm, "kid": "k" });
            let token = sign(&key, &header);
            let forged = sign(&other, &header);
            for keys in &formats {
                assert_eq!(verify(keys, &token), Ok(()), "{algorithm} {keys}");
                assert_eq!(verify(keys, &forged), Err(SignatureError::Invalid), "{algorithm} {keys}");
            }
        }
    }
}

#[test]
fn jwk_members_decide_whether_a_key_verifies() {
    let key = KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let token = sign(&key, &json!({ "alg": "RS256", "kid": "k" }));
    let modulus = URL_SAFE_NO_PAD.decode(jwk(&key, json!({}))["n"].as_str().unwrap()).unwrap();

    for extra in [
        json!({ "kid": "k", "use": "sig", "x5t": "a", "x5c": ["unused"], "issuer": "https://login.example/{tenantid}" }),
        json!({ "use": "jwt-svid", "alg": "RS256", "key_ops": ["sign", "verify"], "x5t#S256": "a", "exp": 5 }),
        json!({ "kid": null, "alg": "", "use": null, "key_ops": [], "x5c": [], "crv": null, "x": null }),
        json!({ "n": STANDARD.encode([&[0], &modulus[..]].concat()), "e": "AAEAAQ==" }),
    ] {
        assert_eq!(verify(&jwks(&[jwk(&key, extra.clone())]), &token), Ok(()), "{extra}");
    }
    assert_eq!(verify(&pem::encode("RSA PUBLIC KEY", &key.der_bytes().into()), &token), Ok(()));

    for (extra, reason) in [
        (json!({ "use": "enc" }), "`use` does not permit"),
        (json!({ "key_ops": ["encrypt"] }), "`key_ops` does not permit"),
        (json!({ "key_ops": "verify" }), "`key_ops` is missing or malformed"),
        (json!({ "alg": "RSA-OAEP" }), "`alg` RSA-OAEP is not supported"),
        (json!({ "alg": "PS256" }), "the token is signed with RS256, but the verification key is for PS256"),
        (json!({ "kid": "other" }), "the token's key ID (kid) `k` is not in the key set"),
        (json!({ "n": URL_SAFE_NO_PAD.encode(&modulus[..128]) }), "an RSA key of 1024 bits"),
        (json!({ "kty": "oct" }), "the key type oct is not supported"),
    ] {
        let error = verify(&jwks(&[jwk(&key, extra)]), &token).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn every_key_with_the_same_id_is_tried_up_to_the_limit() {
    let [key, other] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut keys = vec![jwk(&other, json!({ "kid": "old" })); KEYS_MAX - 3];
    keys.push(jwk(&key, json!({ "kid": "k", "use": "enc" })));
    keys.extend([&other, &key].map(|key| jwk(key, json!({ "kid": "k" }))));

    assert_eq!(verify(&jwks(&keys), &sign(&key, &json!({ "alg": "ES256", "kid": "k" }))), Ok(()));
    assert_eq!(parse(&jwks(&keys)).unwrap().warning(), None);

    keys.push(keys[0].clone());
    assert_eq!(parse(&jwks(&keys)).unwrap_err(), KeySetError::TooManyKeys);
}

#[test]
fn deeply_nested_keys_are_rejected() {
    let nested = (0..11_000).fold(vec![5, 0], |inner, _| der::write(0x30, &[&inner]));
    let blocks =
        ["PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE"].map(|label| pem::encode(label, &nested.clone().into()));

    for text in blocks.into_iter().chain([jwks(&[json!({ "x5c": [STANDARD.encode(&nested)] })])]) {
        assert!(matches!(parse(&text).unwrap().require_usable(), Err(KeySetError::NoUsableKey(KeyError::Der(_)))));
    }

    let json = format!("{{\"keys\":{}", "[".repeat(100_000));
    assert!(parse(&json).unwrap_err().to_string().contains("recursion limit"));
}
