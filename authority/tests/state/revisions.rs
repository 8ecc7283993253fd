//! A revision identifies one version of a record, so a compare-and-set changes that version or nothing.

use carrack_authority::{
    Command, Entry, Outcome, Proposal, Rejection, State,
    access::acl::Policy,
    id::{NodeId, Revision},
};

use crate::world::*;

/// Applies all commands in a single log entry.
fn apply_in_one_entry(state: &mut State, commands: Vec<Command>) -> Vec<Outcome> {
    let proposals = commands.into_iter().map(|command| Proposal { proposer: NodeId(1), command });
    let entry = Entry { stamp: START, proposals: proposals.collect() };
    state.apply(state.index() + 1, &entry).outcomes
}

fn put(expected: Revision, description: &str) -> Command {
    let policy = Policy { description: description.into(), ..policy(1) };
    Command::PutPolicy { expected, policy }
}

#[test]
fn record_written_and_deleted_in_one_entry_cannot_be_recreated_in_that_entry() {
    let mut state = issuing();
    propose(&mut state, START, put(Revision(0), "first")).into_result().unwrap();
    let first = state.access().acl().policy(policy_id(1)).unwrap().modified;

    let delete = || Command::DeletePolicy { policy: policy_id(1) };
    let outcomes = apply_in_one_entry(&mut state, vec![put(first, "second"), delete(), put(Revision(0), "third")]);
    assert_eq!(outcomes[..2], [Outcome::Done, Outcome::Done]);
    assert!(matches!(outcomes[2], Outcome::Rejected(Rejection::Conflict { .. })), "{outcomes:?}");
    assert!(state.access().acl().policy(policy_id(1)).is_none());

    let token = |description: &str| {
        let token = carrack_authority::access::acl::Token { description: description.into(), ..token(7) };
        Command::PutToken { expected: Revision(0), token }
    };
    let delete = Command::DeleteToken { accessor: accessor(7) };
    let outcomes = apply_in_one_entry(&mut state, vec![token("first"), delete, token("second")]);
    assert!(matches!(outcomes[2], Outcome::Rejected(Rejection::Conflict { .. })), "{outcomes:?}");
}

#[test]
fn record_from_an_earlier_entry_can_be_deleted_and_recreated_in_one_entry() {
    let mut state = issuing();
    propose(&mut state, START, put(Revision(0), "first")).into_result().unwrap();

    let outcomes = apply_in_one_entry(
        &mut state,
        vec![Command::DeletePolicy { policy: policy_id(1) }, put(Revision(0), "second")],
    );

    assert_eq!(outcomes, [Outcome::Done, Outcome::Done]);
    assert_eq!(state.access().acl().policy(policy_id(1)).unwrap().description, "second");
}
