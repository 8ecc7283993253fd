//! Tracks which servers have less free disk space than the required minimum (the disk reserve).
//!
//! Full disks on a majority of the servers would take the datacenter down, so commands that add records are rejected
//! before that happens. Commands that keep the datacenter running or that free space are still accepted.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::id::NodeId;
use parking_lot::Mutex;

/// The disk space shortage that each server last reported. A report stays in effect while its server is down.
#[derive(Default)]
pub(crate) struct DiskShortages(Mutex<BTreeMap<NodeId, String>>);

impl DiskShortages {
    /// Records a server's description of its disk space shortage. An empty string means no shortage. Returns `true` if
    /// a shortage began or ended.
    pub(crate) fn record(&self, node: NodeId, shortage: String) -> bool {
        let mut shortages = self.0.lock();
        if shortage.is_empty() { shortages.remove(&node).is_some() } else { shortages.insert(node, shortage).is_none() }
    }

    /// Returns the disk space shortage that `node` reported, if any.
    pub(crate) fn for_node(&self, node: NodeId) -> Option<String> {
        self.0.lock().get(&node).cloned()
    }

    /// Returns every server that is short of disk space, with the description it reported.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, String> {
        self.0.lock().clone()
    }

    /// Returns the reason why new records are rejected, or `None` if a majority of the voters has enough disk space.
    pub(crate) fn rejection_reason(
        &self,
        voters: &BTreeSet<NodeId>,
        name: impl Fn(NodeId) -> String,
    ) -> Option<String> {
        let shortages = self.0.lock();
        let descriptions: Vec<String> = shortages
            .iter()
            .filter(|(node, _)| voters.contains(node))
            .map(|(node, shortage)| format!("on server {}, {shortage}", name(*node)))
            .collect();

        let quorum = voters.len() / 2 + 1;
        (!descriptions.is_empty() && voters.len() - descriptions.len() < quorum).then(|| {
            format!(
                "new records are rejected by the Raft log because the servers' disks are nearly full: {}; free up \
                 disk space or enlarge the file system",
                descriptions.join("; ")
            )
        })
    }

    /// Drops the reports of servers that are no longer members.
    pub(crate) fn retain_members(&self, is_member: impl Fn(NodeId) -> bool) {
        self.0.lock().retain(|node, _| is_member(*node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuses(voters: &[u64], short_of_space: &[u64]) -> bool {
        let shortages = DiskShortages::default();
        for node in short_of_space {
            assert!(shortages.record(NodeId(*node), "1 MiB is free".to_owned()));
        }
        shortages.rejection_reason(&voters.iter().copied().map(NodeId).collect(), |node| node.to_string()).is_some()
    }

    #[test]
    fn new_records_are_accepted_while_a_majority_has_disk_space() {
        assert!(!refuses(&[1], &[]));
        assert!(refuses(&[1], &[1]));
        assert!(refuses(&[1, 2], &[2]));
        assert!(!refuses(&[1, 2, 3], &[2]));
        assert!(refuses(&[1, 2, 3], &[2, 3]));
        assert!(!refuses(&[1, 2, 3], &[3, 4, 5]), "learners and non-members must not count");
        assert!(!refuses(&[], &[1]), "a cluster without voters must not reject records");
    }

    #[test]
    fn empty_report_clears_a_shortage() {
        let shortages = DiskShortages::default();
        assert!(shortages.record(NodeId(1), "1 MiB is free".to_owned()));
        assert!(!shortages.record(NodeId(1), "2 MiB are free".to_owned()));
        assert_eq!(shortages.for_node(NodeId(1)).as_deref(), Some("2 MiB are free"));

        assert!(shortages.record(NodeId(1), String::new()));
        assert!(!shortages.record(NodeId(1), String::new()));
        assert!(shortages.all().is_empty());
    }
}
