//! Invariant: leader completeness (Raft thesis, section 3.6). When a server becomes leader, its log or snapshot
//! contains every entry that was committed under earlier leaders.

use std::collections::{BTreeMap, BTreeSet};

use crate::invariants::{Invariant, InvariantContext, stores::LeaderTerm, view::ServerView};

/// The invariant's name.
const NAME: &str = "leader_completeness";

#[derive(Default)]
pub(crate) struct LeaderCompleteness {
    /// The last entry that is known to be committed of each reign.
    committed: BTreeMap<LeaderTerm, u64>,
    seen: BTreeSet<(LeaderTerm, u32)>,
}

impl Invariant for LeaderCompleteness {
    fn looked(&mut self, scene: &InvariantContext<'_>, host: &str, view: &ServerView) {
        let Some(store) = scene.stores.for_host(host) else { return };
        let reign = LeaderTerm { term: view.term, leader: view.node };
        if view.leads() && self.seen.insert((reign, view.start)) && !store.is_damaged {
            for (of, index) in self.committed.range(..reign) {
                let has = store.reign(*index) == Some(*of)
                    || store.purged.is_some_and(|(purged, _)| purged >= *index)
                    || store.snapshot.as_ref().is_some_and(|(last, _)| last >= index);
                if !has {
                    let text = format!("{host} leads {reign:?} without entry {index} of {of:?}, which was committed");
                    scene.shared.violate(NAME, text);
                }
            }
        }
        if let Some(committed) = view.committed
            && let Some(of) = store.reign(committed)
        {
            let last = self.committed.entry(of).or_default();
            *last = committed.max(*last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, append, follower, leader, reign};

    fn after_a_commit(own: &[u64]) -> (InvariantFixture, LeaderCompleteness) {
        let (mut trial, mut invariant) = (InvariantFixture::new(), LeaderCompleteness::default());
        for index in 0..3 {
            trial.disk(&mut invariant, "a", &append(index, reign(1, 1), index));
        }
        for index in own {
            trial.disk(&mut invariant, "b", &append(*index, reign(1, 1), *index));
        }
        trial.look(&mut invariant, "a", follower(1, 1, 1));
        (trial, invariant)
    }

    #[test]
    fn a_leader_with_everything_that_was_committed_is_complete() {
        let (mut trial, mut invariant) = after_a_commit(&[0, 1]);
        trial.look(&mut invariant, "b", leader(2, 2, 1));
        trial.expect_good();
    }

    #[test]
    fn a_leader_without_a_committed_entry_is_found() {
        let (mut trial, mut invariant) = after_a_commit(&[0]);
        trial.look(&mut invariant, "b", leader(2, 2, 0));
        trial.expect_broken(NAME);
    }
}
