//! The creators of tokens, and offboarding.

use carrack_authority::{
    Command, Outcome, State,
    access::{
        acl::{PolicyId, Token, annotations::Annotations},
        login::{AuthMethod, OIDC},
        people::{CredentialId, DerivedCredential, OTHER_NAMES_MAX, OidcAccount, Person, PersonCommand, PersonId},
    },
    federation::Table,
    id::Revision,
    issuance::{Grant, Issuance},
    plan::offboarding::{leaves_to_revoke, surviving_tokens},
    time::Timestamp,
};

use crate::{
    federation::{admit_dc2, follow, follow_all, secondary},
    logins::method,
    world::*,
};

pub(crate) fn person(subject: &str, name: &str) -> Person {
    let account = OidcAccount { issuer: "https://id.example.com".into(), subject: subject.into(), name: name.into() };
    Person { account, other_names: Vec::new(), last_sign_in: Timestamp::EPOCH }
}

fn alice() -> PersonId {
    person("1", "").account.id()
}

#[track_caller]
fn accept(state: &mut State, command: impl Into<Command>) {
    assert_eq!(propose(state, START, command.into()), Outcome::Done);
}

/// Returns a primary with a global `oidc` auth method, and its secondary.
fn federation() -> (State, State) {
    let mut primary = issuing();
    raise(&mut primary);
    admit_dc2(&mut primary);

    let method = AuthMethod { kind: OIDC.into(), is_global: true, ..method(Some(HOUR)) };
    accept(&mut primary, Command::PutAuthMethod { expected: Revision(0), method: Box::new(method) });

    let mut secondary = secondary();
    raise(&mut secondary);
    (primary, secondary)
}

fn sign_in(number: u128, person: Person) -> PersonCommand {
    let token = Token {
        auth_method: Some(name("platform")),
        expires_at: Some(START.plus(HOUR)),
        policies: vec![PolicyId::GLOBAL_MANAGEMENT],
        ..token(number)
    };
    PersonCommand::SignIn { token, person }
}

fn derive(parent: u128, token: Token) -> PersonCommand {
    PersonCommand::Derive {
        parent: accessor(parent),
        credential: DerivedCredential::Token(token, Annotations::default()),
    }
}

fn local_token(number: u128) -> Token {
    Token { is_local: true, ..token(number) }
}

fn has_token(state: &State, number: u128) -> bool {
    state.access().acl().token(accessor(number), START).is_some()
}

fn creator_name(state: &State, number: u128) -> Option<&str> {
    let person = state.access().people().creator_of(CredentialId::global(accessor(number)))?;
    Some(&person.account.name)
}

fn issue(state: &mut State, number: u128) {
    let leaf = Issuance { grant: Grant::Token(accessor(number)).into(), ..issuance(1, "web", START) };
    assert!(matches!(propose(state, START, Command::RecordIssuance(leaf)), Outcome::Recorded { .. }));
}

#[test]
fn an_offboarding_deletes_every_descendant_in_every_datacenter_and_no_other_token() {
    let (mut primary, mut secondary) = federation();
    accept(&mut primary, sign_in(2, person("1", "alice")));
    accept(&mut primary, sign_in(3, person("2", "alice")));
    for (parent, child) in [(2, token(4)), (4, token(5)), (5, local_token(6)), (3, token(7)), (1, token(8))] {
        accept(&mut primary, derive(parent, child));
    }

    // The chain does not depend on the tokens in between.
    accept(&mut primary, Command::DeleteToken { accessor: accessor(4) });
    follow_all(&primary, &mut secondary);
    accept(&mut secondary, derive(5, local_token(9)));

    accept(&mut primary, PersonCommand::Offboard(alice()));
    follow_all(&primary, &mut secondary);

    for state in [&primary, &secondary] {
        assert_eq!(Vec::from_iter((1..10).filter(|number| has_token(state, *number))), [1, 3, 7, 8]);
    }
}

#[test]
fn a_token_cannot_create_another_once_its_datacenter_knows_of_the_offboarding() {
    let (mut primary, mut secondary) = federation();
    accept(&mut primary, sign_in(2, person("1", "alice")));
    follow_all(&primary, &mut secondary);

    accept(&mut primary, PersonCommand::Offboard(alice()));
    while follow(&primary, &mut secondary, Table::Revocations) {}
    assert_eq!(surviving_tokens(&secondary, START).count(), 1);

    for state in [&mut primary, &mut secondary] {
        assert!(propose(state, START, derive(2, local_token(3)).into()).into_result().is_err());
        assert!(!has_token(state, 3));
    }
}

#[test]
fn a_later_sign_in_is_not_offboarded_even_in_a_datacenter_that_joins_afterwards() {
    let (mut primary, mut secondary) = federation();
    accept(&mut primary, sign_in(2, person("1", "alice")));
    accept(&mut primary, PersonCommand::Offboard(alice()));
    accept(&mut primary, sign_in(3, person("1", "alice")));

    follow_all(&primary, &mut secondary);
    accept(&mut secondary, derive(3, local_token(4)));
    assert_eq!(surviving_tokens(&primary, START).count() + surviving_tokens(&secondary, START).count(), 0);

    // The clock has not advanced, and the second offboarding must still reach the secondary.
    accept(&mut primary, PersonCommand::Offboard(alice()));
    follow_all(&primary, &mut secondary);
    assert!(!has_token(&secondary, 3) && !has_token(&secondary, 4));
}

#[test]
fn the_certificate_of_an_expired_sign_in_is_revoked_until_it_expires_itself() {
    let (mut primary, _) = federation();
    accept(&mut primary, sign_in(2, person("1", "alice")));
    issue(&mut primary, 2);

    let later = START.plus(3 * HOUR);
    assert_eq!(propose(&mut primary, later, Command::SetHalt { halted: false }), Outcome::Done);
    assert_eq!(leaves_to_revoke(&primary, later).count(), 0);

    assert_eq!(propose(&mut primary, later, PersonCommand::Offboard(alice()).into()), Outcome::Done);
    assert_eq!(Vec::from_iter(leaves_to_revoke(&primary, later).map(|leaf| leaf.serial)), [serial(1)]);

    // Nothing is deleted within an hour of a jump in time.
    for step in 0..200 {
        propose(&mut primary, START.plus(26 * HOUR + step * HOUR / 120), Command::SetHalt { halted: false });
    }
    assert_eq!(creator_name(&primary, 2), None);
    assert_eq!(primary.access().people().idle_count(), 1);
}

#[test]
fn a_token_that_is_taken_over_survives_with_its_certificates() {
    let (mut primary, mut secondary) = federation();
    accept(&mut primary, sign_in(2, person("1", "alice")));
    accept(&mut primary, sign_in(3, person("2", "bob")));
    for number in [4, 5] {
        accept(&mut primary, derive(2, Token { policies: vec![PolicyId::GLOBAL_MANAGEMENT], ..token(number) }));
    }
    issue(&mut primary, 4);
    follow_all(&primary, &mut secondary);

    let take_over =
        |number, successor| PersonCommand::TakeOver { accessor: accessor(number), successor: accessor(successor) };
    assert!(propose(&mut primary, START, take_over(2, 3).into()).into_result().is_err());
    accept(&mut primary, take_over(4, 3));
    accept(&mut primary, take_over(5, 1));

    accept(&mut primary, PersonCommand::Offboard(alice()));
    follow_all(&primary, &mut secondary);

    for state in [&primary, &secondary] {
        assert!(has_token(state, 4) && has_token(state, 5));
        assert_eq!([creator_name(state, 4), creator_name(state, 5)], [Some("bob"), None]);
        assert_eq!(leaves_to_revoke(state, START).count(), 0);
    }
}

#[test]
fn repeating_a_token_does_not_claim_it_and_a_reused_accessor_id_has_no_creator() {
    let (mut primary, _) = federation();
    accept(&mut primary, sign_in(2, person("1", "alice")));

    accept(&mut primary, derive(2, management_token()));
    assert_eq!(creator_name(&primary, 1), None);

    accept(&mut primary, derive(2, Token { policies: vec![PolicyId::GLOBAL_MANAGEMENT], ..token(3) }));
    issue(&mut primary, 3);
    accept(&mut primary, Command::DeleteToken { accessor: accessor(3) });
    accept(&mut primary, Command::PutToken { expected: Revision(0), token: token(3) });

    accept(&mut primary, PersonCommand::Offboard(alice()));
    assert!(has_token(&primary, 3));
}

#[test]
fn a_secondary_learns_a_new_name_although_the_sign_in_has_ended() {
    let (mut primary, mut secondary) = federation();
    accept(&mut primary, sign_in(2, person("1", "Straße@example.com")));
    accept(&mut primary, derive(2, token(3)));
    follow_all(&primary, &mut secondary);

    for number in 100..200 {
        accept(&mut primary, sign_in(number, person("1", &format!("name-{number}"))));
        accept(&mut primary, Command::DeleteToken { accessor: accessor(number) });
    }
    follow_all(&primary, &mut secondary);

    let known = secondary.access().people().find(alice()).unwrap();
    assert!(known.has_name("STRASSE@Example.com") && known.has_name("Name-199") && known.has_name("1"));
    assert_eq!(known.other_names.len(), OTHER_NAMES_MAX);
}
