//! Slows the reports of agents whose health keeps changing, once many agents do so.
//!
//! Every report costs CPU time on all servers, however few commands carry it. An agent sends one report at a time, so
//! the server stores a change immediately and delays only its response. The next report then has the latest health.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{
    catalog::{InstanceChange, NodeUpdate},
    spiffe::Name,
};
use parking_lot::Mutex;
use tokio::time::Instant;

/// An agent is flapping if it reports a change of health this soon after the previous one.
const FLAP_WINDOW: Duration = Duration::from_secs(30);
/// Interval between the responses to all flapping agents of this server.
const RESPONSE_INTERVAL: Duration = Duration::from_millis(40);
/// Maximum delay of a response. The agent's other instances cannot report a change during the delay.
const DELAY_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct FlapDamping(Mutex<HealthChanges>);

#[derive(Default)]
struct HealthChanges {
    /// The time of each agent's latest change. It holds the agents of at most two windows.
    changed_at: BTreeMap<Name, Instant>,
    pruned_at: Option<Instant>,
    next_response_at: Option<Instant>,
}

impl FlapDamping {
    /// Records an update. Returns the time for its response, if the response must be delayed.
    pub(super) fn schedule_response(&self, update: &NodeUpdate) -> Option<Instant> {
        let is_health = |change: &_| matches!(change, InstanceChange::SetStatuses(..) | InstanceChange::SetOutputs(..));
        if !update.changes.iter().all(is_health) {
            return None;
        }

        let now = Instant::now();
        let mut changes = self.0.lock();
        changes.prune(now);

        let previous = changes.changed_at.insert(update.node.clone(), now)?;
        if now - previous >= FLAP_WINDOW {
            return None;
        }

        let response_at = changes.next_response_at.unwrap_or(now).clamp(now, now + DELAY_MAX);
        changes.next_response_at = Some(response_at + RESPONSE_INTERVAL);
        (response_at > now).then_some(response_at)
    }
}

impl HealthChanges {
    fn prune(&mut self, now: Instant) {
        if self.pruned_at.is_none_or(|pruned_at| now - pruned_at >= FLAP_WINDOW) {
            self.changed_at.retain(|_, changed_at| now - *changed_at < FLAP_WINDOW);
            self.pruned_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use carrack_authority::{
        catalog::{CheckStatus, InstanceKey},
        id::{Digest, Revision},
    };

    use super::*;

    const AGENTS: usize = 1000;

    fn key() -> InstanceKey {
        InstanceKey { namespace: Name::parse("namespace", "default").unwrap(), id: "web".into() }
    }

    fn health_change(node: usize) -> NodeUpdate {
        NodeUpdate {
            node: Name::parse("node name", &format!("host-{node}")).unwrap(),
            agent_key: Digest([0; 32]),
            based_on: Revision(1),
            address: Ipv6Addr::LOCALHOST.into(),
            changes: vec![InstanceChange::SetStatuses(key(), vec![CheckStatus::Critical])],
        }
    }

    /// Changes the health on every agent, and returns the delays.
    fn change_all(damping: &FlapDamping) -> Vec<Duration> {
        let responses = (0..AGENTS).filter_map(|node| damping.schedule_response(&health_change(node)));
        responses.map(|response_at| response_at - Instant::now()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_changes_share_a_rate_up_to_the_maximum_delay() {
        let damping = FlapDamping::default();
        assert!(change_all(&damping).is_empty());

        let delays = change_all(&damping);
        assert_eq!(delays[..2], [RESPONSE_INTERVAL, 2 * RESPONSE_INTERVAL]);
        assert_eq!(delays.last(), Some(&DELAY_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn stable_agents_and_deregistrations_are_not_delayed() {
        let damping = FlapDamping::default();
        change_all(&damping);
        change_all(&damping);

        let deregistration = NodeUpdate { changes: vec![InstanceChange::Remove(key())], ..health_change(0) };
        assert_eq!(damping.schedule_response(&deregistration), None);
        assert_eq!(damping.schedule_response(&health_change(AGENTS)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn agents_are_forgotten_after_a_quiet_window() {
        let damping = FlapDamping::default();
        change_all(&damping);
        tokio::time::advance(FLAP_WINDOW).await;

        assert_eq!(damping.schedule_response(&health_change(0)), None);
        assert_eq!(damping.0.lock().changed_at.len(), 1);
    }
}
