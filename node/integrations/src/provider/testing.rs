//! Test fixtures: a built-in provider, and helpers that issue and verify chains under its roots.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    id::{NodeId, Revision, Serial},
    issuance::leaf::{LeafIssuer, LeafProfile, NamesInUse},
    key::{Der, KeyKind},
    roots::root::{NewRoot, Root, RootPhase},
    spiffe::{Identity, Name, SpiffeId, TrustDomain},
    time::Timestamp,
    x509::{
        CsrLimits, RequestedName, SignedCertificate, Usage, VerifiedCsr, VerifiedIssuerCsr, build_csr,
        facts::CertificateFacts, verify_chain,
    },
};
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory as _, store::MemoryKeyStore},
    system::SystemEntropy,
};
use carrack_keys::{sealing::AgeSealer, server_keys::ServerKeys};
use carrack_ports::Entropy as _;
use rustls::{
    pki_types::{CertificateDer, UnixTime},
    server::WebPkiClientVerifier,
};

use super::{BuiltinProvider, CaProvider as _, IssuerToSign, RootHistory, RootRequest, SealRecipients};

/// When everything is signed: 2026-11-22T12:00:00.500Z.
pub(in crate::provider) const NOW: Timestamp = Timestamp(1_795_348_800_500);
pub(in crate::provider) const DAY: Duration = Duration::from_secs(86_400);

pub(in crate::provider) fn trust_domain() -> TrustDomain {
    "example.org".parse().unwrap()
}

pub(in crate::provider) fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

pub(in crate::provider) fn serial() -> Serial {
    let mut bytes = [0; 20];
    SystemEntropy.fill(&mut bytes);
    Serial::from_random(bytes)
}

/// One server's provider and its sealing recipients.
pub(in crate::provider) struct Fixture {
    pub(in crate::provider) provider: BuiltinProvider,
    pub(in crate::provider) seal_to: SealRecipients,
}

impl Fixture {
    pub(in crate::provider) fn new() -> Self {
        let key_factory = Arc::new(AwsLcKeyFactory);
        let sealer = Arc::new(AgeSealer);
        let keys = ServerKeys::new(Arc::new(MemoryKeyStore::default()), key_factory.clone(), sealer.clone());
        let recipient = keys.sealing().unwrap().recipient().to_string();
        let provider = BuiltinProvider::new(key_factory, sealer, Arc::new(keys), Arc::new(SystemEntropy));
        Self { provider, seal_to: SealRecipients { slots: vec![(NodeId(1), recipient)], recovery: None } }
    }

    pub(in crate::provider) fn request(&self, key_kind: KeyKind, ttl: Duration) -> RootRequest {
        RootRequest {
            trust_domain: trust_domain(),
            key_kind,
            now: NOW,
            ttl,
            ahead: Duration::ZERO,
            seal_to: self.seal_to.clone(),
            name: "carrack-test".into(),
            subordinate_ttls: (DAY * 3, DAY * 365),
            bundle: Vec::new(),
            needs_crl: false,
            is_named_by_sha1: false,
            history: RootHistory::default(),
            dns_names: NamesInUse::default(),
        }
    }

    pub(in crate::provider) async fn root(&self, kind: KeyKind, ttl: Duration) -> Root {
        published(self.provider.create_root(self.request(kind, ttl)).await.unwrap())
    }
}

/// Wraps the material in an active `Root`.
pub(in crate::provider) fn published(material: NewRoot) -> Root {
    let created = Revision::default();
    let modified = Revision::default();
    Root { material, phase: RootPhase::Active, activation: 1, cross_cert: None, phase_since: NOW, created, modified }
}

pub(in crate::provider) fn facts(der: &Der) -> CertificateFacts {
    CertificateFacts::read(der.as_bytes()).unwrap()
}

/// Verifies the chain with carrack's verifier, for both usages, and with rustls.
#[track_caller]
pub(in crate::provider) fn expect_verified(leaf: &Der, above: &[&Der], anchor: &Der) {
    let intermediates: Vec<&[u8]> = above.iter().map(|der| der.as_bytes()).collect();
    for usage in [Usage::Client, Usage::Server] {
        verify_chain(leaf.as_bytes(), &intermediates, &[anchor.as_bytes()], NOW, usage).unwrap();
    }

    let certificate = |der: &Der| CertificateDer::from(der.as_bytes().to_vec());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate(anchor)).unwrap();
    let crypto = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), crypto).build().unwrap();

    let above: Vec<_> = above.iter().map(|der| certificate(der)).collect();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW.seconds()));
    verifier.verify_client_cert(&certificate(leaf), &above, now).unwrap();
}

/// An issuer under a root, and a leaf under that.
pub(in crate::provider) struct Below {
    pub(in crate::provider) issuer: SignedCertificate,
    pub(in crate::provider) leaf: SignedCertificate,
}

pub(in crate::provider) async fn below(fixture: &Fixture, root: &Root) -> Below {
    let key = AwsLcKeyFactory.signer(&AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap()).unwrap();
    let csr = build_csr(&*key, &RequestedName::Issuer(&trust_domain())).unwrap();
    let request = IssuerToSign {
        csr: VerifiedIssuerCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap(),
        datacenter: name("dc1"),
        server: name("a"),
        now: NOW,
        ttl: DAY * 365,
        serial: serial(),
    };
    let issuer = fixture.provider.sign_issuer(root, request).await.unwrap();

    let root_facts = facts(&root.material.certificate);
    let leaf_issuer = LeafIssuer::new(issuer.der.clone(), &root_facts, key, trust_domain(), name("dc1")).unwrap();

    let key = AwsLcKeyFactory.signer(&AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap()).unwrap();
    let web = Identity::Spiffe(SpiffeId::service(trust_domain(), name("dc1"), name("web")));
    let csr = build_csr(&*key, &RequestedName::Leaf(&web)).unwrap();
    let csr = VerifiedCsr::verify(csr.as_bytes(), &CsrLimits::default()).unwrap();
    let leaf =
        leaf_issuer.sign(&LeafProfile { csr: &csr, serial: serial(), now: NOW, clocks: NOW, ttl: DAY * 3 }).unwrap();
    Below { issuer, leaf }
}
