//! Intentions in the state: writes of single rows and of whole destinations, and the watchers that they notify.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, Entry, Outcome, Proposal, Rejection, State, WatchKey,
    access::intention::{
        Action, DefaultPolicy, Effect, Intention, Source,
        bounds::{DESCRIPTION_BYTES_MAX, DESTINATION_BYTES_MAX, PERMISSIONS_MAX, SERVICE_INTENTIONS_BYTES_MAX},
        decide,
        permission::{JwtProvider, JwtRequirement},
    },
    id::{FeatureLevel, NodeId, Revision},
    state::StateRecord,
};
use uuid::Uuid;

use crate::{transcript::Transcript, world::*};

fn allow(source: &str, destination: &str) -> Intention {
    intention(source, destination, Action::Allow)
}

fn deny(source: &str, destination: &str) -> Intention {
    intention(source, destination, Action::Deny)
}

fn described(text: &str, intention: Intention) -> Intention {
    Intention { description: text.into(), ..intention }
}

fn delete(source: &str, destination: &str) -> Command {
    Command::DeleteIntention { destination: party(destination), source: party(source) }
}

fn put_all(expected: Option<u64>, destination: &str, intentions: &[Intention]) -> Command {
    let expected = expected.map(Revision);
    let destination = party(destination);
    Command::PutServiceIntentions { expected, destination, intentions: intentions.to_vec() }
}

fn delete_all(expected: Option<u64>, destination: &str) -> Command {
    Command::DeleteServiceIntentions { expected: expected.map(Revision), destination: party(destination) }
}

fn legacy(number: u128, intention: Intention) -> Intention {
    Intention { legacy_id: Some(Uuid::from_u128(number)), ..intention }
}

fn rows(state: &State, destination: &str) -> Vec<String> {
    state.access().intentions().for_destination(&party(destination)).map(|row| row.to_string()).collect()
}

/// Applies the commands in a single log entry.
fn propose_batch(state: &mut State, commands: impl IntoIterator<Item = Command>) -> Vec<Outcome> {
    let proposals = commands.into_iter().map(|command| Proposal { proposer: NodeId(1), command });
    let entry = Entry { stamp: START, proposals: proposals.collect() };
    state.apply(state.index() + 1, &entry).outcomes
}

/// Applies a command, and returns the watch keys that it touched.
fn touched_keys(state: &mut State, command: Command) -> BTreeSet<WatchKey> {
    let entry = Entry { stamp: START, proposals: vec![Proposal { proposer: NodeId(1), command }] };
    let applied = state.apply(state.index() + 1, &entry);
    assert_eq!(applied.outcomes, [Outcome::Done]);
    applied.touched
}

#[test]
fn row_and_destination_writes_match_the_golden_transcript() {
    let mut transcript = Transcript::new(State::default());
    transcript.step("begin", Command::Bootstrap(Box::new(bootstrap())));

    transcript.title("row by row");
    transcript.step("web => db, which should exist", put_intention(1, allow("web", "db")));
    transcript.step("web => db", put_intention(0, allow("web", "db")));
    transcript.step("the same", put_intention(0, allow("web", "db")));
    transcript.step("it denies, as it was never seen", put_intention(0, deny("web", "db")));
    transcript.step("it denies", put_intention(3, deny("web", "db")));
    transcript.step("api => db, which knows nothing of web", put_intention(0, allow("api", "db")));
    transcript.step("* => *", put_intention(0, deny("*", "*")));
    let empty = Intention { effect: Effect::Permissions(Vec::new()), ..allow("x", "db") };
    transcript.step("neither an action nor permissions", put_intention(0, empty));
    let effect = Effect::Permissions(vec![permission(Action::Allow, "/")]);
    transcript.step("permissions for every destination", put_intention(0, Intention { effect, ..allow("x", "*") }));
    let long = described(&"x".repeat(DESCRIPTION_BYTES_MAX + 1), allow("x", "db"));
    transcript.step("a description of 513 bytes", put_intention(0, long));
    transcript.step("with an ID", put_intention(0, legacy(7, allow("x", "cache"))));
    transcript.step("another with that ID", put_intention(0, legacy(7, allow("y", "cache"))));
    transcript.step("x => cache goes", delete("x", "cache"));
    transcript.step("it is gone", delete("x", "cache"));

    transcript.title("a whole destination");
    transcript.step("nothing", put_all(None, "db", &[]));
    transcript.step("one of another destination", put_all(None, "db", &[allow("web", "cache")]));
    transcript.step("one twice", put_all(None, "db", &[allow("web", "db"), deny("web", "db")]));
    transcript.step("as it was before api came", put_all(Some(5), "db", &[allow("web", "db")]));
    transcript.step(
        "web allowed, api as it is, * denied",
        put_all(Some(7), "db", &[allow("web", "db"), allow("api", "db"), deny("*", "db")]),
    );
    transcript.step(
        "the same, whatever was there",
        put_all(None, "db", &[deny("*", "db"), allow("api", "db"), allow("web", "db")]),
    );
    assert_eq!(
        rows(&transcript.state, "db"),
        [
            "default/api => default/db (Precedence: 9, Action: ALLOW)",
            "default/web => default/db (Precedence: 9, Action: ALLOW)",
            "default/* => default/db (Precedence: 8, Action: DENY)",
        ]
    );

    transcript.step("only web", put_all(None, "db", &[allow("web", "db")]));
    transcript.step("deleted as it was before", delete_all(Some(20), "db"));
    transcript.step("deleted", delete_all(Some(22), "db"));
    transcript.step("deleted again", delete_all(None, "db"));
    transcript.step("made anew where there is none", put_all(Some(0), "db", &[allow("web", "db")]));

    transcript.check("intentions");
}

#[test]
fn timestamps_and_revisions_are_tracked_per_row() {
    let mut state = issuing();
    let find = |state: &State| state.access().intentions().exact(&party("db"), &party("web")).unwrap().clone();
    propose(&mut state, START, put_intention(0, allow("web", "db"))).into_result().unwrap();
    let first = find(&state);

    propose(&mut state, START.plus(HOUR), put_intention(0, allow("api", "db"))).into_result().unwrap();
    assert_eq!(find(&state), first, "another source changes nothing");

    propose(&mut state, START.plus(HOUR), put_intention(first.modified.0, deny("web", "db"))).into_result().unwrap();
    let second = find(&state);
    assert_eq!((second.created, second.created_at), (first.created, START));
    assert_eq!((second.modified, second.updated_at), (Revision(state.index()), START.plus(HOUR)));

    propose(&mut state, START.plus(DAY), put_all(None, "db", &[deny("web", "db")])).into_result().unwrap();
    assert_eq!(find(&state), second, "replacing a destination preserves its unchanged rows");

    let decision = |state: &State, source: &str| {
        let rows: Vec<_> =
            state.access().intentions().matching(&Source::from(&name(source)), &name("db")).cloned().collect();
        let default = DefaultPolicy::Acl(Action::Deny);
        decide(rows.iter().map(|row| &**row), &Source::from(&name(source)), &name("db"), None, default).reason()
    };
    assert_eq!(
        decision(&state, "web"),
        "Matched L4 intention: default/web => default/db (Precedence: 9, Action: DENY)"
    );
    assert_eq!(decision(&state, "api"), "Default behavior configured by ACLs");
}

#[test]
fn single_row_write_inherits_the_jwt_requirement_of_its_destination() {
    let mut state = issuing();
    let provider = JwtProvider { name: "okta".into(), claims: Vec::new() };
    let jwt = Some(JwtRequirement { providers: vec![provider] });
    let entry = Intention { jwt: jwt.clone(), ..allow("web", "db") };
    propose(&mut state, START, put_all(None, "db", &[entry])).into_result().unwrap();

    let expected = state.index();
    for (expected, row) in [(0, allow("api", "db")), (expected, deny("web", "db"))] {
        propose(&mut state, START, put_intention(expected, row)).into_result().unwrap();
    }
    assert!(state.access().intentions().for_destination(&party("db")).all(|row| row.jwt == jwt));

    let allowed = allow("web", "db");
    let revision = state.index();
    propose(&mut state, START, put_all(Some(revision), "db", &[allowed])).into_result().unwrap();
    assert!(state.access().intentions().for_destination(&party("db")).all(|row| row.jwt.is_none()));
}

#[test]
fn writers_of_different_sources_never_collide() {
    let mut state = issuing();
    let commands = (0..500).map(|number| put_intention(0, allow(&format!("service-{number}"), "db")));
    assert!(propose_batch(&mut state, commands).iter().all(|outcome| *outcome == Outcome::Done));

    let revision = state.index();
    let again = (0..500).map(|number| put_intention(revision, deny(&format!("service-{number}"), "db")));
    assert!(propose_batch(&mut state, again).iter().all(|outcome| *outcome == Outcome::Done));
    assert_eq!(state.access().intentions().count(), 500);
}

#[test]
fn write_notifies_only_watchers_of_its_destination() {
    let mut state = issuing();
    for destination in ["db", "cache"] {
        propose(&mut state, START, put_intention(0, allow("web", destination))).into_result().unwrap();
    }

    let [db, cache] = ["db", "cache"].map(|destination| WatchKey::intentions_matching(&name(destination)));
    let revisions = |state: &State| ["db", "cache", "none"].map(|service| match_revision(state, service));
    let before = revisions(&state);

    let touched = touched_keys(&mut state, put_intention(0, allow("api", "db")));
    assert!(db.iter().any(|key| touched.contains(key)) && !cache.iter().any(|key| touched.contains(key)));
    assert_eq!(revisions(&state), [Revision(state.index()), before[1], before[2]]);

    let touched = touched_keys(&mut state, put_intention(0, deny("*", "*")));
    assert!(
        [db, cache].iter().all(|keys| keys.iter().any(|key| touched.contains(key))),
        "a wildcard notifies all watchers"
    );
    assert_eq!(revisions(&state), [Revision(state.index()); 3]);

    for command in [delete("web", "db"), delete("api", "db")] {
        let before = revisions(&state);
        let touched = touched_keys(&mut state, command);
        assert!(db.iter().any(|key| touched.contains(key)) && !cache.iter().any(|key| touched.contains(key)));
        assert_eq!(revisions(&state)[..2], [Revision(state.index()), before[1]], "deleting the last row notifies too");
    }
    assert_eq!(state.destination_revision(&party("db")), Revision(0));

    let unchanged = propose(&mut state, START, put_intention(0, allow("web", "cache")));
    assert_eq!(unchanged, Outcome::Done);
    assert!(match_revision(&state, "cache") < Revision(state.index()));
}

/// Only the bounded change history remembers a deleted destination.
#[test]
fn deleted_destinations_leave_no_records() {
    let mut state = issuing();
    let record_count =
        |state: &State| state.to_records().filter(|record| !matches!(record, StateRecord::Changed(..))).count();
    propose(&mut state, START, put_intention(0, allow("web", "first"))).into_result().unwrap();
    propose(&mut state, START, delete("web", "first")).into_result().unwrap();
    let before = record_count(&state);

    for number in 0..100 {
        let destination = format!("service-{number}");
        let outcomes =
            propose_batch(&mut state, [put_intention(0, allow("web", &destination)), delete("web", &destination)]);
        assert_eq!(outcomes, [Outcome::Done, Outcome::Done]);
        assert_eq!(match_revision(&state, &destination), Revision(state.index()));
    }

    assert_eq!(record_count(&state), before);
}

#[test]
fn row_written_and_deleted_in_one_log_entry_cannot_be_recreated_in_it() {
    let is_conflict = |outcome: &Outcome| matches!(outcome, Outcome::Rejected(Rejection::Conflict { .. }));
    let mut state = issuing();

    let first = put_intention(0, allow("web", "db"));
    let outcomes = propose_batch(&mut state, [first.clone(), delete("web", "db"), put_intention(0, deny("web", "db"))]);
    assert!(outcomes[1] == Outcome::Done && is_conflict(&outcomes[2]), "{outcomes:?}");

    let replace_all = put_all(None, "db", &[deny("web", "db")]);
    let outcomes = propose_batch(&mut state, [first.clone(), delete_all(None, "db"), replace_all.clone()]);
    assert!(is_conflict(&outcomes[2]), "{outcomes:?}");
    assert!(rows(&state, "db").is_empty());

    let outcomes = propose_batch(&mut state, [first, replace_all.clone()]);
    assert!(is_conflict(&outcomes[1]), "a row from the same entry cannot be overwritten: {outcomes:?}");

    let outcomes = propose_batch(&mut state, [delete("web", "db"), replace_all]);
    assert_eq!(outcomes, [Outcome::Done, Outcome::Done], "a row from an earlier entry can be replaced");
}

#[test]
fn oversized_writes_are_rejected_but_10_000_sources_can_be_written_individually() {
    let mut state = issuing();
    let refused = |outcome: Outcome| outcome.into_result().unwrap_err().to_string();

    let effect = Effect::Permissions(vec![permission(Action::Deny, "/"); PERMISSIONS_MAX + 1]);
    let too_many = refused(propose(&mut state, START, put_intention(0, Intention { effect, ..allow("web", "db") })));
    assert!(too_many.contains("too many permissions: found 65, but at most 64 are allowed"), "{too_many}");

    let all: Vec<_> = (0..10_000).map(|number| allow(&format!("service-{number}"), "db")).collect();
    let too_large = refused(propose(&mut state, START, put_all(None, "db", &all)));
    assert!(too_large.contains(&format!("exceed the limit of {SERVICE_INTENTIONS_BYTES_MAX}")), "{too_large}");

    for batch in all.chunks(1000) {
        let outcomes = propose_batch(&mut state, batch.iter().map(|row| put_intention(0, row.clone())));
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done));
    }
    assert_eq!(state.access().intentions().for_destination(&party("db")).count(), 10_000);

    assert_eq!(propose(&mut state, START, put_all(None, "db", &all[..1000])), Outcome::Done);
    assert_eq!(state.access().intentions().count(), 1000);
}

/// An agent receives all intentions of a destination in one message of bounded size.
#[test]
fn destination_has_a_byte_limit_and_deletions_free_capacity() {
    let mut state = State::default();
    assert_eq!(propose(&mut state, START, Command::Bootstrap(Box::new(bootstrap()))), Outcome::Done);

    let row = |number: usize| {
        let meta = (0..60).map(|pair| (format!("key-{pair}"), "v".repeat(500))).collect();
        Intention { meta, ..allow(&format!("web-{number}"), "db") }
    };
    let bytes = row(0).bytes();
    let capacity = DESTINATION_BYTES_MAX / (bytes + "000".len());
    let rows = (100..100 + capacity).map(|number| put_intention(0, row(number)));
    for row in rows {
        assert_eq!(propose_batch(&mut state, [row]), [Outcome::Done]);
    }

    let full = Outcome::Rejected(Rejection::LimitReached {
        what: "bytes in the intentions of one destination".into(),
        limit: DESTINATION_BYTES_MAX as u64,
    });
    assert_eq!(
        propose_batch(&mut state, [put_intention(0, row(99_999)), put_intention(0, allow("x", "other"))]),
        [full, Outcome::Done]
    );

    assert_eq!(propose_batch(&mut state, [delete("web-100", "db")]), [Outcome::Done]);
    assert_eq!(propose_batch(&mut state, [put_intention(0, row(999))]), [Outcome::Done]);

    let sum = state.access().intentions().for_destination(&party("db")).map(|row| row.bytes()).sum::<usize>();
    assert_eq!(state.access().intentions().bytes_of_destination(&party("db")), sum);
}

#[test]
fn a_foreign_source_needs_feature_level_3() {
    for source in ["spiffe://partner.test/billing", "spiffe://partner.test/ns/shop/sa/api"] {
        for level in [2, 3] {
            let mut state = issuing();
            raise_to(&mut state, FeatureLevel(level));
            let bundle = Box::new(crate::trust::bundle("partner.test", "{}"));
            let federate = Command::PutFederatedBundle { expected: Revision(0), bundle };
            assert_eq!(propose(&mut state, START, federate), Outcome::Done);

            let outcome = propose(&mut state, START, put_all(None, "web", &[allow(source, "web")]));
            let is_too_low = matches!(outcome, Outcome::Rejected(Rejection::LevelTooLow { .. }));
            assert_eq!((is_too_low, rows(&state, "web").len()), (level == 2, usize::from(level == 3)), "{source}");
        }
    }
}

/// Returns the revision of the last change to any intention that can match a connection to this service.
pub(crate) fn match_revision(state: &State, service: &str) -> Revision {
    WatchKey::intentions_matching(&name(service)).iter().map(|key| state.modified(key)).max().unwrap_or_default()
}
