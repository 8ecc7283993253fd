//! Invariant: servers that have applied the same entries have the same state, whether they replayed the log or
//! installed a snapshot (Raft thesis, section 2.1: state machine replication). All records are compared at a fixed
//! interval of entries, after each snapshot, and at the end of the run.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{State, id::Digest};
use carrack_proto::stored::state_digest;
use rand::RngExt;

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, InstalledSnapshot},
};
use crate::random::Seed;

/// The invariant's name.
const NAME: &str = "same_index_same_state";
/// The states that are kept to be compared with a snapshot of the same index: a snapshot is rarely older. Versions of a
/// state share almost all of their memory.
const STATES_KEPT: usize = 4096;

pub(crate) struct SameIndexSameState {
    /// Every so many entries.
    every: u64,
    states: BTreeMap<u64, State>,
    /// Those of `states` that a server was compared with: they leave a digest when they go.
    compared: BTreeSet<u64>,
    digests: BTreeMap<u64, Digest>,
}

impl SameIndexSameState {
    /// Compares at the entries that the seed decides.
    pub(crate) fn new(seed: Seed) -> Self {
        let every = seed.stream("compared states").random_range(40..=160);
        Self { every, states: BTreeMap::new(), compared: BTreeSet::new(), digests: BTreeMap::new() }
    }

    fn compare(&mut self, scene: &InvariantContext<'_>, host: &str, index: u64, state: &State) {
        if self.states.get(&index).is_some_and(|kept| kept.to_records().eq(state.to_records())) {
            self.compared.insert(index);
        } else {
            self.compare_digest(scene, host, index, state);
        }
    }

    fn compare_digest(&mut self, scene: &InvariantContext<'_>, host: &str, index: u64, state: &State) {
        let Ok(found) = state_digest(state) else {
            return scene.shared.violate(NAME, format!("the state of {host} at {index} cannot be encoded"));
        };
        let kept = || self.states.get(&index).and_then(|state| state_digest(state).ok());
        let expected = self.digests.get(&index).copied().or_else(kept).unwrap_or(found);
        self.digests.insert(index, expected);
        if expected != found {
            let text = format!("{host} has the state {found} at {index}, where another server has {expected}");
            scene.shared.violate(NAME, text);
        }
    }
}

impl Invariant for SameIndexSameState {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        self.states.insert(applied.index, applied.after.clone());
        if self.states.len() > STATES_KEPT
            && let Some((index, state)) = self.states.pop_first()
            && self.compared.remove(&index)
        {
            self.compare_digest(scene, "the first server to apply it", index, &state);
        }
    }

    fn applied(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        if applied.index.is_multiple_of(self.every) {
            self.compare(scene, &applied.host, applied.index, &applied.after);
        }
    }

    fn installed(&mut self, scene: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        // A snapshot may end at an entry without commands: its state is that of the last one with some.
        let index = installed.state.index();
        if index > 0 {
            self.compare(scene, &installed.host, index, &installed.state);
        }
    }

    fn finished(&mut self, scene: &InvariantContext<'_>) {
        // By digests, so that each world also shows that its last states can be encoded.
        for (host, view) in scene.views {
            self.compare_digest(scene, host, view.state.index(), &view.state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, stamped};

    fn compare(one: &State, other: &State) -> InvariantFixture {
        let (trial, mut invariant) = (InvariantFixture::new(), SameIndexSameState::new(Seed(1)));
        for (host, state) in [("a", one), ("b", other)] {
            let installed = InstalledSnapshot { host: host.into(), index: 9, state: state.clone(), is_start: true };
            invariant.installed(&trial.scene(), &installed);
        }
        trial
    }

    #[test]
    fn equal_states_are_good_and_others_at_one_index_are_found() {
        compare(&stamped(7, 5), &stamped(7, 5)).expect_good();
        compare(&stamped(7, 5), &stamped(8, 6)).expect_good();
        compare(&stamped(7, 5), &stamped(7, 6)).expect_broken(NAME);
    }

    /// One server decides entry 7 and is compared, `later` entries follow, and then another server has `other` at 7.
    fn compare_late(later: usize, other: State) -> InvariantFixture {
        let (trial, mut invariant) = (InvariantFixture::new(), SameIndexSameState::new(Seed(1)));
        invariant.every = 7;
        let first = AppliedEntry { after: stamped(7, 5), ..applied("a", 7, &[], &[]) };
        invariant.decided(&trial.scene(), &first);
        invariant.applied(&trial.scene(), &first);
        (8..).take(later).for_each(|index| invariant.decided(&trial.scene(), &applied("a", index, &[], &[])));
        invariant.applied(&trial.scene(), &AppliedEntry { after: other, ..applied("b", 7, &[], &[]) });
        trial
    }

    #[test]
    fn a_late_server_is_compared_whether_the_state_is_still_kept_or_not() {
        for later in [0, STATES_KEPT] {
            compare_late(later, stamped(7, 5)).expect_good();
            compare_late(later, stamped(7, 6)).expect_broken(NAME);
        }
    }
}
