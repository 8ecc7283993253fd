//! Probes other servers for the leader when no leader is known, or when the known leader rejects commands.
//!
//! A server that restarts at a new address needs this. The leader keeps dialing the old address, so the server receives
//! no heartbeats until it has reported its new address.

use std::time::Duration;

use carrack_authority::id::NodeId;
use tokio::time::Instant;

use crate::status::Leadership;

/// How long commands must be rejected or lack a leader before probing starts. It is longer than an election.
const PROBE_DELAY: Duration = Duration::from_secs(2);
/// Interval between probes. Probing continues for as long as the datacenter has no leader.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Searches for the leader by trying the members in turn.
#[derive(Debug, Default)]
pub(super) struct LeaderProbe {
    /// When commands became stuck, and the leader known at that time.
    stuck: Option<(Instant, Option<NodeId>)>,
    next: usize,
    last_probe_at: Option<Instant>,
}

impl LeaderProbe {
    /// Records that commands make no progress under `leader`.
    pub(super) fn mark_stuck(&mut self, leader: Option<NodeId>, now: Instant) {
        if self.stuck.is_none_or(|(_, before)| before != leader) {
            self.stuck = Some((now, leader));
        }
    }

    /// Records that a command made progress, which stops probing.
    pub(super) fn reset(&mut self) {
        self.stuck = None;
    }

    /// Returns the time of the next probe, or `None` if commands are not stuck.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        let (since, _) = self.stuck?;
        Some((since + PROBE_DELAY).max(self.last_probe_at.map_or(since, |probed_at| probed_at + PROBE_INTERVAL)))
    }

    /// Returns the node ID and address of the server to probe, if a probe is due.
    pub(super) fn next_target(&mut self, leadership: &Leadership, now: Instant) -> Option<(u64, String)> {
        if self.wake_at().is_none_or(|at| at > now) {
            return None;
        }

        // Set this even if there is no server to probe. Otherwise the dispatcher would busy-loop.
        self.last_probe_at = Some(now);

        let view = &leadership.membership;
        let others: Vec<_> = view.addresses.iter().filter(|(node, _)| **node != leadership.node).collect();
        let (node, address) = others.get(self.next % others.len().max(1))?;
        let next = (node.0, (*address).clone());
        self.next = self.next.wrapping_add(1);
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::{
        leader_clock::ClockStatus,
        status::{MembershipId, MembershipView, Role},
    };

    fn follower(leader: Option<u64>) -> Leadership {
        let address = |node: u64| (NodeId(node), format!("host-{node}:8300"));
        let membership = MembershipView {
            id: MembershipId(None),
            voters: [1, 2, 3].map(NodeId).into(),
            learners: BTreeSet::new(),
            addresses: BTreeMap::from([1, 2, 3].map(address)),
            is_joint: false,
        };
        let role = Role::Follower;
        let clock = ClockStatus::default();
        Leadership { node: NodeId(2), role, term: 1, leader: leader.map(NodeId), membership, clock }
    }

    #[tokio::test]
    async fn other_servers_are_probed_in_turn_after_the_delay() {
        let start = Instant::now();
        let leaderless = follower(None);
        let mut leader_probe = LeaderProbe::default();
        assert_eq!(leader_probe.next_target(&leaderless, start + PROBE_DELAY), None, "nothing is stuck");

        leader_probe.mark_stuck(None, start);
        leader_probe.mark_stuck(None, start + PROBE_INTERVAL);
        assert_eq!(leader_probe.next_target(&leaderless, start + PROBE_DELAY - PROBE_INTERVAL), None);

        let mut targets = Vec::new();
        for step in 0..6 {
            targets.extend(
                leader_probe
                    .next_target(&leaderless, start + PROBE_DELAY + PROBE_INTERVAL / 2 * step)
                    .map(|(node, _)| node),
            );
        }
        assert_eq!(targets, [1, 3, 1], "probes must skip this server and respect the interval");

        leader_probe.reset();
        assert_eq!(leader_probe.next_target(&leaderless, start + PROBE_DELAY * 2), None);
    }

    #[tokio::test]
    async fn server_without_peers_waits_for_the_interval_instead_of_spinning() {
        let start = Instant::now();
        let mut alone = follower(None);
        alone.membership.addresses.clear();
        let mut leader_probe = LeaderProbe::default();
        leader_probe.mark_stuck(None, start);

        let now = start + PROBE_DELAY;
        assert_eq!(leader_probe.next_target(&alone, now), None);
        assert_eq!(leader_probe.wake_at(), Some(now + PROBE_INTERVAL));
    }

    #[tokio::test]
    async fn leader_change_restarts_the_probe_delay() {
        let start = Instant::now();
        let mut leader_probe = LeaderProbe::default();
        leader_probe.mark_stuck(Some(NodeId(1)), start);
        leader_probe.mark_stuck(Some(NodeId(3)), start + PROBE_DELAY);

        assert_eq!(leader_probe.next_target(&follower(Some(3)), start + PROBE_DELAY + PROBE_INTERVAL), None);
        assert!(leader_probe.next_target(&follower(Some(3)), start + PROBE_DELAY * 2).is_some());
    }
}
