//! TLS test fixtures: a server CA, server credentials and deliberately invalid certificates.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    federation::KnownServers,
    id::{Digest, NodeId, Serial},
    key::{Der, KeyKind},
    spiffe::Name,
    time::Timestamp,
    x509::{
        CertificateAuthority, CertificateFacts, ServerId, VerifiedServerCsr,
        certificate::{CrossCertProfile, sign_cross_cert},
        pem,
        server::{ServerProfile, ServerRootProfile, cluster_trust_domain, create_server_root, sign_server_cert},
    },
};
use carrack_ports::BoxedStream;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    net::TcpListener,
    sync::mpsc,
    time::timeout,
};
use uuid::Uuid;

use super::{
    acceptor::Acceptor,
    clock::TlsClock,
    connection::Connection,
    identity::ServerIdentity,
    trust::{ServerTrust, TrustedServers},
    wan_trust::{TrustedDatacenter, WanTrust},
};
use crate::{
    keys::{
        aws_lc::AwsLcKeyFactory,
        secret::{KeyFactory, SecretKey},
    },
    tls::identity::ServerCredential,
};

/// The connections from an acceptor.
pub(super) type Accepted = mpsc::Receiver<io::Result<Connection<BoxedStream>>>;

/// The initial time of the test clock.
pub(super) const START: Timestamp = Timestamp::from_seconds(1_800_000_000);
/// How long a server certificate lives in tests.
pub(super) const SERVER_TTL: Duration = Duration::from_secs(30 * 24 * 3600);

/// How long a connection may take to end on a busy machine.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A clock that tests move.
#[derive(Clone)]
pub(super) struct TestClock(Arc<AtomicU64>);

impl TestClock {
    pub(super) fn new() -> Self {
        Self(Arc::new(AtomicU64::new(START.0)))
    }

    pub(super) fn tls(&self) -> TlsClock {
        let now = self.0.clone();
        TlsClock::new(move || Timestamp(now.load(Ordering::SeqCst)))
    }

    pub(super) fn advance(&self, duration: Duration) {
        self.0.fetch_add(u64::try_from(duration.as_millis()).unwrap(), Ordering::SeqCst);
    }
}

/// The server CA of one datacenter.
pub(super) struct ServerCa {
    pub(super) cluster: Uuid,
    pub(super) datacenter: Name,
    pub(super) root: Der,
    key: SecretKey,
    authority: CertificateAuthority,
}

impl ServerCa {
    pub(super) fn new(cluster: u128, datacenter: &str) -> Self {
        let cluster = Uuid::from_u128(cluster);
        let datacenter = Name::parse("datacenter", datacenter).unwrap();
        let key = AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap();
        let signer = AwsLcKeyFactory.signer(&key).unwrap();

        let ttl = Duration::from_secs(10 * 365 * 24 * 3600);
        let profile =
            ServerRootProfile { cluster: &cluster, datacenter: &datacenter, serial: serial(), now: START, ttl };
        let root = create_server_root(signer.as_ref(), &profile).unwrap().der;
        let authority = CertificateAuthority::new(root.clone(), signer).unwrap();
        Self { cluster, datacenter, root, key, authority }
    }

    pub(super) fn id(&self, node: u64) -> ServerId {
        ServerId { cluster: self.cluster, datacenter: self.datacenter.clone(), node: NodeId(node) }
    }

    /// The credential of a server of this datacenter.
    pub(super) fn server(&self, node: u64) -> ServerCredential {
        self.named(&self.id(node))
    }

    /// The credential of any server id, signed by this CA.
    pub(super) fn named(&self, id: &ServerId) -> ServerCredential {
        let key = AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap();
        let csr = VerifiedServerCsr::for_local_key(AwsLcKeyFactory.signer(&key).unwrap().as_ref());

        let now = START;
        let ttl = SERVER_TTL;
        let serial = serial();
        let profile = ServerProfile { csr: &csr, id, dns_names: &[], ip_addresses: &[], serial, now, ttl };
        let certificate = sign_server_cert(&self.authority, &profile).unwrap().der;
        ServerCredential { key, chain_pem: pem::encode_certificates([&certificate, &self.root]) }
    }

    /// A certificate with arbitrary parameters, signed directly with the CA's key.
    pub(super) fn forged(&self, alter: impl FnOnce(&mut CertificateParams)) -> ServerCredential {
        let key = AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap();
        let pair = KeyPair::try_from(key.expose_pkcs8()).unwrap();

        let mut params = CertificateParams::default();
        params.not_before = START.minus(Duration::from_secs(60)).to_date_time().unwrap();
        params.not_after = START.plus(SERVER_TTL).to_date_time().unwrap();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.is_ca = IsCa::ExplicitNoCa;
        params.subject_alt_names = vec![uri(&self.id(1).to_string())];
        alter(&mut params);

        let certificate = Der::from(params.signed_by(&pair, &self.issuer()).unwrap().der().to_vec());
        ServerCredential { key, chain_pem: pem::encode_certificates([&certificate, &self.root]) }
    }

    /// This CA's root, cross-signed by `old`.
    pub(super) fn cross_signed_by(&self, old: &Self) -> Der {
        let new_root = CertificateFacts::read(self.root.as_bytes()).unwrap();
        let trust_domain = cluster_trust_domain(&self.cluster);
        let profile =
            CrossCertProfile { new_root: &new_root, trust_domain: &trust_domain, serial: serial(), now: START };
        sign_cross_cert(&old.authority, &profile).unwrap().der
    }

    fn issuer(&self) -> Issuer<'static, KeyPair> {
        let key = KeyPair::try_from(self.key.expose_pkcs8()).unwrap();
        let root = rustls::pki_types::CertificateDer::from(self.root.as_bytes().to_vec());
        Issuer::from_ca_cert_der(&root, key).unwrap()
    }

    /// The trust configuration of a server in this datacenter, with `members` recorded.
    pub(super) fn trusted(&self, members: &[(u64, &ServerCredential)]) -> TrustedServers {
        let keys: BTreeMap<_, _> = members
            .iter()
            .map(|(node, credential)| (NodeId(*node), BTreeSet::from([key_digest(credential)])))
            .collect();
        TrustedServers {
            cluster: self.cluster,
            datacenter: self.datacenter.clone(),
            roots: vec![self.root.clone()],
            keys,
            certified_from: members
                .iter()
                .map(|(node, _)| (NodeId(*node), START.minus(Duration::from_secs(60))))
                .collect(),
            removed: BTreeSet::new(),
        }
    }

    /// This datacenter's entry in the trust configuration of other datacenters.
    pub(super) fn as_trusted(&self) -> TrustedDatacenter {
        let name = self.datacenter.clone();
        let roots = vec![self.root.clone()];
        TrustedDatacenter { name, cluster: self.cluster, roots, servers: None, revoked: [].into() }
    }

    /// Like `as_trusted`, after the datacenter has reported its servers.
    pub(super) fn as_trusted_with(&self, present: &[u64], next: u64) -> TrustedDatacenter {
        let present = present.iter().copied().map(NodeId).collect();
        TrustedDatacenter { servers: Some(KnownServers { present, next: NodeId(next) }), ..self.as_trusted() }
    }

    /// A `ServerTrust` for this datacenter, with no recorded members.
    pub(super) fn trust(&self) -> Arc<ServerTrust> {
        let trust = ServerTrust::default();
        trust.replace(self.trusted(&[])).unwrap();
        Arc::new(trust)
    }
}

/// A `WanTrust` for `own`'s datacenter that trusts `others`.
pub(super) fn wan_trust(own: &ServerCa, others: &[&ServerCa]) -> Arc<WanTrust> {
    let trust = WanTrust::new(own.datacenter.clone(), own.cluster);
    assert_eq!(trust.replace(others.iter().map(|other| other.as_trusted()).collect()), []);
    Arc::new(trust)
}

/// An identity that presents `credential`.
pub(super) fn showing(credential: &ServerCredential) -> Arc<ServerIdentity> {
    let identity = ServerIdentity::default();
    identity.set_credential(credential).unwrap();
    Arc::new(identity)
}

/// Runs the acceptor on loopback. Returns its address and its accepted connections.
pub(super) async fn serve(acceptor: Acceptor) -> (String, Accepted) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, accepted) = mpsc::channel(16);
    tokio::spawn(acceptor.run(Box::new(listener), sender));
    (address, accepted)
}

/// Reads from a connection that the peer has rejected or closed, and returns any error. Panics if it stays open.
pub(super) async fn read_error(stream: &mut (impl AsyncRead + Unpin)) -> Option<io::Error> {
    match timeout(READ_TIMEOUT, stream.read(&mut [0; 1])).await.expect("the connection should close") {
        Ok(0) => None,
        Ok(_) => panic!("received unexpected data"),
        Err(error) => Some(error),
    }
}

/// The presented certificates of a credential.
pub(super) fn presented(credential: &ServerCredential) -> Vec<rustls::pki_types::CertificateDer<'static>> {
    let chain = pem::decode_certificates(&credential.chain_pem).unwrap();
    chain.iter().map(super::identity::certificate).collect()
}

/// The digest of a credential's public key.
pub(super) fn key_digest(credential: &ServerCredential) -> Digest {
    CertificateFacts::read(&presented(credential)[0]).unwrap().public_key_digest()
}

/// A URI of a certificate.
pub(super) fn uri(text: &str) -> SanType {
    SanType::URI(text.try_into().unwrap())
}

fn serial() -> Serial {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let mut bytes = [0; 20];
    bytes[12..].copy_from_slice(&NEXT.fetch_add(1, Ordering::SeqCst).to_be_bytes());
    Serial::from_random(bytes)
}
