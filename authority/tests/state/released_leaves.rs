//! A released leaf is no longer in use, but stays valid until it expires.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    Command, Outcome, State,
    issuance::{Holder, HolderId, Issuance},
};

use crate::{rotations::done, world::*};

fn serve(state: &mut State, number: u64, service: &str, agent: &str, pod: &str) {
    let holder = Arc::new(Holder { id: HolderId::Agent(name(agent)), slot: pod.into() });
    let leaf = Issuance { holder, ..issuance(number, service, START) };

    let outcome = propose(state, START, Command::RecordPodLeaf(leaf, BTreeSet::new(), served_pod(pod)));
    assert_eq!(outcome, Outcome::Recorded { sequence: number });
}

fn in_use(state: &State) -> Vec<u64> {
    state.issuance().in_use_under(key_id("root 1")).map(|record| record.sequence).collect()
}

#[test]
fn a_release_drains_a_root_but_does_not_allow_pruning_it() {
    let mut state = issuing();
    raise(&mut state);
    serve(&mut state, 1, "web", "n1", "a");
    rotate_to(&mut state, "root 2", "issuer b");

    let root = state.roots().mesh().find(&key_id("root 1")).unwrap().clone();
    assert!(!state.is_drained(&root));

    done(&mut state, Command::Release { logins: Vec::new(), leaves: vec![serial(1), serial(1), serial(9)] });
    for state in [&state, &State::from_records(state.to_records()).unwrap()] {
        assert!(state.is_drained(&root));
        assert!(!state.root_dependencies(&root, START.plus(HOUR)).is_empty());
        assert_eq!(state.issuance().log().current(), 0);
        assert_eq!(state.issuance().log().served_pods().count(), 0);
    }
}

#[test]
fn the_next_agent_replaces_only_the_leaf_of_the_same_pod_and_identity() {
    let mut state = issuing();
    raise(&mut state);
    serve(&mut state, 1, "web", "n1", "a");
    serve(&mut state, 2, "db", "n1", "a");
    serve(&mut state, 3, "web", "n1", "b");

    let mut state = State::from_records(state.to_records()).unwrap();
    serve(&mut state, 4, "web", "n2", "a");
    assert_eq!(in_use(&state), [2, 3, 4]);

    // Retried commands change nothing.
    serve(&mut state, 1, "web", "n1", "a");
    serve(&mut state, 4, "web", "n2", "a");
    assert_eq!(in_use(&state), [2, 3, 4]);

    done(&mut state, Command::DeleteToken { accessor: accessor(1) });
    assert_eq!(in_use(&state), [2, 3, 4]);
}
