//! Invariant: while cluster time is more than a day ahead of the true time, no leaf record or token is deleted as
//! expired. They only appear expired because the clocks were wrong, and are still in use. A datacenter is exempt until
//! its feature level supports clock checks, because it behaves like older releases until then.

use std::time::Duration;

use carrack_authority::{Command, State, levels::CLOCKS};

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

/// The invariant's name.
const NAME: &str = "no_premature_expiry";
/// What clocks may be wrong by without more than a warning; and what lies between two clocks that agree.
const WRONG_MIN: Duration = Duration::from_secs(86_400 + 60);

pub(crate) struct NoPrematureExpiry;

impl Invariant for NoPrematureExpiry {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        let ahead = applied.after.now().since(scene.shared.clock.now());
        // With an auth method go its logins, and with a namespace its tokens.
        let deletes = |command: &Command| {
            matches!(
                command,
                Command::DeleteToken { .. }
                    | Command::DeleteAuthMethod { .. }
                    | Command::PutRole { .. }
                    | Command::ReplicateFromPrimary(_)
            )
        };
        if !applied.before.supports(CLOCKS)
            || ahead < WRONG_MIN
            || applied.commands.proposals.iter().any(|proposal| deletes(&proposal.command))
        {
            return;
        }
        let (before, after) = (kept(&applied.before), kept(&applied.after));
        if after.0 < before.0 || after.1 < before.1 {
            let index = applied.index;
            let text = format!("entry {index}, {ahead:?} ahead, leaves {after:?} leaves and tokens of {before:?}");
            scene.shared.violate(NAME, text);
        }
    }
}

/// How many leaves have not ended, and how many tokens there are.
fn kept(state: &State) -> (usize, usize) {
    (state.issuances().unexpired(), state.acl().tokens().count())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use carrack_authority::{Entry, Outcome, id::KeyId, root::RootPhase, state::StateRecord, time::Timestamp};

    use super::*;
    use crate::{
        invariants::testing::{
            InvariantFixture, applied,
            roots::{root, state},
            token_for,
        },
        world::clock::BEGIN,
    };

    fn decide(ahead: Duration, is_deleted: bool) -> InvariantFixture {
        let trial = InvariantFixture::new();
        let mut entry = applied("a", 7, &[Command::SetHalt { halted: true }], &[Outcome::Done]);
        let now = BEGIN.plus(ahead).0;
        let token = StateRecord::Token(Arc::new(token_for("web")));
        let retired = root(KeyId([1; 20]), RootPhase::Retired, 1, 1);
        let active = root(KeyId([2; 20]), RootPhase::Active, 2, 2);
        let at = |others| {
            let mut state = state([retired.clone(), active.clone()], others);
            state.apply(7, &Entry { stamp: Timestamp(now), proposals: Vec::new() });
            state
        };
        (entry.before, entry.after) = (at(vec![token.clone()]), at(if is_deleted { Vec::new() } else { vec![token] }));
        NoPrematureExpiry.decided(&trial.scene(), &entry);
        trial
    }

    #[test]
    fn what_goes_by_a_time_that_is_days_ahead_is_found() {
        decide(WRONG_MIN, true).expect_broken(NAME);
        decide(WRONG_MIN, false).expect_good();
        decide(Duration::ZERO, true).expect_good();
    }
}
