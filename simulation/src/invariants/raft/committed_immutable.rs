//! Invariant: committed entries never change. Every server commits the same entry at a given index, and no server
//! truncates a committed entry from its log. Source: Raft thesis, section 3.6.2 (a committed entry is in the log of
//! every later leader).

use std::collections::BTreeMap;

use crate::{
    disk::DiskEvent,
    invariants::{
        Invariant, InvariantContext,
        log_model::{LeaderTerm, LogModel},
        view::ServerView,
    },
};

const NAME: &str = "committed_immutable";

#[derive(Default)]
pub(crate) struct CommittedImmutable {
    /// The term and leader of each committed entry, and the first host that was seen to commit it, by log index.
    committed: BTreeMap<u64, (LeaderTerm, String)>,
    /// The next committed log index to compare with the other servers, by host and process incarnation.
    compared: BTreeMap<(String, u32), u64>,
    /// The highest committed index that is known to be in each host's log.
    highest_committed: BTreeMap<String, u64>,
}

impl Invariant for CommittedImmutable {
    fn on_disk_event(&mut self, context: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        match event {
            DiskEvent::TruncatedAfter { last } => {
                let highest_committed = self.highest_committed.get(host).copied();
                if highest_committed > *last && context.stores.for_host(host).is_some_and(|store| !store.is_damaged) {
                    let text = format!(
                        "{host} truncated its log after index {last:?}, expected it to keep the committed entries up \
                         to {highest_committed:?}"
                    );
                    context.shared.violate(NAME, text);
                }
            }
            DiskEvent::Crashed { .. } | DiskEvent::Wiped { .. } | DiskEvent::Restored => {
                self.highest_committed.remove(host);
            }
            _ => {}
        }
    }

    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        let Some(store) = context.stores.for_host(host).filter(|store| !store.is_damaged) else { return };
        let compared = self.compared.entry((host.to_owned(), view.start)).or_default();
        let Some(end) = view.committed.min(store.entries.keys().next_back().copied()) else { return };
        let begin = (*compared).max(first_index(store));
        if end < begin {
            return;
        }

        for (index, entry) in store.entries.range(begin..=end) {
            let first = self.committed.entry(*index).or_insert_with(|| (entry.leader_term, host.to_owned()));
            if first.0 != entry.leader_term {
                let text = format!(
                    "{host} committed entry {index} from {:?}, expected the entry from {:?} that {} committed",
                    entry.leader_term, first.0, first.1
                );
                context.shared.violate(NAME, text);
            }
        }

        *compared = end + 1;
        self.highest_committed.insert(host.to_owned(), end);
    }
}

fn first_index(store: &LogModel) -> u64 {
    store.entries.keys().next().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, append, follower, leader_term};

    fn committed() -> (InvariantFixture, CommittedImmutable) {
        let mut fixture = InvariantFixture::new();
        let mut invariant = CommittedImmutable::default();
        for index in 0..3 {
            fixture.send_disk_event(&mut invariant, "a", &append(index, leader_term(1, 1), index));
        }
        fixture.send_view(&mut invariant, "a", follower(1, 1, 1));
        (fixture, invariant)
    }

    #[test]
    fn allows_truncating_uncommitted_entries() {
        let (mut fixture, mut invariant) = committed();
        fixture.send_disk_event(&mut invariant, "a", &DiskEvent::TruncatedAfter { last: Some(1) });
        fixture.send_disk_event(&mut invariant, "a", &append(2, leader_term(2, 2), 9));
        fixture.send_view(&mut invariant, "a", follower(1, 2, 2));
        fixture.assert_holds();
    }

    #[test]
    fn detects_truncation_of_a_committed_entry() {
        let (mut fixture, mut invariant) = committed();
        fixture.send_disk_event(&mut invariant, "a", &DiskEvent::TruncatedAfter { last: Some(0) });
        fixture.assert_violated(NAME);
    }

    #[test]
    fn detects_different_committed_entries_at_one_index() {
        let (mut fixture, mut invariant) = committed();
        for index in 0..2 {
            fixture.send_disk_event(&mut invariant, "b", &append(index, leader_term(1, 2), index));
        }
        fixture.send_view(&mut invariant, "b", follower(2, 1, 1));
        fixture.assert_violated(NAME);
    }
}
