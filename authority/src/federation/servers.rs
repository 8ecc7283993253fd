//! A compact record of the servers that another datacenter has reported. A few numbers are enough to reject every
//! removed server permanently.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    cluster::member::{FIRST_NODE_MAX, MEMBERS_MAX},
    id::NodeId,
    time::Timestamp,
};

/// The servers of another datacenter. Node IDs are assigned in ascending order and never reused, so an ID below `next`
/// that is not in `present` belongs to a removed server. A higher ID belongs to a server that joined after the report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownServers {
    /// The IDs of the current servers, in ascending order.
    pub present: Vec<NodeId>,
    /// The ID that the datacenter will assign to its next server.
    pub next: NodeId,
}

impl KnownServers {
    /// Returns whether the datacenter has removed the server.
    pub fn is_removed(&self, node: NodeId) -> bool {
        node < self.next && !self.present.contains(&node)
    }

    /// Merges another report into this one. A removed server stays removed, regardless of the order of the two reports.
    pub fn merged_with(&self, report: &Self) -> Self {
        let all: BTreeSet<NodeId> = self.present.iter().chain(&report.present).copied().collect();
        let present = all.into_iter().filter(|node| !self.is_removed(*node) && !report.is_removed(*node));
        Self { present: present.collect(), next: self.next.max(report.next) }
    }

    /// Returns whether this report is from a datacenter that was recovered since the report `earlier`. A recovery
    /// replaces all servers, and continues with the Unix time in seconds as the next ID.
    pub(crate) fn is_recovery_of(&self, earlier: &Self, now: Timestamp) -> bool {
        self.present.iter().all(|node| *node >= earlier.next)
            && self.next.0 <= now.seconds().saturating_add(NEW_SERVERS_PER_REPORT_MAX)
    }

    /// Returns the reason why this server list is invalid, or `None` if it is valid.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let count = self.present.len();
        if count > MEMBERS_MAX {
            return Some(format!("there are {count} servers, at most {MEMBERS_MAX} are allowed"));
        }
        if !self.present.is_sorted_by(|one, next| one < next) {
            return Some("the server IDs are not in ascending order".into());
        }

        let last = self.present.last().copied().unwrap_or_default();
        let next = self.next;
        (last >= next || next.0 > NEXT_MAX).then(|| {
            format!(
                "the next server ID to assign, {next}, is not above the highest listed server ID {last}, or is out of \
             range"
            )
        })
    }
}

/// Maximum number of servers that may join another datacenter between two of its reports. A datacenter reports every
/// change, and even a year-long WAN outage would not reach this limit. Without it, one bogus `next` would mark all
/// future servers as removed.
pub const NEW_SERVERS_PER_REPORT_MAX: u64 = 4_096;
/// Upper bound on the next node ID that another datacenter may report. No datacenter can reach it by counting up from
/// its first node ID.
const NEXT_MAX: u64 = 2 * FIRST_NODE_MAX;

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(present: &[u64], next: u64) -> KnownServers {
        KnownServers { present: present.iter().copied().map(NodeId).collect(), next: NodeId(next) }
    }

    #[test]
    fn assigned_id_that_is_not_present_counts_as_removed() {
        let known = servers(&[2, 4], 6);
        let removed: Vec<u64> = (0..9).filter(|node| known.is_removed(NodeId(*node))).collect();
        assert_eq!(removed, [0, 1, 3, 5]);
    }

    #[test]
    fn removed_server_stays_removed_in_either_merge_order() {
        let reports = [servers(&[1, 2, 3], 4), servers(&[1, 3], 4), servers(&[3, 4, 5], 6), servers(&[5], 9)];

        for one in &reports {
            for other in &reports {
                let merged = one.merged_with(other);
                assert_eq!(merged, other.merged_with(one));
                assert_eq!(merged.validation_error(), None);
                for node in (0..12).map(NodeId) {
                    assert_eq!(merged.is_removed(node), one.is_removed(node) || other.is_removed(node), "{node}");
                }
            }
        }
    }

    #[test]
    fn invalid_server_lists_are_rejected_with_a_reason() {
        assert_eq!(servers(&[], 1).validation_error(), None);

        let many: Vec<u64> = (1..=MEMBERS_MAX as u64 + 1).collect();
        for (invalid, reason) in [
            (servers(&many, 100), "at most 11"),
            (servers(&[2, 1], 3), "ascending"),
            (servers(&[1, 1], 3), "ascending"),
            (servers(&[1, 3], 3), "is not above the highest listed server ID 3"),
            (servers(&[], u64::MAX), "is out of range"),
        ] {
            assert!(invalid.validation_error().is_some_and(|error| error.contains(reason)), "{invalid:?}");
        }
    }
}
