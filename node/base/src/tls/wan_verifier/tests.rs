//! Tests of `tls::wan_verifier`: peer authentication on the WAN port.

use std::time::Duration;

use carrack_authority::{id::NodeId, x509::ServerId};
use rcgen::ExtendedKeyUsagePurpose;
use uuid::Uuid;

use super::*;
use crate::tls::{
    identity::{ServerCredential, certificate},
    testing::{SERVER_TTL, START, ServerCa, presented, uri, wan_trust},
    wan_trust::TrustedDatacenter,
};

/// Three datacenters. The verifier belongs to the first.
struct Fixture {
    one: ServerCa,
    two: ServerCa,
    three: ServerCa,
    trust: Arc<WanTrust>,
}

impl Fixture {
    fn new() -> Self {
        let [one, two, three] = [(1, "dc1"), (2, "dc2"), (3, "dc3")].map(|(id, name)| ServerCa::new(id, name));
        let trust = wan_trust(&one, &[&two, &three]);
        Self { one, two, three, trust }
    }

    fn verify_at(&self, credential: &ServerCredential, now: Timestamp) -> Result<VerifiedServer, PeerRefusal> {
        let verifier = WanVerifier::new(self.trust.clone(), None);
        let verdicts =
            [PeerSide::Client, PeerSide::Server].map(|side| verifier.verify(&presented(credential), now, side));
        assert_eq!(verdicts[0], verdicts[1], "client and server verification must agree");
        let [verdict, _] = verdicts;
        verdict
    }

    fn refusal(&self, credential: &ServerCredential) -> PeerRefusal {
        self.verify_at(credential, START).unwrap_err()
    }
}

#[test]
fn trusted_remote_server_is_accepted_until_its_certificate_expires() {
    let fixture = Fixture::new();
    let server = fixture.two.server(7);

    let verified = fixture.verify_at(&server, START).unwrap();
    assert_eq!(verified.id, fixture.two.id(7));
    let not_after = START.plus(SERVER_TTL);
    assert_eq!(verified.acceptance, Acceptance::Certificate { not_after });

    fixture.verify_at(&server, not_after).expect("notAfter is inclusive");
    let expired = fixture.verify_at(&server, not_after.plus(Duration::from_secs(1))).unwrap_err();
    assert_eq!(expired, PeerRefusal::RemoteExpired { server: fixture.two.id(7), not_after });
    assert_eq!(expired.code(), "expired");

    let early = fixture.verify_at(&server, START.minus(SERVER_TTL));
    early.expect("a slow local clock must not reject the certificate");
}

#[test]
fn datacenter_cannot_certify_another_datacenters_servers() {
    let fixture = Fixture::new();
    let forged = fixture.refusal(&fixture.two.named(&fixture.three.id(1)));
    assert!(matches!(&forged, PeerRefusal::RemoteChain { datacenter, .. } if *datacenter == fixture.three.datacenter));
    assert_eq!(forged.code(), "chain");

    let name_only = ServerId { cluster: fixture.two.cluster, ..fixture.three.id(1) };
    let expected = PeerRefusal::DatacenterClusterMismatch {
        datacenter: fixture.three.datacenter.clone(),
        found: fixture.two.cluster,
        expected: fixture.three.cluster,
    };
    assert_eq!(fixture.refusal(&fixture.two.named(&name_only)), expected);

    let cluster_only = ServerId { cluster: fixture.three.cluster, ..fixture.two.id(1) };
    assert_eq!(fixture.refusal(&fixture.two.named(&cluster_only)).code(), "other_cluster");
    let local = fixture.refusal(&fixture.two.named(&fixture.one.id(1)));
    assert_eq!(local.code(), "own_datacenter");
    assert_eq!(fixture.refusal(&ServerCa::new(2, "dc2").server(1)).code(), "chain", "the same names, another CA");
}

#[test]
fn a_server_that_its_datacenter_removed_is_refused_and_one_that_joined_since_is_not() {
    let fixture = Fixture::new();
    let servers = [1, 2, 3, 4].map(|node| fixture.two.server(node));
    assert_eq!(fixture.trust.replace(vec![fixture.two.as_trusted_with(&[1, 3], 4), fixture.three.as_trusted()]), []);

    let verdicts = servers.each_ref().map(|server| fixture.verify_at(server, START));
    assert!(verdicts[0].is_ok() && verdicts[2].is_ok());
    assert!(verdicts[3].is_ok(), "the new server has not been reported yet");

    let removed = verdicts[1].clone().unwrap_err();
    assert_eq!(removed, PeerRefusal::RemoteRemoved { server: fixture.two.id(2) });
    assert_eq!(removed.code(), "removed");
    assert!(removed.to_string().contains("never accepted again"), "{removed}");
    assert_eq!(
        fixture.refusal(&ServerCa::new(2, "dc2").server(2)).code(),
        "chain",
        "an impostor fails the chain check"
    );
    assert!(fixture.verify_at(&fixture.three.server(2), START).is_ok(), "node IDs are per datacenter");
}

#[test]
fn unknown_or_recreated_datacenter_is_rejected_with_advice() {
    let fixture = Fixture::new();
    let unknown = fixture.refusal(&ServerCa::new(4, "dc4").server(1));
    let datacenter = Name::parse("datacenter", "dc4").unwrap();
    assert_eq!(unknown, PeerRefusal::UnknownDatacenter { datacenter, cluster: Uuid::from_u128(4) });
    assert_eq!(unknown.code(), "unknown_datacenter");
    assert!(unknown.to_string().contains("carrack federation list"), "{unknown}");

    let recreated = fixture.refusal(&ServerCa::new(9, "dc2").server(1));
    let datacenter = fixture.two.datacenter.clone();
    let found = Uuid::from_u128(9);
    let expected = fixture.two.cluster;
    assert_eq!(recreated, PeerRefusal::DatacenterClusterMismatch { datacenter, found, expected });
    assert_eq!(recreated.code(), "other_cluster");
    let namesake = fixture.refusal(&ServerCa::new(9, "dc1").server(1));
    assert_eq!(namesake.code(), "other_cluster", "another cluster has taken this datacenter's name");
}

#[test]
fn the_servers_of_this_datacenter_are_refused_even_if_it_is_in_the_list() {
    let fixture = Fixture::new();
    let expected = PeerRefusal::OwnDatacenter { node: NodeId(2), datacenter: fixture.one.datacenter.clone() };
    assert_eq!(fixture.refusal(&fixture.one.server(2)), expected);

    assert_eq!(fixture.trust.replace(vec![fixture.one.as_trusted(), fixture.two.as_trusted()]), []);
    assert_eq!(fixture.refusal(&fixture.one.server(2)), expected);
    assert!(fixture.verify_at(&fixture.two.server(1), START).is_ok());
}

#[test]
fn non_server_identity_or_wrong_key_usage_is_rejected() {
    let fixture = Fixture::new();
    for name in
        ["spiffe://example.org/ns/default/dc/dc2/svc/web", "spiffe://example.org/agent/client/dc/dc2/id/a", "dc2"]
    {
        let forged = fixture.two.forged(|params| params.subject_alt_names = vec![uri(name)]);
        assert!(["not_a_server", "unreadable"].contains(&fixture.refusal(&forged).code()), "{name}");
    }

    let verifier = WanVerifier::new(fixture.trust.clone(), None);
    let only_server =
        fixture.two.forged(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    assert!(verifier.verify(&presented(&only_server), START, PeerSide::Server).is_ok());
    assert_eq!(verifier.verify(&presented(&only_server), START, PeerSide::Client).unwrap_err().code(), "chain");

    assert_eq!(verifier.verify(&[], START, PeerSide::Client).unwrap_err().code(), "chain");
    let long: Vec<_> = presented(&fixture.two.server(1)).iter().cycle().take(1000).cloned().collect();
    assert_eq!(verifier.verify(&long, START, PeerSide::Client).unwrap_err().code(), "chain_too_long");
}

#[test]
fn server_of_an_unexpected_datacenter_is_rejected() {
    let fixture = Fixture::new();
    let verifier = WanVerifier::new(fixture.trust.clone(), Some(fixture.two.datacenter.clone()));
    assert!(verifier.verify(&presented(&fixture.two.server(5)), START, PeerSide::Server).is_ok());

    let found = fixture.three.datacenter.clone();
    let expected = fixture.two.datacenter.clone();
    let refusal = verifier.verify(&presented(&fixture.three.server(5)), START, PeerSide::Server).unwrap_err();
    assert_eq!(refusal, PeerRefusal::OtherDatacenter { found, expected });
}

#[test]
fn rotated_server_ca_is_trusted_by_cross_cert_or_either_root_until_pruned() {
    let mut fixture = Fixture::new();
    let new = ServerCa::new(2, "dc2");
    assert_eq!(fixture.refusal(&new.server(1)).code(), "chain");

    let mut cross_chain = presented(&new.server(1));
    cross_chain.push(certificate(&new.cross_signed_by(&fixture.two)));
    let verifier = WanVerifier::new(fixture.trust.clone(), None);
    assert_eq!(verifier.verify(&cross_chain, START, PeerSide::Client).unwrap().id, fixture.two.id(1));

    let both = TrustedDatacenter { roots: vec![new.root.clone(), fixture.two.root.clone()], ..new.as_trusted() };
    assert_eq!(fixture.trust.replace(vec![both, fixture.three.as_trusted()]), []);
    assert!(
        fixture.verify_at(&fixture.two.server(1), START).is_ok() && fixture.verify_at(&new.server(1), START).is_ok()
    );

    assert_eq!(fixture.trust.replace(vec![new.as_trusted(), fixture.three.as_trusted()]), []);
    assert_eq!(fixture.refusal(&fixture.two.server(1)).code(), "chain");
    fixture.two = new;
    assert!(fixture.verify_at(&fixture.two.server(1), START).is_ok());
}
