//! Signing issuers for other datacenters. The primary validates a request, and records the issuer before returning it.

use std::sync::atomic::{AtomicUsize, Ordering};

use carrack_authority::{
    federation::{AdmitDatacenter, DatacenterInfo, FederationToken, KnownServers},
    id::{KeyId, Serial},
    roots::{
        root::{Ca, Root},
        rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    },
    x509::{CertificateFacts, authority::SignedCertificate},
};

use super::*;
use crate::testing::{der, name, new_root};

/// A CSR with a P-256 key for example.org. All three CSRs were generated with
/// `openssl req -new -subj / -addext subjectAltName=URI:spiffe://...`.
const REQUEST: &str = "\
     3081ed30819402010030003059301306072a8648ce3d020106082a8648ce3d0301070342000467f0682f9bf09939db95a8770d67edd24ceb59f455c7\
     4e92e9825f50dc1e7a9dcddc4b7a9e936586b26685aaaff0ed8769a1f5507abc9ec81a0e745f9938d446a032303006092a864886f70d01090e312330\
     21301f0603551d110418301686147370696666653a2f2f6578616d706c652e6f7267300a06082a8648ce3d0403020348003045022100822092f78931\
     5cdb45bd76a0297de2fcfb45706928a51ba31955eebf1b69aec202206c32f9abd68f4d1e0d3eeac9fbaafad51bcb612f72dc0df52d0f09f2cd1db861";
/// A CSR with another key, for another trust domain.
const FOREIGN: &str = "\
     3081e930819102010030003059301306072a8648ce3d020106082a8648ce3d03010703420004ead82087fd82d1771d10b54c10b37b6c1433b3c06e75\
     ce6b5cdf3612248ad4e6b16a966e1ae4fb4bae283fa4c6d86987055f46c063e83d1ee7d54f2902b84b66a02f302d06092a864886f70d01090e312030\
     1e301c0603551d110415301386117370696666653a2f2f6576696c2e6f7267300a06082a8648ce3d040302034700304402205add01b1511dd7eaf960\
     75de7146158a76f1fec9d5fd9a0d3441f1718f75895b02206653d03432042c57ae10c172aa64faa4d307d465ebd2cadfbd9176f6cccaeb22";
/// A CSR with a P-384 key.
const LONG_KEY: &str = "\
     3082012a3081b102010030003076301006072a8648ce3d020106052b81040022036200046225c53fb2964c1f43a14ff16c81d2de73a0feb7e8c1e4a8\
     0e639f932e46cd09d2bbb3e1cfff2041829501059b4efe8c2a7166361cda26497429351222ffd888bb4a150cf27392638d7d559a8a90f6cc434dc29f\
     f10bea9a600bc07000ac8478a032303006092a864886f70d01090e31233021301f0603551d110418301686147370696666653a2f2f6578616d706c65\
     2e6f7267300a06082a8648ce3d0403020368003065023077b96f9e331f32e7dd950f4db60d29184cbc0d4e085ffd77b3a3f96342a194ff0b67b3fb33\
     685a21d75457078dde1c9b023100a26bbe07a06644e99377fc2d3c4ea4d5457067b7302c6ca832d3ca18a630f8b0776347ad8e5c15de28d6d1a37412\
     c04f";

const ROOT: KeyId = KeyId([1; 20]);
const NEXT_ROOT: KeyId = KeyId([4; 20]);

fn csr_from_hex(digits: &str) -> Der {
    Der::from(hex::decode(digits).unwrap())
}

fn signing_request(csr: Der, root: KeyId) -> IssuerSigningRequest {
    IssuerSigningRequest { node: NodeId(5), node_name: name("x"), root, csr }
}

/// Returns a distinct certificate for every request, and counts the requests.
#[derive(Default)]
struct CountingSigner(AtomicUsize);

impl IssuerSigner for CountingSigner {
    fn sign<'a>(
        &'a self,
        root: &'a Root,
        issuer: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, crate::ports::PortError>> {
        let count = self.0.fetch_add(1, Ordering::Relaxed);
        let facts = CertificateFacts {
            serial: Serial::from_random([1; 20]),
            subject: der("subject"),
            issuer: der("issuer"),
            public_key: issuer.csr.public_key().clone(),
            key_id: Some(issuer.csr.public_key().id),
            key_identifier: issuer.csr.public_key().id.0.to_vec(),
            authority_key_id: Some(root.material.id),
            not_before: issuer.now,
            not_after: issuer.now.plus(issuer.ttl),
            is_ca: true,
            path_length: Some(0),
            key_usages: None,
            purposes: Vec::new(),
            uris: Vec::new(),
            dns_names: Vec::new(),
            ip_addresses: Vec::new(),
            name_constraints: None,
        };

        async move { Ok(SignedCertificate { der: der(&format!("certificate {count}")), facts }) }.boxed()
    }
}

/// A primary with an active root that has admitted dc2.
fn primary() -> Arc<MemoryLog> {
    let log = MemoryLog::bootstrapped();
    activate(&log, ROOT, None);

    let secret = Digest([6; 32]);
    let expires_at = START.plus(Duration::from_secs(3600));
    log.apply(Command::CreateFederationToken(FederationToken {
        secret,
        datacenter: name("dc2"),
        expires_at,
        consumed: None,
        created: Revision(0),
    }));

    let facts = DatacenterInfo {
        name: name("dc2"),
        cluster: Uuid::from_u128(8),
        server_roots: vec![der("server root 2")],
        wan_addresses: vec!["x:8302".into()],
    };
    let datacenter = facts.name.clone();
    let cluster = facts.cluster;
    log.apply(Command::AdmitDatacenter(Box::new(AdmitDatacenter { secret, facts })));

    let servers = KnownServers { present: vec![NodeId(5), NodeId(6)], next: NodeId(8) };
    log.apply(Command::AnnounceServersOf { datacenter, cluster, servers });
    log
}

fn activate(log: &MemoryLog, root: KeyId, expected_active: Option<KeyId>) {
    match expected_active {
        None => log.apply(Command::PublishRoot { ca: Ca::Mesh, root: new_root("root", root) }),
        Some(active) => prepare(log, active, root),
    }

    let expected = Revision(log.state().index());
    log.apply(Command::ActivateRoot { ca: Ca::Mesh, root, expected, expected_active });
}

/// Starts a rotation that adds `root` to the bundle.
fn prepare(log: &MemoryLog, expected_active: KeyId, root: KeyId) {
    log.apply(Command::StartRotation(Box::new(RotationRequest {
        cause: RotationCause::Operator,
        expected_active,
        source: RootSource::Supplied(Box::new(new_root("next root", root))),
        is_cross_signed: false,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    })));
}

async fn sign(
    log: &MemoryLog,
    signer: &CountingSigner,
    from: &str,
    request: IssuerSigningRequest,
) -> Result<Der, PrimaryError> {
    sign_issuer(log, signer, &name(from), request).await
}

#[tokio::test(start_paused = true)]
async fn issuer_is_recorded_before_it_is_returned_and_retries_get_the_same_certificate() {
    let log = primary();
    let signer = CountingSigner::default();

    let certificate = sign(&log, &signer, "dc2", signing_request(csr_from_hex(REQUEST), ROOT)).await.unwrap();
    let state = log.state();
    let recorded = state.issuance().remote_issuers().next().unwrap();
    assert_eq!((&recorded.certificate, recorded.node, recorded.root), (&certificate, NodeId(5), ROOT));

    assert_eq!(
        sign(&log, &signer, "dc2", signing_request(csr_from_hex(REQUEST), ROOT)).await,
        Ok(certificate),
        "a retry must return the same certificate"
    );
    assert_eq!((signer.0.load(Ordering::Relaxed), log.state().issuance().remote_issuers().count()), (1, 1));

    let other = IssuerSigningRequest { node: NodeId(6), ..signing_request(csr_from_hex(REQUEST), ROOT) };
    let refused = sign(&log, &signer, "dc2", other).await.unwrap_err().to_string();
    assert!(refused.contains("an issuer of another server or under another root"), "{refused}");

    // A CSR may predate a change of the configured key type, and its server retries that CSR until it is signed.
    let long = IssuerSigningRequest { node: NodeId(6), ..signing_request(csr_from_hex(LONG_KEY), ROOT) };
    assert!(sign(&log, &signer, "dc2", long).await.is_ok(), "any key type must be accepted");
}

#[tokio::test(start_paused = true)]
async fn invalid_signing_request_is_rejected_with_a_reason_and_not_recorded() {
    let log = primary();
    let signer = CountingSigner::default();
    activate(&log, NEXT_ROOT, Some(ROOT));

    let cases = [
        (
            "dc9",
            signing_request(csr_from_hex(REQUEST), NEXT_ROOT),
            "the datacenter `dc9` is not a member of this federation",
        ),
        ("dc2", signing_request(der("no request"), NEXT_ROOT), "the CSR cannot be read"),
        ("dc2", signing_request(csr_from_hex(FOREIGN), NEXT_ROOT), "the CSR is for trust domain `evil.org`"),
        ("dc2", signing_request(csr_from_hex(REQUEST), KeyId([9; 20])), "there is no root"),
        ("dc2", signing_request(csr_from_hex(REQUEST), ROOT), "is retired and can no longer sign issuers"),
    ];
    for (from, request, reason) in cases {
        let refused = sign(&log, &signer, from, request).await.unwrap_err();
        assert!(matches!(&refused, PrimaryError::Refused(text) if text.contains(reason)), "{reason}: {refused}");
    }

    let removed = IssuerSigningRequest { node: NodeId(7), ..signing_request(csr_from_hex(REQUEST), NEXT_ROOT) };
    let refused = sign(&log, &signer, "dc2", removed).await.unwrap_err();
    assert_eq!(refused, PrimaryError::Refused("server x (7) has been removed from datacenter `dc2`".into()));

    let unannounced = IssuerSigningRequest { node: NodeId(8), ..signing_request(csr_from_hex(REQUEST), NEXT_ROOT) };
    let refused = sign(&log, &signer, "dc2", unannounced).await.unwrap_err();
    let reason = "datacenter `dc2` has not yet reported server x (8) as a member";
    assert_eq!(refused, PrimaryError::Unavailable(reason.into()), "the error must be retryable");

    log.apply(Command::SetHalt { halted: true });
    let refused = sign(&log, &signer, "dc2", signing_request(csr_from_hex(REQUEST), NEXT_ROOT)).await.unwrap_err();
    assert!(matches!(refused, PrimaryError::Unavailable(_)), "a halt must be retryable: {refused}");

    *log.is_cut_off.lock().unwrap() = true;
    let refused = sign(&log, &signer, "dc2", signing_request(csr_from_hex(REQUEST), NEXT_ROOT)).await.unwrap_err();
    assert_eq!(refused, PrimaryError::Unavailable("no majority".into()));
    assert_eq!(log.state().issuance().remote_issuers().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_prepared_root_signs_issuers_too() {
    let log = primary();
    let signer = CountingSigner::default();
    prepare(&log, ROOT, NEXT_ROOT);

    sign(&log, &signer, "dc2", signing_request(csr_from_hex(REQUEST), NEXT_ROOT)).await.unwrap();
    assert_eq!(log.state().issuance().remote_issuers().next().map(|issuer| issuer.root), Some(NEXT_ROOT));
}
