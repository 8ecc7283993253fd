//! One-time tokens that nobody has used: they are listed, and deleted to make room.

use std::collections::BTreeMap;

use carrack_authority::{
    Command, Outcome, agent::AgentToken, federation::FederationToken, id::Revision, member::JOIN_TOKENS_MAX,
    state::JoinerKind,
};

use crate::{rotations::refused, world::*};

#[test]
fn an_unused_token_is_deleted_and_makes_room_and_a_used_one_stays() {
    let mut state = issuing();
    let end = START.plus(DAY);
    let create = |number: usize| Command::CreateJoinToken(join_token(&format!("s{number}"), end));
    for number in 0..JOIN_TOKENS_MAX {
        assert_eq!(propose(&mut state, START, create(number)), Outcome::Done);
    }
    assert!(refused(&mut state, create(99)).contains("unused join tokens"));
    let agent = AgentToken {
        secret: digest("agent token"),
        node: name("web-1"),
        expires_at: end,
        consumed: None,
        created: Revision(0),
    };
    assert_eq!(propose(&mut state, START, Command::CreateAgentToken(agent)), Outcome::Done);
    let unused: Vec<_> = state.unused_tokens().collect();
    assert_eq!(unused.len(), JOIN_TOKENS_MAX + 1);
    let last = unused.last().unwrap();
    assert_eq!((last.joiner, last.name.as_str(), last.expires_at), (JoinerKind::Agent, "web-1", end));
    let delete = |secret| Command::DeleteUnusedToken { secret };
    assert!(refused(&mut state, delete(unused[0].secret)).contains("feature level"));
    raise(&mut state);
    for _ in 0..2 {
        assert_eq!(propose(&mut state, START, delete(unused[0].secret)), Outcome::Done, "also when it is gone");
    }
    assert_eq!(state.unused_tokens().count(), JOIN_TOKENS_MAX);
    assert_eq!(propose(&mut state, START, create(99)), Outcome::Done);
    let public_key = digest("key web-1");
    let join = Command::AdmitAgent { secret: last.secret, node: name("web-1"), public_key };
    assert_eq!(propose(&mut state, START, join.clone()), Outcome::Done);
    assert!(refused(&mut state, delete(last.secret)).contains("has already been used"));
    assert_eq!(propose(&mut state, START, join), Outcome::Done, "its answer may have been lost");
}

#[test]
fn a_token_that_was_made_by_wrong_clocks_gains_no_life_when_the_time_is_set_back() {
    let mut state = issuing();
    raise(&mut state);
    let before = Command::CreateJoinToken(join_token("before", START.plus(DAY)));
    assert_eq!(propose(&mut state, START, before), Outcome::Done);
    let (ahead, clocks) = (DAY * 800, START.plus(HOUR));
    let wrong = clocks.plus(ahead);
    let (expires_at, created) = (wrong.plus(HOUR), Revision(0));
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
        assert_eq!(propose(&mut state, wrong, command), Outcome::Done);
    }
    let ends: BTreeMap<_, _> = state.unused_tokens().map(|token| (token.name.to_string(), token.expires_at)).collect();
    let in_an_hour = ["b", "dc2", "web-1"].map(|name| (name.to_owned(), clocks.plus(HOUR)));
    assert_eq!(ends, in_an_hour.into_iter().chain([("before".to_owned(), START.plus(DAY))]).collect());
}

#[test]
fn a_token_from_before_a_jump_that_it_has_outlived_ends_early_by_the_gap() {
    let mut state = issuing();
    raise(&mut state);
    assert_eq!(propose(&mut state, START, Command::CreateJoinToken(join_token("b", START.plus(DAY)))), Outcome::Done);
    let ahead = HOUR * 2;
    for command in [Command::RecordClocks { ahead }, Command::SetTimeBack { clocks: START }] {
        assert_eq!(propose(&mut state, START.plus(ahead), command), Outcome::Done);
    }
    assert_eq!(state.unused_tokens().map(|token| token.expires_at).collect::<Vec<_>>(), [START.plus(HOUR * 22)]);
}
