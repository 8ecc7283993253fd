//! Tests for `handshake`.

use std::time::Duration;

use carrack_authority::{
    id::Serial,
    issuance::leaf::{LeafIssuer, LeafProfile},
    spiffe::{Identity, Name},
    x509::{
        RequestedName, SignedCertificate,
        authority::CertificateAuthority,
        build_csr,
        certificate::{IssuerProfile, RootProfile, create_root, sign_issuer},
        csr::{CsrLimits, VerifiedCsr, VerifiedIssuerCsr},
    },
};
use carrack_base::keys::secret::KeyFactory;

use super::*;
use crate::{
    crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
    random::Seed,
    world::clock::BEGIN,
};

const HOUR: Duration = Duration::from_secs(3600);

struct Ca {
    root: SignedCertificate,
    issuer: LeafIssuer,
    issuer_certificate: Der,
}

fn key(number: u64, kind: KeyKind) -> LeafKey {
    let factory = SeededKeyFactory::new(Seed(number), &ProcessIncarnation::new("test", 1), KeyRegistry::default());
    LeafKey(factory.signer(&factory.generate(kind).unwrap()).unwrap())
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn ca(number: u64, trust_domain: &TrustDomain) -> Ca {
    let root_key = key(number, KeyKind::EcP256);
    let issuer_key = key(number + 1, KeyKind::EcP256);
    let serial = |number: u8| Serial::from_random([number; 20]);

    let profile = RootProfile { trust_domain, serial: serial(1), now: BEGIN, ttl: HOUR * 100 };
    let root = create_root(&*root_key.0, &profile).unwrap();
    let authority = CertificateAuthority::new(root.der.clone(), root_key.0).unwrap();

    let csr = build_csr(&*issuer_key.0, &RequestedName::Issuer(trust_domain)).unwrap();
    let csr = VerifiedIssuerCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap();
    let datacenter = &name("dc1");
    let server = &name("a");
    let profile =
        IssuerProfile { csr: &csr, trust_domain, datacenter, server, serial: serial(2), now: BEGIN, ttl: HOUR * 50 };
    let signed = sign_issuer(&authority, &profile).unwrap();

    let issuer =
        LeafIssuer::new(signed.der.clone(), &root.facts, issuer_key.0, trust_domain.clone(), name("dc1")).unwrap();
    Ca { root, issuer, issuer_certificate: signed.der }
}

impl Ca {
    fn leaf(&self, key: &LeafKey, trust_domain: &TrustDomain) -> Der {
        let identity = Identity::Spiffe(SpiffeId::service(trust_domain.clone(), name("dc1"), name("web")));
        let csr = build_csr(&*key.0, &RequestedName::Leaf(&identity)).unwrap();
        let csr = VerifiedCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap();
        let profile =
            LeafProfile { csr: &csr, serial: Serial::from_random([3; 20]), now: BEGIN, clocks: BEGIN, ttl: HOUR };
        self.issuer.sign(&profile).unwrap().der
    }
}

fn peer<'a>(ca: &'a Ca, key: &'a LeafKey, leaf: &'a Der, trusts: &Ca) -> HandshakePeer<'a> {
    HandshakePeer { key, chain: vec![leaf, &ca.issuer_certificate], bundle: [trusts.root.der.clone()].into() }
}

#[test]
fn handshake_succeeds_with_each_key_type_until_the_leaves_expire() {
    let trust_domain: TrustDomain = "example.org".parse().unwrap();
    let ca = ca(1, &trust_domain);
    let later = BEGIN.plus(HOUR * 2);

    for kind in [KeyKind::EcP256, KeyKind::EcP384, KeyKind::Ed25519] {
        let key = key(9, kind);
        let leaf = ca.leaf(&key, &trust_domain);
        let peer = || peer(&ca, &key, &leaf, &ca);

        perform_handshake(&peer(), &peer(), &trust_domain, BEGIN).unwrap();
        assert!(matches!(perform_handshake(&peer(), &peer(), &trust_domain, later), Err(HandshakeAbort::Client(_))));
    }
}

#[test]
fn handshake_fails_with_unknown_root_missing_issuer_or_wrong_trust_domain() {
    let trust_domain: TrustDomain = "example.org".parse().unwrap();
    let other = ca(5, &trust_domain);
    let ca = ca(1, &trust_domain);
    let key = key(9, KeyKind::EcP256);
    let leaf = ca.leaf(&key, &trust_domain);
    let good = || peer(&ca, &key, &leaf, &ca);
    let distrusts = || peer(&ca, &key, &leaf, &other);
    let without_issuer = || HandshakePeer { chain: vec![&leaf], ..good() };
    let handshake = |client: HandshakePeer<'_>, server: HandshakePeer<'_>| {
        perform_handshake(&client, &server, &trust_domain, BEGIN)
    };

    assert!(matches!(handshake(distrusts(), good()), Err(HandshakeAbort::Client(_))));
    assert!(matches!(handshake(good(), distrusts()), Err(HandshakeAbort::Server(_))));
    assert!(matches!(handshake(good(), without_issuer()), Err(HandshakeAbort::Client(_))));
    assert!(matches!(handshake(without_issuer(), good()), Err(HandshakeAbort::Server(_))));

    let elsewhere: TrustDomain = "example.net".parse().unwrap();
    assert!(matches!(perform_handshake(&good(), &good(), &elsewhere, BEGIN), Err(HandshakeAbort::Client(_))));
}
