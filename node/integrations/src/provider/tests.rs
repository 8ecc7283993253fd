//! Tests of cross-signing between all key kinds, and between roots from different providers.

use std::time::Duration;

use carrack_authority::{
    key::{Der, KeyKind},
    roots::root::{CrossCert, Root},
};

use super::{
    testing::{DAY, Fixture, NOW, below, expect_verified, facts, published, serial, trust_domain},
    *,
};

const ROOT_TTL: Duration = Duration::from_secs(3650 * 86_400);

async fn cross(fixture: &Fixture, old: &Root, new: &Root) -> Result<CrossCert, ProviderError> {
    let next_root = new.material.certificate.clone();
    let to_sign =
        CrossCertToSign { next_root, request: None, trust_domain: trust_domain(), now: NOW, serial: serial() };
    fixture.provider.cross_sign(old, to_sign).await
}

/// The signature algorithm, as another library reads it.
fn algorithm(der: &Der) -> String {
    let (_, parsed) = x509_parser::parse_x509_certificate(der.as_bytes()).unwrap();
    parsed.signature_algorithm.algorithm.to_id_string()
}

fn algorithm_of(kind: KeyKind) -> &'static str {
    match kind {
        KeyKind::EcP256 => "1.2.840.10045.4.3.2",
        KeyKind::EcP384 => "1.2.840.10045.4.3.3",
        KeyKind::Ed25519 => "1.3.101.112",
        KeyKind::MlDsa44 => "2.16.840.1.101.3.4.3.17",
        KeyKind::MlDsa65 => "2.16.840.1.101.3.4.3.18",
        KeyKind::MlDsa87 => "2.16.840.1.101.3.4.3.19",
        KeyKind::Rsa2048 | KeyKind::Rsa3072 | KeyKind::Rsa4096 => "1.2.840.113549.1.1.11",
    }
}

fn expect_cross_cert(cross_cert: &CrossCert, old: &Root, new: &Root) {
    let old_facts = facts(&old.material.certificate);
    let new_facts = facts(&new.material.certificate);
    let parsed = facts(&cross_cert.certificate);

    assert_eq!(
        (&parsed.subject, &parsed.public_key, parsed.key_id),
        (&new_facts.subject, &new_facts.public_key, new_facts.key_id)
    );
    assert_eq!((&parsed.issuer, parsed.authority_key_id), (&old_facts.subject, old_facts.key_id));
    assert!(parsed.is_ca && parsed.path_length == Some(1) && parsed.purposes.is_empty());
    assert_eq!(parsed.uris, ["spiffe://example.org"]);
    assert_eq!((parsed.not_before, parsed.not_after), (cross_cert.not_before, cross_cert.not_after));
    assert_eq!(cross_cert.not_after, old_facts.not_after.min(new_facts.not_after), "as late as both roots allow");
    assert!(cross_cert.not_before >= old_facts.not_before.max(new_facts.not_before) && cross_cert.not_before <= NOW);
    assert_eq!(cross_cert.signed_by, old.material.id);
    assert_eq!(
        algorithm(&cross_cert.certificate),
        algorithm_of(old.material.key_kind),
        "the signing key's own algorithm"
    );
}

#[tokio::test]
async fn cross_signed_chains_verify_for_every_pair_of_key_kinds() {
    let fixture = Fixture::new();
    assert!(fixture.provider.can_cross_sign());
    let mut old = Vec::new();
    let mut new = Vec::new();
    for kind in KeyKind::ALL {
        old.push(fixture.root(kind, ROOT_TTL).await);
        let root = fixture.root(kind, ROOT_TTL / 2).await;
        let below = below(&fixture, &root).await;
        new.push((root, below));
    }

    for old in &old {
        for (new, below) in &new {
            let cross_cert = cross(&fixture, old, new).await.unwrap();
            expect_cross_cert(&cross_cert, old, new);
            let leaf = &below.leaf.der;
            let issuer = &below.issuer.der;
            expect_verified(leaf, &[issuer, &cross_cert.certificate], &old.material.certificate);
            expect_verified(leaf, &[issuer, &cross_cert.certificate], &new.material.certificate);
            expect_verified(leaf, &[issuer], &new.material.certificate);
        }
    }
}

#[tokio::test]
async fn cross_cert_is_valid_only_while_both_roots_are() {
    let fixture = Fixture::new();
    let short = fixture.root(KeyKind::EcP256, DAY).await;
    let long = fixture.root(KeyKind::EcP256, ROOT_TTL).await;
    for (old, new) in [(&short, &long), (&long, &short)] {
        let cross_cert = cross(&fixture, old, new).await.unwrap();
        expect_cross_cert(&cross_cert, old, new);
        assert_eq!(cross_cert.not_after, short.material.not_after);
    }
}

#[tokio::test]
async fn root_cannot_cross_sign_itself_or_a_non_ca() {
    let fixture = Fixture::new();
    let root = fixture.root(KeyKind::EcP256, ROOT_TTL).await;
    let error = cross(&fixture, &root, &root).await.unwrap_err();
    let error = std::error::Error::source(&error).unwrap().to_string();
    let expected = "cannot sign certificates: the next root has the same subject as the current root";
    assert!(error.ends_with(expected), "{error}");

    let mut leaf = root.clone();
    leaf.material.certificate = below(&fixture, &root).await.leaf.der;
    assert!(cross(&fixture, &root, &leaf).await.is_err());
    leaf.material.certificate = Der::from(vec![0x30, 0]);
    assert!(cross(&fixture, &root, &leaf).await.is_err());
}

#[tokio::test]
async fn cross_signing_requires_the_old_roots_key() {
    let fixture = Fixture::new();
    let mut root = fixture.root(KeyKind::EcP256, ROOT_TTL).await;
    let next = fixture.root(KeyKind::EcP256, ROOT_TTL).await;

    root.material.sealed_key = None;
    assert!(
        matches!(cross(&fixture, &root, &next).await, Err(ProviderError::NoSealedKey(id)) if id == root.material.id)
    );

    let foreign = Fixture::new().root(KeyKind::EcP256, ROOT_TTL).await;
    assert!(matches!(cross(&fixture, &foreign, &next).await, Err(ProviderError::Unseal { .. })));

    let own = fixture.provider.create_root(fixture.request(KeyKind::EcP256, ROOT_TTL)).await.unwrap();
    assert!(cross(&fixture, &published(own), &foreign).await.is_ok(), "the next root's key is not needed");
}
