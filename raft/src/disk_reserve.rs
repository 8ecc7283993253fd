//! Which servers have too little free space for new records. A majority without space would end the datacenter, so new records are
//! refused before: what a datacenter lives on, and what makes room, is written as long as there is any.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use carrack_authority::id::NodeId;

/// What each server lacks, as it said last. One that has ended meanwhile lacks it still.
#[derive(Default)]
pub(crate) struct Room(Mutex<BTreeMap<NodeId, String>>);

impl Room {
    /// Takes over what a server says that it lacks; empty: nothing. Whether that is a change.
    pub(crate) fn hear(&self, node: NodeId, lack: String) -> bool {
        let mut lacking = self.lock();
        if lack.is_empty() { lacking.remove(&node).is_some() } else { lacking.insert(node, lack).is_none() }
    }

    /// What this server lacks.
    pub(crate) fn of(&self, node: NodeId) -> Option<String> {
        self.lock().get(&node).cloned()
    }

    /// Each server that lacks space, and what it says.
    pub(crate) fn lacking(&self) -> BTreeMap<NodeId, String> {
        self.lock().clone()
    }

    /// Why nobody takes new records; `None`: those with space are a majority of the voters.
    pub(crate) fn refusal(&self, voters: &BTreeSet<NodeId>, name: impl Fn(NodeId) -> String) -> Option<String> {
        let lacking = self.lock();
        let lacks: Vec<String> = lacking
            .iter()
            .filter(|(node, _)| voters.contains(node))
            .map(|(node, lack)| format!("on server {}, {lack}", name(*node)))
            .collect();
        let needed = voters.len() / 2 + 1;
        (!lacks.is_empty() && voters.len() - lacks.len() < needed).then(|| {
            format!(
                "no new records are taken, because the disks of the servers are nearly full: {}; free space there, or give the file system \
                 more",
                lacks.join("; ")
            )
        })
    }

    /// Forgets servers that are no members.
    pub(crate) fn keep(&self, is_member: impl Fn(NodeId) -> bool) {
        self.lock().retain(|node, _| is_member(*node));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        // Each change is one operation on the map.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuses(voters: &[u64], lacking: &[u64]) -> bool {
        let room = Room::default();
        for node in lacking {
            assert!(room.hear(NodeId(*node), "1 MiB is free".to_owned()));
        }
        room.refusal(&voters.iter().copied().map(NodeId).collect(), |node| node.to_string()).is_some()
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
        let room = Room::default();
        assert!(room.hear(NodeId(1), "1 MiB is free".to_owned()));
        assert!(!room.hear(NodeId(1), "2 MiB are free".to_owned()));
        assert_eq!(room.of(NodeId(1)).as_deref(), Some("2 MiB are free"));
        assert!(room.hear(NodeId(1), String::new()));
        assert!(!room.hear(NodeId(1), String::new()));
        assert!(room.lacking().is_empty());
    }
}
