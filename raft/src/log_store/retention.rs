//! Decides how much of the log to retain after a snapshot, by entry count and by size. The rest is purged in small
//! steps, because appends wait while the writer thread deletes entries.

use tokio::{sync::watch, time::Duration};

use super::{LogStore, Window};
use crate::type_config::entry_bytes;

/// Maximum number of entries purged in one step. Each step costs one sync.
const STEP_ENTRIES: usize = 256;
/// A purge step ends once it covers this many bytes. Entries are stored in 4 KiB parts, and each part is a separate
/// delete.
const STEP_BYTES: usize = 1 << 20;

/// Limits on the log entries retained after a snapshot covers them, so that lagging followers can catch up from the
/// log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogRetention {
    /// Maximum number of retained entries.
    pub(crate) entries: u64,
    /// Maximum bytes of commands in the retained entries.
    pub(crate) bytes: usize,
    /// Maximum bytes of commands retained while a responsive follower still needs the entries. It is higher than the
    /// normal limit.
    pub(crate) bytes_for_slow: usize,
}

impl LogStore {
    /// Returns the total size of the commands in the entries after `after`, up to and including `last`.
    pub(crate) fn bytes_between(&self, after: Option<u64>, last: u64) -> usize {
        self.shared.window.lock().bytes_between(after, last)
    }

    /// Returns the last index to purge in the next step, or `None` if nothing should be purged. `snapshot` is the last
    /// index in the newest snapshot. A follower still needs the entries after `needed_after`.
    pub(crate) fn next_to_purge(&self, snapshot: u64, needed_after: Option<u64>, keep: LogRetention) -> Option<u64> {
        self.shared.window.lock().next_to_purge(snapshot, needed_after, keep)
    }

    /// Waits until every entry up to `last` is purged from disk. Returns `false` if that takes longer than `within`.
    pub(crate) async fn wait_until_purged(&self, last: u64, within: Duration) -> bool {
        let mut purged: watch::Receiver<Option<u64>> = self.shared.purged.subscribe();
        let reached = purged.wait_for(|purged| purged.is_some_and(|purged| purged >= last));
        tokio::time::timeout(within, reached).await.is_ok_and(|reached| reached.is_ok())
    }
}

impl Window {
    fn bytes_between(&self, after: Option<u64>, last: u64) -> usize {
        let first = after.map_or(0, |after| after + 1);
        if first > last { 0 } else { self.entries.range(first..=last).map(|(_, entry)| entry_bytes(entry)).sum() }
    }

    fn next_to_purge(&self, snapshot: u64, needed_after: Option<u64>, keep: LogRetention) -> Option<u64> {
        let (first, _) = self.entries.first_key_value()?;
        let mut entries = (snapshot + 1).saturating_sub(*first);
        let mut bytes = self.bytes.saturating_sub(self.bytes_between(Some(snapshot), u64::MAX));

        let mut last = None;
        let mut step_bytes = 0;
        for (index, entry) in self.entries.range(..=snapshot).take(STEP_ENTRIES) {
            let is_needed = needed_after.is_some_and(|after| *index > after) && bytes <= keep.bytes_for_slow;
            if is_needed || (entries <= keep.entries && bytes <= keep.bytes) || step_bytes >= STEP_BYTES {
                break;
            }

            last = Some(*index);
            entries -= 1;
            bytes -= entry_bytes(entry);
            step_bytes += entry_bytes(entry);
        }

        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_config::{Commands, Entry, LeaderId, LogId};

    const ALL: LogRetention = LogRetention { entries: u64::MAX, bytes: usize::MAX, bytes_for_slow: 0 };
    const NOTHING: LogRetention = LogRetention { entries: 0, bytes: 0, bytes_for_slow: 0 };

    fn window(sizes: impl IntoIterator<Item = usize>) -> Window {
        let mut window = Window::default();
        for (index, size) in (10..).zip(sizes) {
            let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
            let commands = Commands(vec![0; size].into());
            window.insert(Entry { log_id, payload: openraft::EntryPayload::Normal(commands) });
        }
        window
    }

    #[test]
    fn bytes_are_counted_between_two_entries() {
        let window = window([1, 2, 4, 8]);
        let counted = [(None, 10), (Some(10), 12), (Some(12), u64::MAX), (Some(13), 13), (Some(20), 13)];
        assert_eq!(counted.map(|(after, last)| window.bytes_between(after, last)), [1, 6, 8, 0, 0]);
    }

    #[test]
    fn entries_after_the_snapshot_are_neither_purged_nor_counted() {
        let window = window([100; 50]);
        assert_eq!(window.next_to_purge(19, None, ALL), None);
        assert_eq!(window.next_to_purge(19, None, LogRetention { entries: 4, ..ALL }), Some(15));
        assert_eq!(window.next_to_purge(19, None, LogRetention { bytes: 250, ..ALL }), Some(17));
        assert_eq!(window.next_to_purge(19, None, NOTHING), Some(19));
        assert_eq!(window.next_to_purge(9, None, NOTHING), None);
    }

    #[test]
    fn entries_for_a_slow_follower_are_retained_up_to_the_limit() {
        let window = window([100; 50]);
        assert_eq!(window.next_to_purge(39, Some(20), LogRetention { bytes_for_slow: 5000, ..NOTHING }), Some(20));
        assert_eq!(window.next_to_purge(39, Some(20), LogRetention { bytes_for_slow: 500, ..NOTHING }), Some(34));
        assert_eq!(window.next_to_purge(39, Some(70), LogRetention { bytes_for_slow: 5000, ..NOTHING }), Some(39));
    }

    #[test]
    fn purge_step_is_limited_by_entry_count_and_size() {
        assert_eq!(window([1; 1000]).next_to_purge(1009, None, NOTHING), Some(9 + STEP_ENTRIES as u64));
        assert_eq!(window([STEP_BYTES / 2; 9]).next_to_purge(18, None, NOTHING), Some(11));
        assert_eq!(window([3 * STEP_BYTES; 9]).next_to_purge(18, None, NOTHING), Some(10));
    }
}
