//! Invariant: while cluster time is more than a day ahead of the true time, no leaf record or token is deleted as
//! expired. They only appear expired because the clocks were wrong, and are still in use.

use std::time::Duration;

use carrack_authority::{Command, Entry, State};

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

const NAME: &str = "no_premature_expiry";
/// The minimum lead of cluster time over the true time at which records must not expire. It is one day, up to which
/// carrack only warns, plus a margin for the skew between the servers' clocks.
const AHEAD_MIN: Duration = Duration::from_secs(86_400 + 60);

pub(crate) struct NoPrematureExpiry;

impl Invariant for NoPrematureExpiry {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let ahead = applied.after.now().since(context.shared.clock.now());
        if ahead < AHEAD_MIN {
            return;
        }

        let before = count_records(&applied.before);
        let mut after = count_records(&applied.after);
        // A server deletes the expired records before it applies an entry's commands. The same entry without its
        // commands therefore shows which tokens expired, and not those that a command deleted.
        if applied.commands.proposals.iter().any(|proposal| may_delete_tokens(&proposal.command)) {
            let mut expired_only = applied.before.clone();
            expired_only.apply(applied.index, &Entry { stamp: applied.commands.stamp, proposals: Vec::new() });
            after.tokens = count_records(&expired_only).tokens;
        }

        if after.leaves < before.leaves || after.tokens < before.tokens {
            let index = applied.index;
            let text = format!(
                "entry {index} reduced the records from {before:?} to {after:?}; expected no expiry while cluster \
                 time is {ahead:?} ahead"
            );
            context.shared.violate(NAME, text);
        }
    }
}

/// Deleting an auth method deletes its login tokens, and deleting a namespace (`PutRole`) deletes its tokens. An
/// offboarding deletes the tokens of a person.
fn may_delete_tokens(command: &Command) -> bool {
    matches!(
        command,
        Command::DeleteToken { .. }
            | Command::DeleteAuthMethod { .. }
            | Command::PutRole { .. }
            | Command::Person(_)
            | Command::ReplicateFromPrimary(_)
    )
}

#[derive(Debug)]
struct RecordCounts {
    leaves: usize,
    tokens: usize,
}

fn count_records(state: &State) -> RecordCounts {
    RecordCounts { leaves: state.issuance().log().unexpired(), tokens: state.access().acl().tokens().count() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use carrack_authority::{
        Outcome, Proposal,
        access::acl::{AccessorId, Token},
        id::{Digest, KeyId, NodeId},
        roots::root::RootPhase,
        state::StateRecord,
        time::Timestamp,
    };

    use super::*;
    use crate::{
        invariants::testing::{
            InvariantFixture, applied,
            roots::{root, state},
            token_for,
        },
        world::clock::BEGIN,
    };

    fn apply(ahead: Duration, is_deleted: bool) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut entry = applied("a", 7, &[Command::SetHalt { halted: true }], &[Outcome::Done]);
        let now = BEGIN.plus(ahead).0;
        let token = StateRecord::Token(Arc::new(token_for("web")));
        let retired = root(KeyId([1; 20]), RootPhase::Retired, 1, 1);
        let active = root(KeyId([2; 20]), RootPhase::Active, 2, 2);

        let state_with = |others| {
            let mut state = state([retired.clone(), active.clone()], others);
            state.apply(7, &Entry { stamp: Timestamp(now), proposals: Vec::new() });
            state
        };
        (entry.before, entry.after) =
            (state_with(vec![token.clone()]), state_with(if is_deleted { Vec::new() } else { vec![token] }));

        NoPrematureExpiry.on_first_apply(&fixture.context(), &entry);
        fixture
    }

    #[test]
    fn detects_expiry_while_cluster_time_is_over_a_day_ahead() {
        apply(AHEAD_MIN, true).assert_violated(NAME);
        apply(AHEAD_MIN, false).assert_holds();
        apply(Duration::ZERO, true).assert_holds();
    }

    /// Applies an entry that deletes one token on purpose. Another token expires `margin` after the previous entry.
    fn apply_deletion(margin: Duration) -> InvariantFixture {
        const MINUTE: Duration = Duration::from_secs(60);
        let jumped_to = BEGIN.plus(AHEAD_MIN);
        let previous_stamp = jumped_to.plus(120 * MINUTE);

        let deleted = token_for("web");
        let command = Command::DeleteToken { accessor: deleted.accessor };
        let expiring = Token {
            accessor: AccessorId(uuid::Uuid::from_u128(2000)),
            secret: Digest([2; 32]),
            expires_at: Some(previous_stamp.plus(margin)),
            ..token_for("api")
        };
        let roots = [root(KeyId([1; 20]), RootPhase::Retired, 1, 1), root(KeyId([2; 20]), RootPhase::Active, 2, 2)];
        let tokens = [deleted, expiring].map(|token| StateRecord::Token(Arc::new(token)));

        // No server records the skew, so the state machine believes the wrong time once the jump is old enough.
        let mut entry = applied("a", 200, &[], &[]);
        entry.before = state(roots, tokens.into());
        for minute in 0..=120 {
            let stamp = jumped_to.plus(minute * MINUTE);
            entry.before.apply(u64::from(minute) + 6, &Entry { stamp, proposals: Vec::new() });
        }

        let proposals = vec![Proposal { proposer: NodeId(1), command }];
        entry.commands = Arc::new(Entry { stamp: previous_stamp.plus(MINUTE), proposals });
        entry.after = entry.before.clone();
        assert_eq!(entry.after.apply(entry.index, &entry.commands).outcomes, [Outcome::Done]);

        let fixture = InvariantFixture::new();
        NoPrematureExpiry.on_first_apply(&fixture.context(), &entry);
        fixture
    }

    #[test]
    fn detects_expiry_in_an_entry_that_also_deletes_a_token() {
        apply_deletion(Duration::from_secs(1)).assert_violated(NAME);
        apply_deletion(Duration::from_secs(3600)).assert_holds();
    }
}
