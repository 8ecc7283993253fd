//! Tests for `crypto::keys` and `crypto::registry`.

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P384_SHA384_ASN1, ED25519, ML_DSA_65, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256,
};

use super::*;
use crate::crypto::registry::{SecretEncoding, SecretOccurrence};

fn simulated_kinds() -> impl Iterator<Item = KeyKind> {
    KeyKind::CLASSICAL.into_iter().chain([KeyKind::MlDsa65])
}

fn factory(seed: u64, host: &str, incarnation: u64) -> (SeededKeyFactory, KeyRegistry) {
    let registry = KeyRegistry::default();
    (SeededKeyFactory::new(Seed(seed), &ProcessIncarnation::new(host, incarnation), registry.clone()), registry)
}

fn keys_and_signatures(seed: u64, host: &str, incarnation: u64) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (factory, _) = factory(seed, host, incarnation);
    let generated = simulated_kinds().map(|kind| {
        let key = factory.generate(kind).unwrap();
        let signer = factory.signer(&key).unwrap();
        assert_eq!(signer.sign(b"message").unwrap(), signer.sign(b"message").unwrap(), "{kind}");
        (key.expose_pkcs8().to_vec(), signer.sign(b"message").unwrap())
    });
    generated.collect()
}

fn owners(found: &[SecretOccurrence]) -> Vec<String> {
    found.iter().map(|finding| finding.owner.to_string()).collect()
}

#[test]
fn the_same_seed_generates_the_same_keys_and_signatures() {
    assert_eq!(keys_and_signatures(1, "a", 1), keys_and_signatures(1, "a", 1));
}

#[test]
fn keys_differ_by_seed_host_and_incarnation() {
    let first = keys_and_signatures(1, "a", 1);
    for other in [keys_and_signatures(2, "a", 1), keys_and_signatures(1, "b", 1), keys_and_signatures(1, "a", 2)] {
        for position in 0..3 {
            assert_ne!(first[position], other[position], "{}", KeyKind::ALL[position]);
        }
    }
}

#[test]
fn aws_lc_verifies_the_signatures_of_every_kind() {
    let (factory, _) = factory(1, "a", 1);
    for kind in simulated_kinds() {
        let key = factory.generate(kind).unwrap();
        let signer = factory.signer(&key).unwrap();
        assert_eq!((key.kind(), signer.public_key().kind), (kind, kind));

        let spki = signer.public_key().spki.as_bytes();
        let signature = signer.sign(b"message").unwrap();
        let verify = |message: &[u8]| aws_lc_verify(kind, spki, message, &signature);
        assert!(verify(b"message"), "{kind}");
        assert!(!verify(b"other message"), "{kind}");
    }
}

fn aws_lc_verify(kind: KeyKind, spki: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let parsed = match kind {
        KeyKind::EcP256 => ParsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, spki),
        KeyKind::EcP384 => ParsedPublicKey::new(&ECDSA_P384_SHA384_ASN1, spki),
        KeyKind::Ed25519 => ParsedPublicKey::new(&ED25519, spki),
        KeyKind::MlDsa44 | KeyKind::MlDsa65 | KeyKind::MlDsa87 => ParsedPublicKey::new(&ML_DSA_65, spki),
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => {
            ParsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, spki)
        }
    };
    parsed.unwrap().verify_sig(message, signature).is_ok()
}

#[test]
fn keys_are_compatible_with_the_production_key_factory() {
    let (factory, _) = factory(1, "a", 1);
    for kind in simulated_kinds() {
        let real = AwsLcKeyFactory.import(&factory.generate(kind).unwrap().to_pem()).unwrap();
        assert_eq!(real.kind(), kind);

        let imported = factory.import(&AwsLcKeyFactory.generate(kind).unwrap().to_pem()).unwrap();
        let signer = factory.signer(&imported).unwrap();
        assert_eq!(signer.public_key(), AwsLcKeyFactory.signer(&imported).unwrap().public_key());
        assert_eq!(signer.sign(b"message").unwrap(), signer.sign(b"message").unwrap());
    }

    assert_eq!(factory.import("no key").unwrap_err(), KeyError::NoPem);
}

#[test]
fn a_damaged_key_has_no_signer() {
    let (factory, _) = factory(1, "a", 1);
    for kind in simulated_kinds() {
        let damaged = SecretKey::from_checked_pkcs8(kind, Zeroizing::new(vec![0x30, 0]));
        assert_eq!(factory.signer(&damaged).err(), Some(KeyError::Damaged { kind }));
    }
}

#[test]
fn the_search_finds_private_keys_in_each_encoding_but_not_public_data() {
    let (factory, registry) = factory(1, "dc1/a", 1);
    for kind in simulated_kinds() {
        let key = factory.generate(kind).unwrap();
        let pem = key.to_pem();
        let json = serde_json::json!({ "key": pem.as_str() }).to_string();
        let debug = format!("{:?}", key.expose_pkcs8());

        let owner = if matches!(kind.consul_type(), "rsa") { "the pool of RSA keys" } else { "dc1/a" };
        for text in [key.expose_pkcs8(), pem.as_bytes(), json.as_bytes(), debug.as_bytes()] {
            let found = registry.search(text);
            assert!(!found.is_empty() && owners(&found).iter().all(|found| found == owner), "{kind}: {found:?}");
        }

        let signer = factory.signer(&key).unwrap();
        assert_eq!(registry.search(signer.public_key().spki.as_bytes()), [], "{kind}");
        assert_eq!(registry.search(&signer.sign(b"message").unwrap()), [], "{kind}");
    }

    assert_eq!(registry.count(), 4 + 3 * 3, "expected one secret per generated key and three per RSA key");
    assert_eq!(format!("{:?}", registry.secrets()[0]), "RegisteredSecret(scalar of ec-p256 of dc1/a, ...)");
}

#[test]
fn a_host_may_store_its_own_keys_and_pool_keys() {
    let registry = KeyRegistry::default();
    let factory = |host: &str| SeededKeyFactory::new(Seed(1), &ProcessIncarnation::new(host, 1), registry.clone());
    let own = factory("a").generate(KeyKind::EcP256).unwrap();
    let shared = factory("a").generate(KeyKind::Rsa2048).unwrap();

    for key in [&own, &shared] {
        assert_eq!(registry.search_foreign(key.to_pem().as_bytes(), "a"), []);
    }
    assert_eq!(registry.search_foreign(shared.expose_pkcs8(), "b"), []);

    let found = registry.search_foreign(own.expose_pkcs8(), "b");
    assert_eq!(owners(&found), ["a"]);
    assert_eq!((found[0].form, &*found[0].what), (SecretEncoding::Raw, "scalar of ec-p256"));
    assert!(found[0].to_string().starts_with("the scalar of ec-p256 of a, as Raw at byte "));
}
