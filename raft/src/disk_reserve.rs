//! Tracks which servers have less free disk space than the required minimum (the disk reserve).
//!
//! Full disks on a majority of the servers would take the datacenter down, so commands that add records are rejected
//! before that happens. Commands that keep the datacenter running or that free space are still accepted.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use carrack_authority::id::NodeId;

/// The disk space shortage that each server last reported. A report stays in effect while its server is down.
#[derive(Default)]
pub(crate) struct DiskShortages(Mutex<BTreeMap<NodeId, String>>);

impl DiskShortages {
    /// Records a server's description of its disk space shortage. An empty string means no shortage. Returns `true` if
    /// a shortage began or ended.
    pub(crate) fn record(&self, node: NodeId, lack: String) -> bool {
        let mut lacking = self.lock();
        if lack.is_empty() { lacking.remove(&node).is_some() } else { lacking.insert(node, lack).is_none() }
    }

    /// Returns the disk space shortage that `node` reported, if any.
    pub(crate) fn for_node(&self, node: NodeId) -> Option<String> {
        self.lock().get(&node).cloned()
    }

    /// Returns every server that is short of disk space, with the description it reported.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, String> {
        self.lock().clone()
    }

    /// Returns the reason why new records are rejected, or `None` if a majority of the voters has enough disk space.
    pub(crate) fn rejection_reason(
        &self,
        voters: &BTreeSet<NodeId>,
        name: impl Fn(NodeId) -> String,
    ) -> Option<String> {
        let lacking = self.lock();
        let lacks: Vec<String> = lacking
            .iter()
            .filter(|(node, _)| voters.contains(node))
            .map(|(node, lack)| format!("on server {}, {lack}", name(*node)))
            .collect();
        let needed = voters.len() / 2 + 1;
        (!lacks.is_empty() && voters.len() - lacks.len() < needed).then(|| {
            format!(
                "new records are rejected by the Raft log because the servers' disks are nearly full: {}; free up \
                 disk space or enlarge the file system",
                lacks.join("; ")
            )
        })
    }

    /// Drops the reports of servers that are no longer members.
    pub(crate) fn retain_members(&self, is_member: impl Fn(NodeId) -> bool) {
        self.lock().retain(|node, _| is_member(*node));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        // Lock poisoning is harmless: each update is a single map operation.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuses(voters: &[u64], lacking: &[u64]) -> bool {
        let room = DiskShortages::default();
        for node in lacking {
            assert!(room.record(NodeId(*node), "1 MiB is free".to_owned()));
        }
        room.rejection_reason(&voters.iter().copied().map(NodeId).collect(), |node| node.to_string()).is_some()
    }

    #[test]
    fn new_records_are_taken_while_a_majority_has_space_for_them() {
        assert!(!refuses(&[1], &[]));
        assert!(refuses(&[1], &[1]));
        assert!(refuses(&[1, 2], &[2]));
        assert!(!refuses(&[1, 2, 3], &[2]));
        assert!(refuses(&[1, 2, 3], &[2, 3]));
        assert!(!refuses(&[1, 2, 3], &[3, 4, 5]), "learners and strangers do not count");
        assert!(!refuses(&[], &[1]), "before a cluster begins there is nothing to refuse");
    }

    #[test]
    fn who_has_space_again_is_heard() {
        let room = DiskShortages::default();
        assert!(room.record(NodeId(1), "1 MiB is free".to_owned()));
        assert!(!room.record(NodeId(1), "2 MiB are free".to_owned()));
        assert_eq!(room.for_node(NodeId(1)).as_deref(), Some("2 MiB are free"));
        assert!(room.record(NodeId(1), String::new()));
        assert!(!room.record(NodeId(1), String::new()));
        assert!(room.all().is_empty());
    }
}
