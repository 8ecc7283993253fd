//! Restores a backup into a running datacenter, and replaces its recovery recipients.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    Command, Entry, Outcome, Proposal, Rejection, State,
    access::{
        acl::{Namespace, Policy, Role, Token, namespace::Deletion},
        intention::Action,
        login::{AuthMethod, BindKind, BindingRule},
    },
    id::{NodeId, Revision},
    plan::{
        restore::{RestorePlan, plan},
        seal,
    },
    recovery::restore::{RestoreChange, RestoreChunk, STAGED_RESTORE_TTL},
    spiffe::Name,
};
use uuid::Uuid;

use crate::{
    federation::{expect_equal, follow_all, secondary},
    logins::method,
    world::*,
};

const RESTORE: Uuid = Uuid::from_u128(0x99);

#[track_caller]
fn apply(state: &mut State, command: Command) {
    assert_eq!(propose(state, START, command), Outcome::Done);
}

fn put_policy(state: &mut State, policy: Policy) {
    let expected = state.access().acl().policy(policy.id).map_or(Revision(0), |found| found.modified);
    apply(state, Command::PutPolicy { expected, policy });
}

fn put_role(state: &mut State, role: Role) {
    let expected = state.access().acl().role(role.id).map_or(Revision(0), |found| found.modified);
    apply(state, Command::PutRole { expected, role: Box::new(role) });
}

fn put_names(state: &mut State, service: &str, names: &[&str]) {
    let service = Name::parse_service("service", service).unwrap();
    let found = state.issuance().named_services().for_service(&service).filter(|found| !found.names.is_empty());
    let expected = found.map_or(Revision(0), |record| record.modified);
    let names = names.iter().map(|name| name.parse().unwrap());

    apply(state, Command::PutServiceNames { expected, service, names: names.collect(), takes_over: true });
}

fn put_method_with_rule(state: &mut State, method: AuthMethod) {
    let rule = BindingRule {
        id: Uuid::from_u128(7),
        description: String::new(),
        method: method.name.clone(),
        selector: String::new(),
        kind: BindKind::Service,
        name: "web".into(),
        created: Revision(0),
        modified: Revision(0),
    };

    apply(state, Command::PutAuthMethod { expected: Revision(0), method: Box::new(method) });
    apply(state, Command::PutBindingRule { expected: Revision(0), rule: Box::new(rule) });
}

fn namespace(number: u128, name: &str, deletion: Option<Deletion>) -> Role {
    let of_namespace = Some(Namespace { deletion, ..Namespace::default() });
    Role { name: format!("{name}/"), service_identities: Vec::new(), of_namespace, ..role(number) }
}

/// Returns a datacenter with one or two records of each kind that a restore writes.
fn populated() -> State {
    let mut state = issuing();
    raise(&mut state);

    [1, 2].into_iter().for_each(|number| put_policy(&mut state, policy(number)));
    put_role(&mut state, Role { policies: vec![policy_id(1)], ..role(1) });
    apply(&mut state, put_intention(0, intention("web", "db", Action::Deny)));
    put_method_with_rule(&mut state, method(None));
    put_names(&mut state, "web", &["a.example"]);
    put_names(&mut state, "db", &["b.example"]);
    state
}

pub(crate) fn planned(current: &State, backup: &State) -> RestorePlan {
    plan(current, backup, &|method| Ok(method.clone()))
}

fn described(plan: &RestorePlan) -> Vec<String> {
    plan.differences
        .iter()
        .map(|difference| format!("{:?} {} {}", difference.action, difference.kind, difference.name))
        .collect()
}

/// Stages each change in its own chunk, and returns the command that commits them.
pub(crate) fn stage(state: &mut State, changes: Vec<RestoreChange>) -> Command {
    let expected = state.restorable_revision();
    let chunks = changes.len() as u64;
    for (change, number) in changes.into_iter().zip(0..) {
        apply(state, Command::StageRestore(Arc::new(RestoreChunk { restore: RESTORE, number, changes: vec![change] })));
    }
    Command::CommitRestore { restore: RESTORE, chunks, expected }
}

pub(crate) fn restore(state: &mut State, backup: &State) -> Vec<String> {
    let plan = planned(state, backup);
    let commit = stage(state, plan.changes.clone());

    // Staged chunks survive a snapshot.
    *state = State::from_records(state.to_records()).unwrap();
    apply(state, commit);

    assert_eq!(planned(state, backup).changes, []);
    described(&plan)
}

#[test]
fn a_restore_undoes_changes_but_does_not_bring_back_a_token() {
    let mut state = populated();
    apply(&mut state, Command::PutToken { expected: Revision(0), token: token(5) });
    let backup = state.clone();

    apply(&mut state, Command::DeleteToken { accessor: accessor(5) });
    apply(&mut state, Command::PutToken { expected: Revision(0), token: token(6) });
    apply(&mut state, Command::DeletePolicy { policy: policy_id(1) });
    apply(&mut state, Command::DeleteRole { role: role_id(1) });
    put_policy(&mut state, Policy { name: "policy-1".into(), ..policy(3) });
    apply(&mut state, Command::DeleteIntention { destination: party("db"), source: party("web") });
    apply(&mut state, put_intention(0, intention("*", "*", Action::Allow)));
    apply(&mut state, Command::DeleteAuthMethod { name: name("platform") });
    put_method_with_rule(&mut state, AuthMethod { kind: "unix".into(), ..method(None) });
    put_names(&mut state, "web", &["b.example"]);
    put_names(&mut state, "db", &["a.example"]);

    let expected = [
        "Delete policy policy-1",
        "Create policy policy-1",
        "Create role role-1",
        "Delete intention * => *",
        "Create intention web => db",
        "Update DNS names db",
        "Update DNS names web",
        "Delete auth method platform",
        "Create auth method platform",
        "Create binding rule 00000000-0000-0000-0000-000000000007 (auth method platform)",
    ];
    assert_eq!(BTreeSet::from_iter(restore(&mut state, &backup)), expected.map(str::to_owned).into());

    let tokens: Vec<_> = state.access().acl().tokens().map(|token| token.accessor).collect();
    assert_eq!(tokens, [accessor(1), accessor(6)]);
}

#[test]
fn exchanged_names_and_dangling_links_are_restored_and_replicated() {
    let mut state = populated();
    let mut replica = secondary();
    raise(&mut replica);
    put_policy(&mut state, policy(3));
    put_role(&mut state, Role { policies: vec![policy_id(1), policy_id(3)], ..role(2) });
    apply(&mut state, Command::DeletePolicy { policy: policy_id(3) });
    let backup = state.clone();

    for (number, name) in [(1, "spare"), (2, "policy-1"), (1, "policy-2")] {
        put_policy(&mut state, Policy { name: name.into(), ..policy(number) });
    }
    apply(&mut state, Command::DeleteRole { role: role_id(2) });
    follow_all(&state, &mut replica);

    restore(&mut state, &backup);
    assert_eq!(state.access().acl().policy_by_name("policy-1").unwrap().id, policy_id(1));
    assert_eq!(state.access().acl().role(role_id(2)).unwrap().policies, [policy_id(1)]);

    follow_all(&state, &mut replica);
    expect_equal(&state, &replica);
}

#[test]
fn namespaces_are_neither_deleted_nor_revived() {
    let mut state = populated();
    put_role(&mut state, namespace(10, "old", None));
    put_role(&mut state, namespace(11, "kept", None));
    put_policy(&mut state, Policy { name: "old/readers".into(), ..policy(10) });
    put_policy(&mut state, Policy { name: "kept/readers".into(), ..policy(11) });
    let backup = state.clone();

    put_role(&mut state, namespace(10, "old", Some(Deletion::default())));
    put_role(&mut state, Role { policies: vec![policy_id(1)], ..namespace(11, "kept", None) });
    apply(&mut state, Command::DeletePolicy { policy: policy_id(11) });
    put_role(&mut state, namespace(12, "new", None));
    put_policy(&mut state, Policy { name: "new/readers".into(), ..policy(12) });
    put_names(&mut state, "new/web", &["a.example"]);

    let expected = [
        "Create policy kept/readers",
        "Update namespace kept",
        "Skip namespace new",
        "Skip namespace old",
        "Skip DNS names web",
    ];
    assert_eq!(restore(&mut state, &backup), expected);
    assert!(state.access().is_namespace_deleted("old") && state.access().acl().policy(policy_id(12)).is_some());

    for forbidden in [
        RestoreChange::PutRole(Arc::new(namespace(13, "other", None))),
        RestoreChange::PutRole(Arc::new(namespace(12, "new", Some(Deletion::default())))),
    ] {
        let mut state = state.clone();
        let commit = stage(&mut state, vec![forbidden]);
        let rejection = propose(&mut state, START, commit).into_result().unwrap_err().to_string();
        assert!(rejection.contains("cannot create or delete a namespace"), "{rejection}");
    }
}

#[test]
fn a_secondary_restores_only_its_own_records() {
    let mut state = secondary();
    raise(&mut state);

    let differences = restore(&mut state, &populated());
    assert!(
        differences.iter().all(|difference| difference.contains("auth method")) && differences.len() == 2,
        "{differences:?}"
    );
}

#[test]
fn a_rejected_change_discards_the_whole_restore() {
    let mut state = populated();
    let dangling = Role { policies: vec![policy_id(9)], ..role(2) };
    let changes = vec![RestoreChange::DeletePolicy(policy_id(1)), RestoreChange::PutRole(Arc::new(dangling))];
    let commit = stage(&mut state, changes);

    assert!(matches!(propose(&mut state, START, commit), Outcome::Rejected(Rejection::NotFound { .. })));
    assert!(state.access().acl().policy(policy_id(1)).is_some());
}

#[test]
fn a_restore_is_rejected_after_a_concurrent_write_or_an_interruption() {
    let mut staged = populated();
    let commit = stage(&mut staged, vec![RestoreChange::DeletePolicy(policy_id(1))]);
    let write = put_intention(0, intention("api", "db", Action::Allow));

    let mut state = staged.clone();
    apply(&mut state, write.clone());
    assert!(matches!(propose(&mut state, START, commit.clone()), Outcome::Rejected(Rejection::Conflict { .. })));

    let proposals = [write, commit.clone()].map(|command| Proposal { proposer: NodeId(1), command }).into();
    let outcomes = staged.clone().apply(staged.index() + 1, &Entry { stamp: START, proposals }).outcomes;
    assert!(matches!(outcomes[..], [Outcome::Done, Outcome::Rejected(Rejection::Conflict { .. })]), "{outcomes:?}");

    let mut replaced = staged.clone();
    let other = RestoreChunk { restore: Uuid::from_u128(1), number: 0, changes: Vec::new() };
    apply(&mut replaced, Command::StageRestore(Arc::new(other)));
    for (mut state, at) in [(replaced, START), (staged, START.plus(2 * STAGED_RESTORE_TTL))] {
        let rejection = propose(&mut state, at, commit.clone()).into_result().unwrap_err().to_string();
        assert!(rejection.contains("nothing was changed"), "{rejection}");
    }
}

#[test]
fn plan_reports_the_tokens_deleted_with_an_auth_method() {
    let mut state = populated();
    let backup = state.clone();

    let rogue = AuthMethod { name: name("rogue"), ..method(None) };
    apply(&mut state, Command::PutAuthMethod { expected: Revision(0), method: Box::new(rogue) });
    let login =
        Token { auth_method: Some(name("rogue")), is_local: true, expires_at: Some(START.plus(DAY)), ..token(5) };
    apply(&mut state, Command::PutToken { expected: Revision(0), token: login });

    assert_eq!(
        planned(&state, &backup).differences[0].note.as_deref(),
        Some("also deletes the tokens of its logins (1)")
    );

    restore(&mut state, &backup);
    assert_eq!(state.access().acl().token_count(), 1);
}

#[test]
fn new_recovery_recipients_require_every_key_to_be_resealed() {
    let set = |recipients: &[&str]| Command::SetRecoveryRecipients {
        recipients: recipients.iter().map(|recipient| (*recipient).to_owned()).collect(),
    };
    let mut state = issuing();
    assert!(matches!(propose(&mut state, START, set(&["age1x"])), Outcome::Rejected(Rejection::LevelTooLow { .. })));

    raise(&mut state);
    let nine = ["1", "2", "3", "4", "5", "6", "7", "8", "9"];
    for invalid in [&[][..], &["age1a"], &["age1x,age1y"], &nine] {
        assert!(matches!(propose(&mut state, START, set(invalid)), Outcome::Rejected(_)), "{invalid:?}");
    }
    assert_eq!(seal::plan(&state), []);

    apply(&mut state, set(&["age1y", "age1x"]));
    assert_eq!(state.cluster().reviewer_token_recipients(), ["age1a", "age1x", "age1y"]);
    let resealed: Vec<_> = seal::plan(&state).into_iter().map(|reseal| reseal.recovery.unwrap()).collect();
    assert_eq!(resealed, ["age1x,age1y"; 2]);
}
