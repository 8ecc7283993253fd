//! A promoted secondary finishes the lost primary's responses to compromised servers.

use carrack_authority::{
    Command, State,
    federation::{Change, Cursor, Datacenter, DatacenterInfo, KnownServers, RemoteIssuer, Table},
    id::{FeatureLevel, NodeId, Revision},
    plan::compromise::{CompromiseStep, respond},
    recovery::takeover::HandbackPart,
    revocation::exposure::{RevokedServer, Withdrawals},
    state::StateRecord,
};
use uuid::Uuid;

use crate::{
    federation::{SECONDARY, follow_all, followed, primary_as_seen, secondary},
    rotations::done,
    world::*,
};

const THIRD: Uuid = Uuid::from_u128(9);

fn third_datacenter() -> Datacenter {
    Datacenter { name: name("dc3"), cluster: THIRD, is_primary: false, ..primary_as_seen() }
}

fn replicate(state: &mut State, table: Table, change: Change) {
    let cursor = state.federation().replication_progress(table).cursor;
    done(state, followed(table, cursor, Cursor::default(), change));
}

/// Returns `dc2`, whose server 1 has an issuer, after it has learned that server 1 of `cluster` is revoked.
fn secondary_with_revoked_server(level: FeatureLevel, cluster: Uuid) -> State {
    let mut state = secondary();
    raise_to(&mut state, level);
    follow_all(&issuing(), &mut state);
    issuer_under(&mut state, "root 1", "issuer of dc2");
    replicate(&mut state, Table::Datacenters, Change::Datacenters(vec![primary_as_seen(), third_datacenter()]));

    let withdrawals = Withdrawals {
        issuers: Vec::new(),
        cross_signatures: Vec::new(),
        servers: vec![RevokedServer { cluster, node: NodeId(1) }],
        datacenters: Vec::new(),
        issuer_certificates: Vec::new(),
    };
    replicate(&mut state, Table::RevokedIssuers, Change::Withdrawals(withdrawals.into()));
    state
}

fn promote(state: &mut State) {
    done(state, Command::Promote { root_key: Some((key_id("root 1"), sealed(&[(1, "a")]))) });
}

/// Merges the handback of `dc3`, whose only issuer belongs to the server `node`.
fn hand_back_issuer_of(state: &mut State, node: NodeId) {
    let issuer = RemoteIssuer {
        id: key_id("issuer of dc3"),
        datacenter: name("dc3"),
        node,
        root: key_id("root 1"),
        certificate: der("issuer of dc3"),
        not_before: START,
        not_after: START.plus(DAY),
        created: Revision(0),
    };
    let info = DatacenterInfo::from(third_datacenter());
    let servers = KnownServers { present: [NodeId(2)].into(), next: NodeId(3) };

    for part in [HandbackPart::Issuers(vec![issuer]), HandbackPart::Done(Box::new(info), servers)] {
        done(state, Command::MergeHandback { datacenter: name("dc3"), cluster: THIRD, part });
    }
}

fn next_step(state: &State) -> Option<CompromiseStep> {
    state.revocation().compromised_servers().next().map(|server| respond(state, server))
}

#[test]
fn a_handback_resumes_the_response_to_a_revoked_server_from_level_5() {
    let revocation = CompromiseStep::RevokeIssuer(key_id("issuer of dc3"));

    for (level, expected) in [(FeatureLevel(4), None), (FeatureLevel(5), Some(revocation))] {
        let mut state = secondary_with_revoked_server(level, THIRD);
        promote(&mut state);
        hand_back_issuer_of(&mut state, NodeId(1));

        assert_eq!(next_step(&state), expected, "level {level}");
    }
}

#[test]
fn a_revoked_server_without_a_trusted_issuer_needs_no_response() {
    let mut state = secondary_with_revoked_server(FeatureLevel(5), THIRD);
    promote(&mut state);
    hand_back_issuer_of(&mut state, NodeId(2));

    assert_eq!(next_step(&state), None);
}

#[test]
fn a_promotion_resumes_the_response_to_a_revoked_server_of_the_same_datacenter() {
    // A secondary closes its own part of the response without waiting for the primary to replace the root.
    let responding = secondary_with_revoked_server(FeatureLevel(5), SECONDARY);
    let records = responding.to_records().filter(|record| !matches!(record, StateRecord::CompromisedServer(_)));
    let mut state = State::from_records(records).unwrap();

    promote(&mut state);

    assert_eq!(next_step(&state), Some(CompromiseStep::RevokeIssuer(key_id("issuer of dc2"))));
}
