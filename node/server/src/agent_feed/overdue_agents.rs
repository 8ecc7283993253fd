//! Detects agents that have stopped renewing certificates. Every running agent renews its client certificate at about
//! half of its lifetime, so an overdue one reveals the problem. The leaves of such an agent's workloads will expire
//! without being renewed.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{State, issuance::Grant, spiffe::Name, time::Timestamp, x509::validity::Validity};
use parking_lot::Mutex;

/// Grace period before an overdue agent is reported, so that agents can reconnect after a datacenter outage.
const OVERDUE_GRACE: Duration = Duration::from_secs(300);
/// An agent's certificate is overdue once this percentage of its lifetime has elapsed.
const LATE_PERCENT: u128 = 80;
/// Grace period after a join, within which the agent's first certificate is recorded.
const JOIN_GRACE: Duration = Duration::from_secs(300);

/// An agent that is overdue for renewing its client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverdueAgent {
    /// The node name of the agent's host.
    pub node: Name,
    /// The expiry of the agent's certificate, or `None` if it has already expired.
    pub until: Option<Timestamp>,
}

/// The agents that were overdue at the last check, each with the time at which it was first found overdue.
#[derive(Debug, Default)]
pub struct OverdueAgents(Mutex<BTreeMap<Name, (Timestamp, Option<Timestamp>)>>);

impl OverdueAgents {
    /// Checks every agent's certificate, and updates the set of overdue agents.
    pub fn check(&self, state: &State, now: Timestamp) {
        let overdue =
            state.cluster().agents().filter(|agent| now.since(agent.joined_at) >= JOIN_GRACE).filter_map(|agent| {
                let latest = state.issuance().log().for_grant(&Grant::Agent(agent.node.clone())).last();
                let validity = latest.map(|record| Validity {
                    not_before: record.issuance.not_before,
                    not_after: record.issuance.not_after,
                });
                is_late(validity, now).then(|| (agent.node.clone(), validity.map(|validity| validity.not_after)))
            });
        self.record(overdue, now);
    }

    /// Returns the agents that have been overdue for longer than the grace period, sorted by name.
    pub fn past_grace(&self, now: Timestamp) -> Vec<OverdueAgent> {
        let overdue = self.0.lock();
        let past_grace = overdue.iter().filter(|(_, (since, _))| now.since(*since) >= OVERDUE_GRACE);
        past_grace
            .map(|(node, (_, until))| OverdueAgent { node: node.clone(), until: until.filter(|until| *until > now) })
            .collect()
    }

    fn record(&self, overdue: impl Iterator<Item = (Name, Option<Timestamp>)>, now: Timestamp) {
        let mut known = self.0.lock();
        let since = |node: &Name| known.get(node).map_or(now, |(since, _)| *since);
        *known = overdue.map(|(node, until)| (node.clone(), (since(&node), until))).collect();
    }
}

/// Returns whether a certificate is long overdue for renewal. `validity` is `None` once it has expired, because its
/// record is then gone.
fn is_late(validity: Option<Validity>, now: Timestamp) -> bool {
    validity.is_none_or(|Validity { not_before, not_after }| {
        now.since(not_before).as_millis() * 100 >= not_after.since(not_before).as_millis() * LATE_PERCENT
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::parse("node name", text).expect("the node name is valid")
    }

    #[test]
    fn agent_is_overdue_after_80_percent_of_its_certificate_lifetime() {
        let at = |hours: u64| Timestamp(hours * 3_600_000);
        let validity = Some(Validity { not_before: at(0), not_after: at(72) });

        assert!(!is_late(validity, at(57)));
        assert!(is_late(validity, at(58)));
        assert!(is_late(None, at(0)), "an expired certificate has no issuance record");
    }

    #[test]
    fn agent_that_renews_within_the_grace_period_is_not_reported() {
        let agents = OverdueAgents::default();
        let at = |seconds: u64| Timestamp(1_000_000 + seconds * 1000);
        let until = at(1000);

        agents.record([(name("web-1"), Some(until)), (name("web-2"), None)].into_iter(), at(0));
        assert_eq!(agents.past_grace(at(299)), []);

        agents.record([(name("web-1"), Some(until))].into_iter(), at(240));
        assert_eq!(agents.past_grace(at(300)), [OverdueAgent { node: name("web-1"), until: Some(until) }]);
        assert_eq!(agents.past_grace(at(1000)), [OverdueAgent { node: name("web-1"), until: None }]);
    }
}
