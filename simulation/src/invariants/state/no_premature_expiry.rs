//! Invariant: while cluster time is more than a day ahead of the true time, no leaf record or token is deleted as
//! expired. They only appear expired because the clocks were wrong, and are still in use. A datacenter is exempt until
//! its feature level supports clock checks, because it behaves like older releases until then.

use std::time::Duration;

use carrack_authority::{Command, State, levels::CLOCKS};

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

const NAME: &str = "no_premature_expiry";
/// The minimum lead of cluster time over the true time at which records must not expire. It is one day, up to which
/// carrack only warns, plus a margin for the skew between the servers' clocks.
const AHEAD_MIN: Duration = Duration::from_secs(86_400 + 60);

pub(crate) struct NoPrematureExpiry;

impl Invariant for NoPrematureExpiry {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let ahead = applied.after.now().since(context.shared.clock.now());
        // Deleting an auth method deletes its login tokens, and deleting a namespace (`PutRole`) deletes its tokens.
        let deletes = |command: &Command| {
            matches!(
                command,
                Command::DeleteToken { .. }
                    | Command::DeleteAuthMethod { .. }
                    | Command::PutRole { .. }
                    | Command::ReplicateFromPrimary(_)
            )
        };
        if !applied.before.cluster().supports(CLOCKS)
            || ahead < AHEAD_MIN
            || applied.commands.proposals.iter().any(|proposal| deletes(&proposal.command))
        {
            return;
        }

        let before = count_records(&applied.before);
        let after = count_records(&applied.after);
        if after.0 < before.0 || after.1 < before.1 {
            let index = applied.index;
            let text = format!(
                "entry {index} reduced (unexpired leaves, tokens) from {before:?} to {after:?}; expected no expiry \
                 while cluster time is {ahead:?} ahead"
            );
            context.shared.violate(NAME, text);
        }
    }
}

/// Returns the number of unexpired leaves and the number of tokens.
fn count_records(state: &State) -> (usize, usize) {
    (state.issuance().log().unexpired(), state.access().acl().tokens().count())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use carrack_authority::{Entry, Outcome, id::KeyId, roots::root::RootPhase, state::StateRecord, time::Timestamp};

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
}
