//! The entries, number and date of an issuer's next CRL.

use std::sync::Arc;

use super::*;
use crate::{
    Entry,
    id::{NodeId, Revision},
    issuance::issuer::IssuerPhase,
    revocation::{
        Revocation,
        crl::{CrlRecord, CrlStateRecord},
    },
    spiffe::Name,
    state::{Cluster, StateRecord},
    x509::testing::{DAY, NOW, TestSigner, make_root},
};

fn serials(numbers: std::ops::Range<usize>) -> RevokedSerials {
    let serial = |number: usize| Serial([&[1; 12][..], &(number as u64).to_be_bytes()].concat().try_into().unwrap());
    numbers.map(|number| (serial(number), NOW)).collect()
}

/// Plans the CRL at `now`, after one that was signed at [`NOW`] with the entries `listed`.
fn next(listed: RevokedSerials, revoked: RevokedSerials, now: Timestamp) -> Option<CrlContents> {
    let signer = TestSigner::seeded(1);
    let ca = make_root(&signer);
    let revision = Revision(1);
    let id = ca.facts.public_key.id;
    let previous = successor(None, NOW, listed);
    let issuer = Arc::new(Issuer {
        id,
        node: NodeId(1),
        root: KeyId([9; 20]),
        certificate: ca.der,
        key_kind: ca.facts.public_key.kind,
        not_before: ca.facts.not_before,
        not_after: ca.facts.not_after,
        phase: IssuerPhase::Live,
        created: revision,
        modified: revision,
    });

    let der = previous.sign(&ca.facts, &signer).unwrap();
    let this_update = previous.this_update;
    let crl = Crl { signer: id, root: issuer.root, number: 1, this_update, not_after: issuer.not_after, der };
    let serials = previous.entries.keys().map(|serial| (*serial, revision)).collect();
    let record = CrlRecord { crl, issuer: None, serials, created: revision, modified: revision };

    let mut empty = State::default();
    empty.apply(1, &Entry { stamp: now, proposals: Vec::new() });
    let revocations =
        revoked.keys().map(|serial| StateRecord::Revocation(Revocation::new(*serial, now.plus(DAY), "").into()));
    let records = [StateRecord::Issuer(issuer.clone()), StateRecord::Crl(CrlStateRecord::Crl(record.into()))];
    let cluster = StateRecord::Cluster(Arc::new(Cluster {
        id: uuid::Uuid::nil(),
        datacenter: Name::parse("datacenter", "dc1").unwrap(),
        trust_domain: "example.org".parse().unwrap(),
        recovery: None,
        feature_level: crate::id::FeatureLevel::SUPPORTED,
        is_halted: false,
    }));
    let state = State::from_records(empty.to_records().chain([cluster]).chain(records).chain(revocations)).unwrap();

    let unlisted = revoked.into_iter().filter(|(serial, _)| !previous.entries.contains_key(serial)).collect();
    next_issuer_crl(&state, &issuer, unlisted, now).unwrap()
}

#[test]
fn a_second_crl_in_the_same_second_has_a_later_date() {
    assert_eq!(next(serials(0..1), serials(0..1), NOW), None);

    let crl = next(serials(0..1), serials(0..2), NOW).unwrap();
    assert_eq!((crl.number, crl.entries.len()), (2, 2));
    assert_eq!(crl.this_update.seconds(), NOW.minus(DAY).seconds() + 1);
}

#[test]
fn the_entry_of_a_lost_revocation_stays_until_its_certificate_has_expired() {
    assert_eq!(next(serials(0..4), serials(4..5), NOW.plus(DAY * 2)).unwrap().entries.len(), 5);
    assert_eq!(next(serials(0..4), serials(0..0), NOW.plus(DAY * 2)), None);
    assert_eq!(next(serials(0..4), serials(0..0), NOW.plus(DAY * 4)).unwrap().entries.len(), 0);
}

#[test]
fn a_full_crl_keeps_its_entries_until_one_expires() {
    assert_eq!(next(serials(1..CRL_ENTRIES_MAX + 1), serials(0..CRL_ENTRIES_MAX + 1), NOW), None);

    let crl = next(serials(1..CRL_ENTRIES_MAX + 1), serials(0..CRL_ENTRIES_MAX), NOW).unwrap();
    assert!(crl.entries.keys().eq(serials(0..CRL_ENTRIES_MAX).keys()));
}

#[test]
fn crl_dated_in_the_future_is_replaced() {
    let now = NOW.minus(DAY * 2);
    let crl = next(serials(0..1), serials(0..1), now).unwrap();

    assert_eq!((crl.number, crl.entries.len()), (2, 1));
    assert!(crl.this_update < now);
}
