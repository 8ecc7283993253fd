//! Invariant: if two logs contain an entry with the same term, leader and index, then that entry and all earlier
//! entries are identical. This is log matching (Raft thesis, section 3.5). By induction, it is enough to check that the
//! preceding entry has the same term and leader.

use std::collections::BTreeMap;

use crate::{
    disk::DiskEvent,
    invariants::{Invariant, InvariantContext, log_model::LeaderTerm},
};

const NAME: &str = "log_matching";

#[derive(Default)]
pub(crate) struct LogMatching {
    entries: BTreeMap<(u64, LeaderTerm), FirstSeenEntry>,
}

/// The first observed copy of a log entry, which later copies are compared with.
struct FirstSeenEntry {
    host: String,
    checksum: u32,
    previous: Option<LeaderTerm>,
}

impl Invariant for LogMatching {
    fn on_disk_event(&mut self, context: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        let DiskEvent::Appended { index, .. } = event else { return };
        let Some(store) = context.stores.for_host(host) else { return };
        let Some(entry) = store.entries.get(index) else { return };

        let previous = index.checked_sub(1).and_then(|previous| store.leader_term(previous));
        let Some(first) = self.entries.get_mut(&(*index, entry.leader_term)) else {
            let first = FirstSeenEntry { host: host.to_owned(), checksum: entry.checksum, previous };
            self.entries.insert((*index, entry.leader_term), first);
            return;
        };

        if first.checksum != entry.checksum {
            let text = format!(
                "entry {index} from {:?} has checksum {:08x} on {host}, expected {:08x} as on {}",
                entry.leader_term, entry.checksum, first.checksum, first.host
            );
            context.shared.violate(NAME, text);
        }

        match (first.previous, previous) {
            (Some(one), Some(other)) if one != other => {
                let text = format!(
                    "entry {index} from {:?} follows an entry from {other:?} on {host}, expected one from {one:?} as \
                     on {}",
                    entry.leader_term, first.host
                );
                context.shared.violate(NAME, text);
            }
            (None, Some(_)) => first.previous = previous,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, append, leader_term};

    type Content = (u64, LeaderTerm, u64);

    fn logs(logs: &[(&str, &[Content])]) -> InvariantFixture {
        let mut fixture = InvariantFixture::new();
        let mut invariant = LogMatching::default();
        for (host, entries) in logs {
            for (index, leader_term, content) in *entries {
                fixture.send_disk_event(&mut invariant, host, &append(*index, *leader_term, *content));
            }
        }
        fixture
    }

    #[test]
    fn allows_equal_entries_and_entries_from_different_leaders() {
        let one = [(0, leader_term(1, 1), 7), (1, leader_term(2, 1), 8)];
        let other = [(0, leader_term(1, 1), 7), (1, leader_term(2, 2), 9)];
        logs(&[("a", &one), ("b", &one), ("c", &other)]).assert_holds();
    }

    #[test]
    fn detects_an_entry_with_different_content() {
        logs(&[("a", &[(0, leader_term(1, 1), 7)]), ("b", &[(0, leader_term(1, 1), 8)])]).assert_violated(NAME);
    }

    #[test]
    fn detects_an_entry_with_a_different_predecessor() {
        let one = [(0, leader_term(1, 1), 7), (1, leader_term(2, 1), 8)];
        let other = [(0, leader_term(1, 2), 7), (1, leader_term(2, 1), 8)];
        logs(&[("a", &one), ("b", &other)]).assert_violated(NAME);
    }
}
