//! Replication of ACL objects and intentions: paged full syncs, incremental updates, and local tokens that shadow
//! the primary's tokens.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, Entry, Outcome, Proposal, State,
    access::{
        acl::{AccessorId, Policy, Role, Token},
        intention::{Action, Intention},
    },
    federation::Table,
    id::{NodeId, Revision},
    state::StateRecord,
    time::Timestamp,
};
use proptest::prelude::*;
use uuid::Uuid;

use crate::{
    federation::{admit_dc2, expect_equal, follow, follow_all, secondary},
    world::*,
};

#[test]
fn new_secondary_syncs_tokens_in_pages_and_applies_concurrent_changes() {
    let mut primary = issuing();
    for number in 10..1510 {
        propose(&mut primary, START, Command::PutToken { expected: Revision(0), token: token(number) });
    }

    let mut secondary = secondary();
    assert!(follow(&primary, &mut secondary, Table::Tokens));
    let first_page = secondary.access().acl().token_count();
    assert!((100..1500).contains(&first_page), "the first page has {first_page} tokens");
    assert!(secondary.federation().replication_progress(Table::Tokens).cursor.reading.is_some());
    assert_eq!(
        secondary.federation().replication_progress(Table::Tokens).last_contact,
        Timestamp::EPOCH,
        "a partial sync does not count as contact"
    );

    // During the sync, delete one synced and one unsynced token, and update a synced token.
    let changed = primary.access().acl().token(accessor(11), START).unwrap().clone();
    for command in [
        Command::DeleteToken { accessor: accessor(10) },
        Command::DeleteToken { accessor: accessor(1509) },
        Command::PutToken {
            expected: changed.modified,
            token: Token { description: "changed".into(), ..Token::clone(&changed) },
        },
    ] {
        assert_eq!(propose(&mut primary, START, command), Outcome::Done);
    }

    assert!(follow(&primary, &mut secondary, Table::Tokens));
    assert!(secondary.access().acl().token(accessor(10), START).is_none(), "deletions apply during the sync");
    assert_eq!(secondary.access().acl().token(accessor(11), START).unwrap().description, "changed");
    assert!(
        secondary.federation().replication_progress(Table::Tokens).cursor.reading.is_some(),
        "the full sync continues"
    );

    follow_all(&primary, &mut secondary);
    assert_eq!(secondary.federation().replication_progress(Table::Tokens).last_contact, START);
    expect_equal(&primary, &secondary);
    let cursor = secondary.federation().replication_progress(Table::Tokens).cursor;
    assert_eq!((cursor.reading, cursor.after), (None, None));
}

fn put_token(state: &mut State, token: Token) {
    assert_eq!(propose(state, START, Command::PutToken { expected: Revision(0), token }), Outcome::Done);
}

#[test]
fn local_token_shadows_a_global_token_with_the_same_accessor_or_secret_until_deleted() {
    let mut primary = issuing();
    let mut secondary = secondary();
    admit_dc2(&mut primary);

    let same_accessor = Token { is_local: true, secret: digest("another secret"), ..token(5) };
    let same_secret = Token { is_local: true, accessor: accessor(9), ..token(6) };
    for local in [&same_accessor, &same_secret] {
        put_token(&mut secondary, local.clone());
    }
    for number in [5, 6, 7] {
        put_token(&mut primary, token(number));
    }
    follow_all(&primary, &mut secondary);

    let owner = |state: &State, secret: &str| {
        state.access().acl().token_by_secret(&digest(secret), START).map(|token| (token.accessor, token.is_local))
    };
    assert_eq!(owner(&secondary, "another secret"), Some((accessor(5), true)), "the local token keeps working");
    assert_eq!(owner(&secondary, "token 6"), Some((accessor(9), true)));
    assert_eq!(owner(&secondary, "token 5"), None);
    assert_eq!(owner(&secondary, "token 7"), Some((accessor(7), false)));
    let shadowed: Vec<_> =
        secondary.access().shadowed_tokens(secondary.cluster()).map(|token| token.accessor).collect();
    assert_eq!(shadowed, [accessor(5), accessor(6)]);
    expect_equal(&primary, &secondary);

    // Updates and deletions reach the shadowed tokens, and do not affect the local ones.
    let changed = Token { description: "changed".into(), ..token(5) };
    let expected = primary.access().acl().token(accessor(5), START).unwrap().modified;
    assert_eq!(propose(&mut primary, START, Command::PutToken { expected, token: changed }), Outcome::Done);
    assert_eq!(propose(&mut primary, START, Command::DeleteToken { accessor: accessor(6) }), Outcome::Done);
    follow_all(&primary, &mut secondary);
    expect_equal(&primary, &secondary);
    assert_eq!(owner(&secondary, "token 6"), Some((accessor(9), true)));

    // Deleting the local token reveals the global one without further replication.
    assert_eq!(propose(&mut secondary, START, Command::DeleteToken { accessor: accessor(5) }), Outcome::Done);
    assert_eq!(owner(&secondary, "token 5"), Some((accessor(5), false)));
    assert_eq!(secondary.access().acl().token(accessor(5), START).unwrap().description, "changed");
    assert_eq!(secondary.access().shadowed_tokens(secondary.cluster()).count(), 0);
    expect_equal(&primary, &secondary);
}

#[test]
fn expiry_of_a_local_token_reveals_the_shadowed_token_unless_it_has_expired_too() {
    let mut primary = issuing();
    let mut secondary = secondary();
    admit_dc2(&mut primary);

    let soon = START.plus(HOUR);
    let late = START.plus(HOUR * 2);
    for number in [5, 6] {
        let secret = digest(&format!("local {number}"));
        put_token(&mut secondary, Token { is_local: true, secret, expires_at: Some(soon), ..token(number) });
    }
    put_token(&mut primary, Token { expires_at: Some(soon), ..token(5) });
    put_token(&mut primary, Token { expires_at: Some(late), ..token(6) });
    follow_all(&primary, &mut secondary);
    assert_eq!(secondary.access().shadowed_tokens(secondary.cluster()).count(), 2);

    propose(&mut secondary, soon, Command::SetHalt { halted: false });

    let is_local = |number| secondary.access().acl().token(accessor(number), soon).map(|token| token.is_local);
    assert_eq!((is_local(5), is_local(6)), (None, Some(false)));
    assert_eq!(secondary.access().shadowed_tokens(secondary.cluster()).count(), 0);
}

/// Returns a copy of the primary without its change history.
fn without_change_history(primary: &State) -> State {
    let index = Revision(primary.index());
    let mut records: Vec<StateRecord> = primary
        .to_records()
        .filter(|record| !matches!(record, StateRecord::Changed(..) | StateRecord::Forgotten(..)))
        .collect();
    records
        .extend([Table::Policies, Table::Tokens, Table::Intentions].map(|table| StateRecord::Forgotten(table, index)));
    State::from_records(records).unwrap()
}

#[derive(Clone, Debug)]
enum Op {
    Token(u128, bool),
    DeleteToken(u128),
    Policy(u128, u8),
    DeletePolicy(u128),
    Role(u128, u8),
    DeleteRole(u128),
    LocalToken(u128),
    /// A local token in the secondary that shares the accessor ID (`true`) or the secret (`false`) of a global token.
    ShadowingToken(u128, bool),
    DeleteLocal(usize),
    LocalTokenInPrimary(u128),
    ManyTokens(u128),
    /// Writes a [`row`], optionally with a legacy ID that may collide with another row's.
    Intention(u8, bool),
    DeleteIntention(u8),
    DeleteDestination(u8),
    ManyIntentions(u8),
    Replicate(usize),
    DropChangeHistory,
    Restore,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (0..8_u128, any::<bool>()).prop_map(|(number, is_changed)| Op::Token(number, is_changed)),
        2 => (0..8_u128).prop_map(Op::DeleteToken),
        3 => (0..4_u128, 0..4_u8).prop_map(|(number, name)| Op::Policy(number, name)),
        1 => (0..4_u128).prop_map(Op::DeletePolicy),
        3 => (0..4_u128, 0..4_u8).prop_map(|(number, name)| Op::Role(number, name)),
        1 => (0..4_u128).prop_map(Op::DeleteRole),
        1 => (20..24_u128).prop_map(Op::LocalToken),
        2 => (0..8_u128, any::<bool>()).prop_map(|(number, is_accessor)| Op::ShadowingToken(number, is_accessor)),
        1 => (0..8_usize).prop_map(Op::DeleteLocal),
        1 => (0..8_u128).prop_map(Op::LocalTokenInPrimary),
        1 => (0..3_u128).prop_map(Op::ManyTokens),
        4 => (0..Table::ALL.len()).prop_map(Op::Replicate),
        3 => (0..12_u8, any::<bool>()).prop_map(|(pair, has_id)| Op::Intention(pair, has_id)),
        1 => (0..12_u8).prop_map(Op::DeleteIntention),
        1 => (0..3_u8).prop_map(Op::DeleteDestination),
        1 => (0..3_u8).prop_map(Op::ManyIntentions),
        1 => Just(Op::DropChangeHistory),
        1 => Just(Op::Restore),
    ]
}

/// Tries to create a local token. The secondary rejects it if it conflicts with a replicated token.
fn try_create_local(secondary: &mut State, local: &mut BTreeSet<AccessorId>, token: Token) {
    let token = Token { is_local: true, ..token };
    let expected = Revision(0);
    let accessor = token.accessor;
    if propose(secondary, START, Command::PutToken { expected, token }) == Outcome::Done {
        local.insert(accessor);
    }
}

fn delete_local(secondary: &mut State, local: &mut BTreeSet<AccessorId>, index: usize) {
    let Some(accessor) = local.iter().nth(index).copied() else { return };
    assert_eq!(propose(secondary, START, Command::DeleteToken { accessor }), Outcome::Done);
    local.remove(&accessor);
}

/// Returns the intention for one of 12 pairs of source and destination, including wildcards.
fn row(pair: u8) -> Intention {
    let destination = ["db", "cache", "*"][usize::from(pair % 3)];
    let source = ["web", "api", "x", "*"][usize::from(pair / 3)];
    intention(source, destination, Action::Allow)
}

fn perform(op: Op, primary: &mut State, secondary: &mut State, local: &mut BTreeSet<AccessorId>) {
    match op {
        Op::Token(number, is_changed) => {
            let found = primary.access().acl().token(accessor(number), START).cloned();
            let expected = found.as_ref().map_or(Revision(0), |found| found.modified);
            let description = if is_changed { format!("at {}", primary.index()) } else { String::new() };
            let is_local = found.is_some_and(|found| found.is_local);
            let token = Token { description, is_local, ..token(number) };
            assert_eq!(propose(primary, START, Command::PutToken { expected, token }), Outcome::Done);
        }
        Op::DeleteToken(number) => {
            propose(primary, START, Command::DeleteToken { accessor: accessor(number) });
        }
        Op::Policy(number, name) => {
            // May be refused: names are unique.
            let expected = primary.access().acl().policy(policy_id(number)).map_or(Revision(0), |found| found.modified);
            let policy = Policy { name: format!("name-{name}"), ..policy(number) };
            propose(primary, START, Command::PutPolicy { expected, policy });
        }
        Op::DeletePolicy(number) => {
            propose(primary, START, Command::DeletePolicy { policy: policy_id(number) });
        }
        Op::Role(number, name) => {
            let expected = primary.access().acl().role(role_id(number)).map_or(Revision(0), |found| found.modified);
            let role = Box::new(Role { name: format!("name-{name}"), ..role(number) });
            propose(primary, START, Command::PutRole { expected, role });
        }
        Op::DeleteRole(number) => {
            propose(primary, START, Command::DeleteRole { role: role_id(number) });
        }
        Op::LocalToken(number) => try_create_local(secondary, local, token(number)),
        Op::ShadowingToken(number, true) => {
            try_create_local(secondary, local, Token { secret: digest(&format!("local {number}")), ..token(number) });
        }
        Op::ShadowingToken(number, false) => {
            try_create_local(secondary, local, Token { accessor: accessor(30 + number), ..token(number) });
        }
        Op::DeleteLocal(index) => delete_local(secondary, local, index),
        Op::LocalTokenInPrimary(number) => {
            // May be refused: whether a token is local never changes.
            let token = Token { is_local: true, ..token(number) };
            propose(primary, START, Command::PutToken { expected: Revision(0), token });
        }
        Op::ManyTokens(number) => {
            // A single log entry with more tokens than fit into one page.
            let proposals = (0..700).map(|index| {
                let token = token(1000 + number * 700 + index);
                Proposal { proposer: NodeId(1), command: Command::PutToken { expected: Revision(0), token } }
            });
            primary.apply(primary.index() + 1, &Entry { stamp: START, proposals: proposals.collect() });
        }
        Op::Intention(pair, has_id) => {
            let row = row(pair);
            let found = primary.access().intentions().exact(&row.destination, &row.source);
            let expected = found.map_or(0, |found| found.modified.0);
            // May be refused: legacy IDs are unique, and all rows share two of them.
            let legacy_id = has_id.then(|| Uuid::from_u128((pair % 2).into()));
            let description = format!("at {}", primary.index());
            propose(primary, START, put_intention(expected, Intention { legacy_id, description, ..row }));
        }
        Op::DeleteIntention(pair) => {
            let Intention { destination, source, .. } = row(pair);
            assert_eq!(propose(primary, START, Command::DeleteIntention { destination, source }), Outcome::Done);
        }
        Op::DeleteDestination(number) => {
            let destination = row(number).destination;
            let delete = Command::DeleteServiceIntentions { expected: None, destination };
            assert_eq!(propose(primary, START, delete), Outcome::Done);
        }
        Op::ManyIntentions(number) => {
            let destination = row(number).destination.to_string();
            let rows = (0..700).map(|index| intention(&format!("many-{index}"), &destination, Action::Deny));
            let destination = party(&destination);
            let intentions = rows.collect();
            let put = Command::PutServiceIntentions { expected: None, destination, intentions };
            assert_eq!(propose(primary, START, put), Outcome::Done);
        }
        Op::Replicate(table) => {
            follow(primary, secondary, Table::ALL[table]);
        }
        Op::DropChangeHistory => *primary = without_change_history(primary),
        Op::Restore => *secondary = State::from_records(secondary.to_records()).unwrap(),
    }
}

fn check_catching_up(ops: Vec<Op>) -> Result<(), TestCaseError> {
    let mut primary = issuing();
    admit_dc2(&mut primary);
    let mut secondary = secondary();
    let mut local = BTreeSet::new();
    for op in ops {
        perform(op, &mut primary, &mut secondary, &mut local);
    }

    follow_all(&primary, &mut secondary);
    expect_equal(&primary, &secondary);
    for accessor in &local {
        let is_present = secondary.access().acl().token(*accessor, START).is_some_and(|token| token.is_local);
        prop_assert!(is_present, "the local token {accessor} was deleted");
    }

    let records: Vec<StateRecord> = secondary.to_records().collect();
    let restored = State::from_records(records.clone()).unwrap();
    prop_assert_eq!(records, restored.to_records().collect::<Vec<_>>());

    // Deleting the local tokens reveals the global tokens that they shadowed, without further replication.
    while !local.is_empty() {
        delete_local(&mut secondary, &mut local, 0);
    }
    expect_equal(&primary, &secondary);
    prop_assert_eq!(secondary.access().shadowed_tokens(secondary.cluster()).count(), 0);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn secondary_converges_to_the_primary_after_any_history(
        ops in proptest::collection::vec(op(), 0..60)
    ) {
        check_catching_up(ops)?;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    #[ignore = "run by .ci/full slow"]
    fn a_secondary_catches_up_after_more_random_histories(ops in proptest::collection::vec(op(), 0..60)) {
        check_catching_up(ops)?;
    }
}
