//! Tests that an agent rebuilds and verifies the CRLs that a server shares between its streams.

use carrack_authority::{
    id::Serial,
    key::{Der, KeyKind, Signer},
    time::Timestamp,
    x509::{
        SignedCertificate,
        certificate::{RootProfile, create_root},
        crl::{CrlContents, CrlError},
    },
};
use carrack_base::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};
use carrack_proto::{
    agent::{FollowResponse, ListUpdate, follow_response::Update},
    convert::{agent::bundle_from_wire, wan::der_to_wire},
    lists::{ListCursor, ListError, ListFormat, ListReceiver, ReceivedList},
};
use prost::Message;

use super::*;

const NOW: Timestamp = Timestamp(1_795_348_800_000);

/// A root, its shared CRL, and both ends of one stream.
struct Fixture {
    signer: Arc<dyn Signer>,
    root: SignedCertificate,
    bundle: BundleUpdate,
    shared: SharedCrls,
    cursor: ListCursor,
    receiver: ListReceiver,
}

impl Fixture {
    /// Returns a fixture whose stream has received a CRL with 100 entries.
    fn new() -> Self {
        let (_, signer) = AwsLcKeyFactory.generate_with_signer(KeyKind::EcP256).unwrap();
        let trust_domain = &"example.org".parse().unwrap();
        let profile = RootProfile { trust_domain, serial: serial(0), now: NOW, ttl: Duration::from_secs(365 * 86_400) };
        let root = create_root(&*signer, &profile).unwrap();

        let phase = agent::Phase::Active.into();
        let bundle = agent::Bundle {
            cluster_id: vec![0; 16].into(),
            trust_domain: trust_domain.to_string(),
            primary: "dc1".into(),
            expiry_cutoff_ms: Some(0),
            roots: vec![agent::Root { certificate: der_to_wire(&root.der), phase, ..Default::default() }],
            ..Default::default()
        };
        let bundle = bundle_from_wire(bundle).unwrap();
        let mut receiver = ListReceiver::default();
        receiver.set_bundle(&bundle);

        let mut fixture =
            Self { signer, root, bundle, shared: SharedCrls::new(), cursor: ListCursor::default(), receiver };
        let update = fixture.publish(&fixture.sign(100));
        fixture.receiver.receive(&update).unwrap();
        fixture
    }

    /// Signs a CRL whose number and revision equal its number of entries.
    fn sign(&self, number: u64) -> CrlRecord {
        let entries = (0..number).map(|entry| (serial(entry), NOW)).collect();
        let der = CrlContents { number, this_update: NOW, entries }.sign(&self.root.facts, &*self.signer).unwrap();
        let record = CrlRecord::verify(&self.bundle.roots[0].material, None, der).unwrap();
        CrlRecord { modified: Revision(number), ..record }
    }

    fn publish(&mut self, record: &CrlRecord) -> ListUpdate {
        self.shared = share_crls([record].into_iter(), &self.shared);
        let encoded = self.shared[&record.crl.signer].update_for(&self.cursor, ListFormat::Deltas);
        self.cursor.advance(record.modified);

        let Some(Update::List(update)) = FollowResponse::decode(encoded).unwrap().update else { panic!("not a list") };
        update
    }
}

fn serial(number: u64) -> Serial {
    Serial::from_random(Der::from(&number.to_be_bytes()[..]).digest().0[..20].try_into().unwrap())
}

#[test]
fn an_agent_rebuilds_a_crl_from_a_small_delta() {
    let mut fixture = Fixture::new();
    let record = fixture.sign(101);
    let update = fixture.publish(&record);

    assert!(update.encoded_len() < 600, "{} bytes", update.encoded_len());
    assert!(matches!(fixture.receiver.receive(&update), Ok(ReceivedList::Crl(crl)) if crl == record.crl));

    let unchanged = share_crls([&record].into_iter(), &fixture.shared);
    assert!(Arc::ptr_eq(&unchanged[&record.crl.signer], &fixture.shared[&record.crl.signer]));
}

#[test]
fn a_rebuilt_crl_needs_a_valid_signature_even_if_its_digest_matches() {
    let mut fixture = Fixture::new();
    let mut record = fixture.sign(101);
    let mut der = record.crl.der.as_bytes().to_vec();
    *der.last_mut().unwrap() ^= 1;
    record.crl.der = der.into();

    let update = fixture.publish(&record);
    assert!(matches!(fixture.receiver.receive(&update), Err(ListError::Crl(CrlError::Signature(_)))));
}

#[test]
fn an_agent_drops_the_base_of_a_crl_that_can_no_longer_change() {
    let mut fixture = Fixture::new();
    let update = fixture.publish(&fixture.sign(101));

    let mut without_root = fixture.receiver.clone();
    without_root.set_bundle(&BundleUpdate { roots: Vec::new(), ..fixture.bundle.clone() });
    assert_eq!(without_root.receive(&update).unwrap_err(), ListError::MissingBase);

    let after_expiry = BundleUpdate { expiry_cutoff: Timestamp(u64::MAX), ..fixture.bundle };
    fixture.receiver.set_bundle(&after_expiry);
    assert!(fixture.receiver.clone().receive(&update).is_ok(), "a last delta can follow the bundle");

    fixture.receiver.set_bundle(&after_expiry);
    assert_eq!(fixture.receiver.receive(&update).unwrap_err(), ListError::MissingBase);
}
