//! The steps by which a datacenter with old data raises its feature level, and the forced level.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, State,
    command::{Entry, Proposal},
    federation::Table,
    id::{FeatureLevel, NodeId},
    plan::level_migration::{MigrationStep, Voters, plan, raise_command},
};

use crate::{
    federation::follow_all,
    rotations::done,
    scenario::federation_at,
    switchover::{fence_for_dc2, outcome_of},
    world::*,
};

const SERVERS: [(NodeId, &str); 3] = [(NodeId(1), "a"), (NodeId(2), "b"), (NodeId(3), "c")];

fn announce(state: &mut State, (node, label): (NodeId, &str), supports: u32) {
    let command = Command::AnnounceServer { node, addresses: addresses(label), supports: FeatureLevel(supports) };
    let entry = Entry { stamp: START, proposals: vec![Proposal { proposer: node, command }] };
    state.apply(state.index() + 1, &entry);
    assert_eq!(state.cluster().member(node).unwrap().supports, FeatureLevel(supports));
}

/// Returns a datacenter at level 1, whose three servers have announced these levels.
fn datacenter(supports: [u32; 3]) -> State {
    let mut state = issuing();
    for label in ["b", "c"] {
        propose(&mut state, START, Command::CreateJoinToken(join_token(label, START.plus(HOUR))));
        propose(&mut state, START, Command::AdmitServer(Box::new(admit(label))));
    }
    SERVERS.into_iter().zip(supports).for_each(|(server, supports)| announce(&mut state, server, supports));
    state
}

fn voters(leader: u64, all: &[u64], reachable: &[u64]) -> Voters {
    let nodes = |nodes: &[u64]| BTreeSet::from_iter(nodes.iter().copied().map(NodeId));
    Voters { leader: NodeId(leader), all: nodes(all), reachable: nodes(reachable), is_joint: false }
}

fn step_of_a(state: &State, voters: &Voters) -> MigrationStep {
    plan(state, NodeId(1), &addresses("a"), voters)
}

#[test]
fn a_server_announces_its_release_and_its_addresses_first() {
    let all = voters(1, &[1, 2, 3], &[1, 2, 3]);
    assert_eq!(step_of_a(&datacenter([1, 7, 7]), &all), MigrationStep::Announce);
    assert_eq!(plan(&datacenter([7, 7, 7]), NodeId(1), &addresses("moved"), &all), MigrationStep::Announce);
}

#[test]
fn a_follower_raises_the_level_only_under_an_older_leader() {
    let state = datacenter([7, 7, 6]);
    let step = |leader| step_of_a(&state, &voters(leader, &[1, 2, 3], &[1, 2]));
    assert_eq!([step(1), step(2), step(3)], [MigrationStep::Raise, MigrationStep::Wait, MigrationStep::Raise]);

    let mut raised = state.clone();
    done(&mut raised, raise_command(&state));
    assert_eq!(raised.cluster().feature_level(), FeatureLevel::OLDEST);
}

#[test]
fn only_a_responding_majority_with_this_release_forces_the_level() {
    let state = datacenter([7, 7, 5]);
    let step = |leader, reachable| step_of_a(&state, &voters(leader, &[1, 2, 3], reachable));

    assert_eq!(step(1, &[1, 2]), MigrationStep::Force { is_voter_missing: true });
    assert_eq!(step(1, &[1]), MigrationStep::Wait);
    assert_eq!(step(1, &[1, 3]), MigrationStep::TransferLeadership(NodeId(3)));
    assert_eq!(step(1, &[1, 2, 3]), MigrationStep::TransferLeadership(NodeId(3)));
    assert_eq!(step(3, &[1, 2, 3]), MigrationStep::Wait);

    let joint = Voters { is_joint: true, ..voters(1, &[1, 2, 3], &[1, 2]) };
    assert_eq!(step_of_a(&state, &joint), MigrationStep::FinishJoint);
    assert_eq!(step_of_a(&state, &voters(1, &[1], &[1])), MigrationStep::Force { is_voter_missing: false });
}

#[test]
fn a_forced_level_creates_the_same_records_as_a_raised_one() {
    let mut forced = datacenter([7, 7, 1]);
    assert_eq!(forced.cluster().check_level(&Command::ForceFeatureLevel), Ok(()));
    done(&mut forced, Command::ForceFeatureLevel);
    announce(&mut forced, SERVERS[2], 7);

    let mut raised = datacenter([7, 7, 7]);
    done(&mut raised, Command::RaiseFeatureLevel { expected: FeatureLevel(1), level: FeatureLevel(7) });

    let kinds = |state: &State| Vec::from_iter(state.to_records().map(|record| std::mem::discriminant(&record)));
    assert_eq!(forced.cluster().feature_level(), FeatureLevel(7));
    assert_eq!(kinds(&forced), kinds(&raised));
}

/// The previous release cannot replay a forced entry, so the level must not claim that a downgrade is possible.
#[test]
fn a_force_is_not_proposed_at_the_oldest_level_but_applies_if_it_is_in_the_log() {
    let [mut state, ..] = federation_at(6);
    assert!(state.cluster().check_level(&Command::ForceFeatureLevel).is_err());

    done(&mut state, Command::ForceFeatureLevel);
    assert_eq!(state.cluster().feature_level(), FeatureLevel(7));
}

#[test]
fn a_secondary_replicates_everything_again_only_if_its_level_was_below_the_oldest() {
    for (level, keeps_cursors) in [(5, false), (6, true)] {
        let [dc1, mut dc2, _] = federation_at(level);
        follow_all(&dc1, &mut dc2);
        let cursor = |state: &State| state.federation().replication_progress(Table::Ca).cursor;
        let synced = cursor(&dc2);

        raise(&mut dc2);
        assert_eq!(cursor(&dc2) == synced, keeps_cursors, "level {level}");
    }
}

#[test]
fn a_fenced_primary_with_a_banned_key_is_forced_and_stays_fenced() {
    let [mut dc1, dc2, dc3] = federation_at(5);
    rotate_to(&mut dc1, "root 2", "issuer 2");
    done(&mut dc1, Command::TaintRoot { root: key_id("root 1"), reason: "doubtful".into() });
    let (id, [mut fenced, ..]) = fence_for_dc2([dc1, dc2, dc3]);
    announce(&mut fenced, SERVERS[0], 7);

    assert_eq!(outcome_of(&fenced, raise_command(&fenced)), "writes_frozen");
    assert_eq!(step_of_a(&fenced, &voters(1, &[1], &[1])), MigrationStep::Force { is_voter_missing: false });

    done(&mut fenced, Command::ForceFeatureLevel);
    assert_eq!(fenced.cluster().feature_level(), FeatureLevel(7));
    assert_eq!(fenced.recovery().frozen_by(), Some(&id));
    assert_eq!(outcome_of(&fenced, Command::SetHalt { halted: true }), "writes_frozen");
}
