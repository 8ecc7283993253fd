//! Invariant: servers that have applied the same entries have the same state, whether they replayed the log or
//! installed a snapshot (Raft thesis, section 2.1: state machine replication). All records are compared at a fixed
//! interval of entries, after each snapshot, and at the end of the run.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{State, id::Digest};
use carrack_proto::stored::state_digest;
use rand::RngExt;

use crate::{
    invariants::{
        Invariant, InvariantContext,
        observations::{AppliedEntry, InstalledSnapshot},
    },
    random::Seed,
};

const NAME: &str = "same_index_same_state";
/// The number of recent states that are kept for comparison with snapshots, which are rarely older. This is cheap,
/// because versions of a state share almost all of their memory.
const STATES_KEPT: usize = 4096;

pub(crate) struct SameIndexSameState {
    /// The number of log entries between comparisons of the servers' states.
    interval: u64,
    states: BTreeMap<u64, State>,
    /// The indexes in `states` that were used in a comparison. Their digests are kept when the states are evicted.
    compared: BTreeSet<u64>,
    digests: BTreeMap<u64, Digest>,
}

impl SameIndexSameState {
    /// Creates the invariant, with a comparison interval that is derived from the seed.
    pub(crate) fn new(seed: Seed) -> Self {
        let interval = seed.stream("compared states").random_range(40..=160);
        Self { interval, states: BTreeMap::new(), compared: BTreeSet::new(), digests: BTreeMap::new() }
    }

    fn compare(&mut self, context: &InvariantContext<'_>, host: &str, index: u64, state: &State) {
        if self.states.get(&index).is_some_and(|stored| stored.to_records().eq(state.to_records())) {
            self.compared.insert(index);
        } else {
            self.compare_digest(context, host, index, state);
        }
    }

    fn compare_digest(&mut self, context: &InvariantContext<'_>, host: &str, index: u64, state: &State) {
        let Ok(found) = state_digest(state) else {
            return context.shared.violate(NAME, format!("the state of {host} at {index} cannot be encoded"));
        };

        let stored = || self.states.get(&index).and_then(|state| state_digest(state).ok());
        let expected = self.digests.get(&index).copied().or_else(stored).unwrap_or(found);
        self.digests.insert(index, expected);

        if expected != found {
            let text =
                format!("{host} has state digest {found} at index {index}, expected {expected} as on another server");
            context.shared.violate(NAME, text);
        }
    }
}

impl Invariant for SameIndexSameState {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        self.states.insert(applied.index, applied.after.clone());
        if self.states.len() > STATES_KEPT
            && let Some((index, state)) = self.states.pop_first()
            && self.compared.remove(&index)
        {
            self.compare_digest(context, "the first server to apply it", index, &state);
        }
    }

    fn on_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        if applied.index.is_multiple_of(self.interval) {
            self.compare(context, &applied.host, applied.index, &applied.after);
        }
    }

    fn on_snapshot_install(&mut self, context: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        // A snapshot may end at a log entry without commands. The snapshot's state then has the index of the last entry
        // that had commands.
        let index = installed.state.index();
        if index > 0 {
            self.compare(context, &installed.host, index, &installed.state);
        }
    }

    fn on_run_end(&mut self, context: &InvariantContext<'_>) {
        // Compare digests, so that each run also checks that its final states can be encoded.
        for (host, view) in context.views {
            self.compare_digest(context, host, view.state.index(), &view.state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, stamped};

    fn compare(one: &State, other: &State) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut invariant = SameIndexSameState::new(Seed(1));
        for (host, state) in [("a", one), ("b", other)] {
            let installed = InstalledSnapshot { host: host.into(), index: 9, state: state.clone(), is_start: true };
            invariant.on_snapshot_install(&fixture.context(), &installed);
        }
        fixture
    }

    #[test]
    fn detects_different_states_at_one_index() {
        compare(&stamped(7, 5), &stamped(7, 5)).assert_holds();
        compare(&stamped(7, 5), &stamped(8, 6)).assert_holds();
        compare(&stamped(7, 5), &stamped(7, 6)).assert_violated(NAME);
    }

    /// One server applies entry 7 and `later` more entries. Then a second server reaches the state `other` at entry 7.
    fn compare_late(later: usize, other: State) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let mut invariant = SameIndexSameState::new(Seed(1));
        invariant.interval = 7;

        let first = AppliedEntry { after: stamped(7, 5), ..applied("a", 7, &[], &[]) };
        invariant.on_first_apply(&fixture.context(), &first);
        invariant.on_apply(&fixture.context(), &first);
        for index in (8..).take(later) {
            invariant.on_first_apply(&fixture.context(), &applied("a", index, &[], &[]));
        }

        invariant.on_apply(&fixture.context(), &AppliedEntry { after: other, ..applied("b", 7, &[], &[]) });
        fixture
    }

    #[test]
    fn a_late_server_is_compared_whether_the_state_is_still_kept_or_not() {
        for later in [0, STATES_KEPT] {
            compare_late(later, stamped(7, 5)).assert_holds();
            compare_late(later, stamped(7, 6)).assert_violated(NAME);
        }
    }
}
