//! Agents that renew nothing any more, found by their own certificates: each running agent renews its own at about half life. The leaves that
//! such an agent keeps for the workloads of its host end, and nobody renews them.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::{State, issuance::Grant, spiffe::Name, time::Timestamp, x509::validity::Validity};

/// After a datacenter was off, its agents have this long to come back.
const OVERDUE_FOR: Duration = Duration::from_secs(300);
/// An agent's certificate is late when so much of its life is over.
const LATE_PERCENT: u128 = 80;
/// The first certificate of an agent is recorded within this time.
const JOINS_WITHIN: Duration = Duration::from_secs(300);

/// An agent that should have renewed its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overdue {
    /// Its host.
    pub node: Name,
    /// When its certificate ends; `None`: it has ended.
    pub until: Option<Timestamp>,
}

/// The agents that were overdue at the last look, and since when.
#[derive(Debug, Default)]
pub struct OverdueAgents(Mutex<BTreeMap<Name, (Timestamp, Option<Timestamp>)>>);

impl OverdueAgents {
    /// Looks at every agent.
    pub fn look(&self, state: &State, now: Timestamp) {
        let overdue = state.agents().filter(|agent| now.since(agent.joined_at) >= JOINS_WITHIN).filter_map(|agent| {
            let own = state.issuances().of_grant(&Grant::Agent(agent.node.clone())).last();
            let dates = own.map(|record| Validity {
                not_before: record.issuance.not_before,
                not_after: record.issuance.not_after,
            });
            is_late(dates, now).then(|| (agent.node.clone(), dates.map(|dates| dates.not_after)))
        });
        self.note(overdue, now);
    }

    /// Those that have had time to come back, by name.
    pub fn lasting(&self, now: Timestamp) -> Vec<Overdue> {
        let overdue = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let lasting = overdue.iter().filter(|(_, (since, _))| now.since(*since) >= OVERDUE_FOR);
        lasting
            .map(|(node, (_, until))| Overdue { node: node.clone(), until: until.filter(|until| *until > now) })
            .collect()
    }

    fn note(&self, overdue: impl Iterator<Item = (Name, Option<Timestamp>)>, now: Timestamp) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let since = |node: &Name| known.get(node).map_or(now, |(since, _)| *since);
        *known = overdue.map(|(node, until)| (node.clone(), (since(&node), until))).collect();
    }
}

/// Whether a certificate should have been renewed for long; none is recorded once it has ended.
fn is_late(dates: Option<Validity>, now: Timestamp) -> bool {
    dates.is_none_or(|Validity { not_before, not_after }| {
        now.since(not_before).as_millis() * 100 >= not_after.since(not_before).as_millis() * LATE_PERCENT
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::parse("node name", text).expect("a name")
    }

    #[test]
    fn an_agent_is_late_when_four_fifths_of_its_certificates_life_are_over() {
        let at = |hours: u64| Timestamp(hours * 3_600_000);
        let dates = Some(Validity { not_before: at(0), not_after: at(72) });
        assert!(!is_late(dates, at(57)));
        assert!(is_late(dates, at(58)));
        assert!(is_late(None, at(0)), "it has ended, and its record with it");
    }

    #[test]
    fn one_that_comes_back_in_time_is_not_told() {
        let (agents, at) = (OverdueAgents::default(), |seconds: u64| Timestamp(1_000_000 + seconds * 1000));
        let until = at(1000);
        agents.note([(name("web-1"), Some(until)), (name("web-2"), None)].into_iter(), at(0));
        assert_eq!(agents.lasting(at(299)), []);
        agents.note([(name("web-1"), Some(until))].into_iter(), at(240));
        assert_eq!(agents.lasting(at(300)), [Overdue { node: name("web-1"), until: Some(until) }]);
        assert_eq!(agents.lasting(at(1000)), [Overdue { node: name("web-1"), until: None }]);
    }
}
