//! Invariant: a rejected command does not change the state. An entry whose proposals were all rejected must produce the
//! same state as that entry without proposals, which still advances time and removes expired records.

use carrack_authority::{Entry, Outcome, State};

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

const NAME: &str = "rejected_changes_nothing";
/// The sampling interval for log entries whose commands were all rejected. Only one in this many is checked, so that a
/// burst of them does not slow down the run.
const SAMPLE_INTERVAL: u64 = 3;

#[derive(Default)]
pub(crate) struct RejectedChangesNothing {
    rejected: u64,
}

impl Invariant for RejectedChangesNothing {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let is_rejected = applied.outcomes.iter().all(|outcome| matches!(outcome, Outcome::Rejected(_)));
        if applied.outcomes.is_empty() || !is_rejected {
            return;
        }

        self.rejected += 1;
        if self.rejected % SAMPLE_INTERVAL == 1 && !is_unchanged(applied) {
            let text = format!(
                "entry {} changed the state although all its commands were rejected: {:?}",
                applied.index, applied.outcomes
            );
            context.shared.violate(NAME, text);
        }
    }
}

fn is_unchanged(applied: &AppliedEntry) -> bool {
    let mut expected: State = applied.before.clone();
    expected.apply(applied.index, &Entry { stamp: applied.commands.stamp, proposals: Vec::new() });
    expected.to_records().eq(applied.after.to_records())
}

#[cfg(test)]
mod tests {
    use carrack_authority::{Command, Rejection};

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, stamped};

    fn apply_rejected(after: State) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut invariant = RejectedChangesNothing::default();
        let rejected = Outcome::Rejected(Rejection::NotBootstrapped);
        let mut entry = applied("a", 7, &[Command::SetHalt { halted: true }], &[rejected]);
        entry.after = after;

        invariant.on_first_apply(&fixture.context(), &entry);
        fixture
    }

    #[test]
    fn a_rejected_entry_may_only_advance_time() {
        apply_rejected(stamped(7, 7000)).assert_holds();
        apply_rejected(stamped(7, 7001)).assert_violated(NAME);
    }
}
