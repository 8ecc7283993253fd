//! One token, login identity or datacenter cannot fill a table that others need.

use std::ops::Range;

use carrack_authority::{
    Command, Outcome, State,
    access::acl::Token,
    capacity::TABLES,
    cluster::agent::{AGENT_TOKENS_MAX, AgentToken},
    id::Revision,
    issuance::{Grant, Issuance},
    plan::revoked_programs::revoked_programs,
    revocation::{
        Revocation,
        crl::{
            CrlCommand,
            subscriber::{Subscriber, SubscriberId},
        },
    },
    roots::party::{PROGRAMS_PER_TOKEN_MAX, PartyId, ProgramToken},
    time::Timestamp,
};

use crate::{
    crls::with_crls,
    federation::admit_dc2,
    logins::method,
    rotations::{done, refused},
    shares::accepted,
    world::*,
};

fn through_snapshot(state: &State) -> State {
    State::from_records(state.to_records()).unwrap()
}

fn nearly_full_tables(state: &State) -> Vec<&'static str> {
    TABLES.iter().filter(|table| table.is_nearly_full((table.count)(state))).map(|table| table.name).collect()
}

/// Returns batches of 500 revocations.
fn batches(numbers: Range<u64>) -> impl Iterator<Item = Vec<Revocation>> {
    let revocation = |number| Revocation::new(serial(number), START.plus(DAY), "");
    numbers.step_by(500).map(move |first| (first..first + 500).map(revocation).collect())
}

#[test]
fn a_secondary_uses_only_its_share_of_the_revocation_reserve() {
    let forwarded = |datacenter: &'static str, numbers| {
        batches(numbers).map(move |batch| Command::RevokeForwardedLeaves(name(datacenter), batch))
    };
    let mut state = issuing();
    raise(&mut state);
    admit_dc2(&mut state);

    assert_eq!(accepted(&mut state, forwarded("dc2", 0..86_000)) * 500, 85_000);
    assert_eq!(nearly_full_tables(&state), ["revocations"]);

    let mut state = through_snapshot(&state);
    assert_eq!(state.revocation().capacity_for(state.federation(), &name("dc2")), 0);
    assert_eq!(state.revocation().capacity_for(state.federation(), &name("dc1")), 5000);
    assert_eq!(accepted(&mut state, forwarded("dc2", 0..500)), 1, "a repeated batch needs no capacity");

    // An unused share does not extend into the operators' last 10,000 entries.
    assert_eq!(accepted(&mut state, batches(100_000..104_000).map(Command::RevokeLeaves)), 8);
    assert_eq!(accepted(&mut state, forwarded("dc1", 110_000..112_000)) * 500, 1000);
    done(&mut state, Command::RevokeLeaf { serial: serial(200_000), until: START.plus(DAY), reason: String::new() });
    assert_eq!(state.revocation().revoked_leaves().count(), 90_001);
}

fn subscriber(service: &str, number: usize) -> SubscriberId {
    SubscriberId::for_service(&name(service), &number.to_string())
}

fn subscribe(id: SubscriberId, token: &Token, expires_at: Timestamp) -> Command {
    Command::Crl(CrlCommand::SubscribeWithToken(
        Subscriber::new(id, Revision(0), expires_at),
        ProgramToken::from(token),
    ))
}

#[test]
fn one_token_or_service_cannot_take_the_crl_subscribers_of_a_namespace() {
    let expiry = START.plus(DAY);
    let mut state = with_crls(START);

    let flood = (0..=PROGRAMS_PER_TOKEN_MAX).map(|number| subscribe(subscriber("api", number), &token(2), expiry));
    assert_eq!(accepted(&mut state, flood), PROGRAMS_PER_TOKEN_MAX);

    let mut state = through_snapshot(&state);
    assert!(refused(&mut state, subscribe(subscriber("web", 0), &token(2), expiry)).contains("of one token"));
    assert!(refused(&mut state, subscribe(subscriber("api", 99_999), &token(3), expiry)).contains("of one service"));
    done(&mut state, subscribe(subscriber("web", 0), &token(3), expiry));

    // A recorded subscriber renews even with a token that has used its share.
    done(&mut state, subscribe(subscriber("web", 0), &token(2), expiry.plus(HOUR)));
}

/// Creates a token that expires after an hour, and issues one certificate with it.
fn issue_with_token(state: &mut State, number: u64) -> Token {
    let policies = management_token().policies;
    let token = Token { policies, expires_at: Some(START.plus(HOUR)), ..token(number.into()) };
    done(state, Command::PutToken { expected: Revision(0), token: token.clone() });

    let leaf = Issuance { grant: Grant::Token(token.accessor).into(), ..issuance(number, "api", START) };
    assert!(matches!(propose(state, START, Command::RecordIssuance(leaf)), Outcome::Recorded { .. }));
    token
}

#[test]
fn a_subscriber_stays_until_it_has_neither_a_token_nor_a_valid_certificate() {
    let mut state = with_crls(START);
    let token = issue_with_token(&mut state, 2);
    done(&mut state, subscribe(subscriber("api", 0), &token, START.plus(DAY)));
    assert_eq!(revoked_programs(&state, START.plus(HOUR * 2)), [].into(), "only the token has expired");

    let revocation = Command::RevokeLeaf { serial: serial(2), until: START.plus(DAY), reason: String::new() };
    let deletion = Command::DeleteToken { accessor: token.accessor };

    for [first, second] in [[&revocation, &deletion], [&deletion, &revocation]] {
        let mut state = through_snapshot(&state);
        done(&mut state, first.clone());
        assert_eq!(revoked_programs(&state, START), [].into());

        done(&mut state, second.clone());
        assert_eq!(revoked_programs(&state, START), [PartyId::Program(subscriber("api", 0))].into());
    }
}

#[test]
fn a_subscriber_stays_when_a_login_without_certificates_is_gone() {
    let mut state = with_crls(START);
    let first_login = issue_with_token(&mut state, 2);
    let later_login = Token { expires_at: Some(START.plus(HOUR)), ..token(3) };

    done(&mut state, subscribe(subscriber("api", 0), &first_login, START.plus(DAY)));
    let acknowledgement = Subscriber::new(subscriber("api", 0), state.revisions().crl_revision(), START.plus(DAY));
    done(&mut state, Command::Crl(CrlCommand::SubscribeWithToken(acknowledgement, ProgramToken::from(&later_login))));
    assert_eq!(revoked_programs(&state, START), [].into());

    done(&mut state, subscribe(subscriber("api", 1), &later_login, START.plus(DAY)));
    assert_eq!(revoked_programs(&state, START.plus(HOUR * 2)), [].into());
}

#[test]
fn one_identity_cannot_take_all_logins_of_an_auth_method() {
    let login = |subject: &str, number| {
        let expires_at = Some(START.plus(HOUR));
        let token = Token { auth_method: Some(name("platform")), is_local: true, expires_at, ..token(number) };
        Command::PutLoginToken { token, subject: subject.into() }
    };
    let mut state = issuing();
    raise(&mut state);
    done(&mut state, Command::PutAuthMethod { expected: Revision(0), method: Box::new(method(None)) });

    assert_eq!(accepted(&mut state, (1000..46_100).map(|number| login("crash-loop", number))), 45_000);
    assert_eq!(nearly_full_tables(&state), ["logins"]);
    assert_eq!(accepted(&mut state, (50_000..50_600).map(|number| login("web", number))), 500);

    done(&mut state, Command::DeleteToken { accessor: accessor(50_000) });
    done(&mut state, login("web", 60_000));
}

#[test]
fn one_node_cannot_take_all_agent_tokens_through_logins() {
    let mut state = issuing();
    let mut created = 0;

    while state.cluster().check_agent_login(&name("crash-loop")).is_ok() {
        let token = AgentToken {
            secret: digest(&created.to_string()),
            node: name("crash-loop"),
            expires_at: START.plus(HOUR),
            consumed: None,
            created: Revision(0),
        };
        done(&mut state, Command::CreateAgentToken(token));
        created += 1;
    }

    assert_eq!(created, AGENT_TOKENS_MAX / 2);
    assert_eq!(state.cluster().check_agent_login(&name("other")), Ok(()));
}
