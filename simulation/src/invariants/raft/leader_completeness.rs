//! Invariant: a new leader's log or snapshot contains every entry that was committed under earlier leaders. This is
//! leader completeness (Raft thesis, section 3.6).

use std::collections::{BTreeMap, BTreeSet};

use crate::invariants::{Invariant, InvariantContext, log_model::LeaderTerm, view::ServerView};

const NAME: &str = "leader_completeness";

#[derive(Default)]
pub(crate) struct LeaderCompleteness {
    /// The highest index that is known to be committed among each leader's entries.
    committed: BTreeMap<LeaderTerm, u64>,
    seen: BTreeSet<(LeaderTerm, u32)>,
}

impl Invariant for LeaderCompleteness {
    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        let Some(store) = context.stores.for_host(host) else { return };
        let leader_term = LeaderTerm { term: view.term, leader: view.node };

        if view.is_leader() && self.seen.insert((leader_term, view.start)) && !store.is_damaged {
            for (entry_term, index) in self.committed.range(..leader_term) {
                let has_entry = store.leader_term(*index) == Some(*entry_term)
                    || store.purged.is_some_and(|(purged, _)| purged >= *index)
                    || store.snapshot.as_ref().is_some_and(|(last, _)| last >= index);
                if !has_entry {
                    let text = format!(
                        "{host} became leader as {leader_term:?}, but lacks the committed entry {index} from \
                         {entry_term:?}"
                    );
                    context.shared.violate(NAME, text);
                }
            }
        }

        if let Some(committed) = view.committed
            && let Some(entry_term) = store.leader_term(committed)
        {
            let last = self.committed.entry(entry_term).or_default();
            *last = committed.max(*last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, append, follower, leader, leader_term};

    fn after_a_commit(own: &[u64]) -> (InvariantFixture, LeaderCompleteness) {
        let mut fixture = InvariantFixture::new();
        let mut invariant = LeaderCompleteness::default();
        for index in 0..3 {
            fixture.send_disk_event(&mut invariant, "a", &append(index, leader_term(1, 1), index));
        }
        for index in own {
            fixture.send_disk_event(&mut invariant, "b", &append(*index, leader_term(1, 1), *index));
        }

        fixture.send_view(&mut invariant, "a", follower(1, 1, 1));
        (fixture, invariant)
    }

    #[test]
    fn allows_a_leader_with_all_committed_entries() {
        let (mut fixture, mut invariant) = after_a_commit(&[0, 1]);
        fixture.send_view(&mut invariant, "b", leader(2, 2, 1));
        fixture.assert_holds();
    }

    #[test]
    fn detects_a_leader_that_lacks_a_committed_entry() {
        let (mut fixture, mut invariant) = after_a_commit(&[0]);
        fixture.send_view(&mut invariant, "b", leader(2, 2, 0));
        fixture.assert_violated(NAME);
    }
}
