//! Listing, deletion and expiry of unused one-time tokens.

use std::collections::BTreeMap;

use carrack_authority::{
    Command, Outcome,
    cluster::{agent::AgentToken, member::JOIN_TOKENS_MAX},
    federation::FederationToken,
    id::Revision,
    state::JoinerKind,
};

use crate::{rotations::refused, world::*};

#[test]
fn deleting_an_unused_token_frees_quota_and_a_used_token_cannot_be_deleted() {
    let mut state = issuing();
    let expiry = START.plus(DAY);
    let create = |number: usize| Command::CreateJoinToken(join_token(&format!("s{number}"), expiry));
    for number in 0..JOIN_TOKENS_MAX {
        assert_eq!(propose(&mut state, START, create(number)), Outcome::Done);
    }
    assert!(refused(&mut state, create(99)).contains("unused join tokens"));

    let agent = AgentToken {
        secret: digest("agent token"),
        node: name("web-1"),
        expires_at: expiry,
        consumed: None,
        created: Revision(0),
    };
    assert_eq!(propose(&mut state, START, Command::CreateAgentToken(agent)), Outcome::Done);

    let unused: Vec<_> = state.unused_tokens().collect();
    assert_eq!(unused.len(), JOIN_TOKENS_MAX + 1);
    let last = unused.last().unwrap();
    assert_eq!((last.joiner, last.name.as_str(), last.expires_at), (JoinerKind::Agent, "web-1", expiry));

    let delete = |secret| Command::DeleteUnusedToken { secret };
    assert!(refused(&mut state, delete(unused[0].secret)).contains("feature level"));

    raise(&mut state);
    for _ in 0..2 {
        assert_eq!(propose(&mut state, START, delete(unused[0].secret)), Outcome::Done, "deletion must be idempotent");
    }
    assert_eq!(state.unused_tokens().count(), JOIN_TOKENS_MAX);
    assert_eq!(propose(&mut state, START, create(99)), Outcome::Done);

    let public_key = digest("key web-1");
    let join = Command::AdmitAgent { secret: last.secret, node: name("web-1"), public_key };
    assert_eq!(propose(&mut state, START, join.clone()), Outcome::Done);
    assert!(refused(&mut state, delete(last.secret)).contains("has already been used"));
    assert_eq!(propose(&mut state, START, join), Outcome::Done, "a retried join must succeed");
}

#[test]
fn token_created_with_clocks_ahead_keeps_its_ttl_when_time_is_set_back() {
    let mut state = issuing();
    raise(&mut state);
    let before = Command::CreateJoinToken(join_token("before", START.plus(DAY)));
    assert_eq!(propose(&mut state, START, before), Outcome::Done);

    let ahead = DAY * 800;
    let clocks = START.plus(HOUR);
    let skewed_time = clocks.plus(ahead);
    let expires_at = skewed_time.plus(HOUR);
    let created = Revision(0);
    let agent = AgentToken { secret: digest("agent"), node: name("web-1"), expires_at, consumed: None, created };
    let federation =
        FederationToken { secret: digest("federation"), datacenter: name("dc2"), expires_at, consumed: None, created };

    for command in [
        Command::CreateJoinToken(join_token("b", expires_at)),
        Command::CreateFederationToken(federation),
        Command::CreateAgentToken(agent),
        Command::RecordClocks { ahead },
        Command::SetTimeBack { clocks },
    ] {
        assert_eq!(propose(&mut state, skewed_time, command), Outcome::Done);
    }

    let expiries: BTreeMap<_, _> =
        state.unused_tokens().map(|token| (token.name.to_string(), token.expires_at)).collect();
    let in_an_hour = ["b", "dc2", "web-1"].map(|name| (name.to_owned(), clocks.plus(HOUR)));
    assert_eq!(expiries, in_an_hour.into_iter().chain([("before".to_owned(), START.plus(DAY))]).collect());
}

#[test]
fn token_created_before_a_clock_jump_expires_earlier_by_the_size_of_the_jump() {
    let mut state = issuing();
    raise(&mut state);
    assert_eq!(propose(&mut state, START, Command::CreateJoinToken(join_token("b", START.plus(DAY)))), Outcome::Done);

    let ahead = HOUR * 2;
    for command in [Command::RecordClocks { ahead }, Command::SetTimeBack { clocks: START }] {
        assert_eq!(propose(&mut state, START.plus(ahead), command), Outcome::Done);
    }

    assert_eq!(state.unused_tokens().map(|token| token.expires_at).collect::<Vec<_>>(), [START.plus(HOUR * 22)]);
}
