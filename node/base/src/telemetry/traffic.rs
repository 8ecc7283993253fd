//! Aggregates allowed and denied connections per client and service until they are reported. The counts come from local
//! authorization decisions and from reports by other nodes.

use std::{collections::BTreeMap, ops::Bound};

use carrack_authority::{
    access::{
        intention::AuthorizationResult,
        traffic::{DECIDER_BYTES_MAX, FLOWS_MAX, TrafficObservation},
    },
    spiffe::{Name, SpiffeId},
};
use carrack_proto::convert::mesh::PortReport;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::dropped::DroppedNamespaces;
use crate::transparent::PortUses;

type Pair = (Name, SpiffeId);

/// The traffic counts accumulated since the last report.
#[derive(Default)]
pub struct Traffic {
    flows: Mutex<BTreeMap<Pair, TrafficObservation>>,
    /// The last pair that was taken. The next report continues after it, so that busy pairs cannot starve the others.
    last_taken: Mutex<Option<Pair>>,
    /// The namespaces of the destinations whose pairs were dropped.
    dropped: Mutex<DroppedNamespaces>,
    /// The clients of a pod agent's transparent pod, with the pod's service and service account.
    ports: Mutex<Option<(Name, String, PortUses)>>,
    new_flow: Notify,
}

impl Traffic {
    /// Records an authorization decision for a client and a target service.
    pub fn record(&self, client: &SpiffeId, target: &Name, decision: &AuthorizationResult) {
        let allowed = u64::from(decision.is_allowed);
        let denied = u64::from(!decision.is_allowed);

        let mut flows = self.flows.lock();
        let pair = (target.clone(), client.clone());
        let Some(flow) = flows.get_mut(&pair) else {
            let source = client.clone();
            let destination = target.clone();
            let is_allowed = decision.is_allowed;
            let decider = truncate_decider(&decision.reason).to_owned();
            self.insert(&mut flows, TrafficObservation { source, destination, allowed, denied, is_allowed, decider });
            return;
        };

        flow.allowed += allowed;
        flow.denied += denied;
        flow.is_allowed = decision.is_allowed;

        // The deciding intention rarely changes, so copy its description only when it does.
        if flow.decider != truncate_decider(&decision.reason) {
            truncate_decider(&decision.reason).clone_into(&mut flow.decider);
        }
    }

    /// Merges in counts that another node or a proxy has recorded.
    pub fn add(&self, mut other: TrafficObservation) {
        other.decider.truncate(truncate_decider(&other.decider).len());

        let mut flows = self.flows.lock();
        match flows.get_mut(&(other.destination.clone(), other.source.clone())) {
            Some(flow) => {
                let allowed = flow.allowed;
                let denied = flow.denied;
                *flow = other;
                flow.allowed = flow.allowed.saturating_add(allowed);
                flow.denied = flow.denied.saturating_add(denied);
            }
            None => self.insert(&mut flows, other),
        }
    }

    /// Inserts a new client and service pair, or notes that there is no room for it.
    fn insert(&self, flows: &mut BTreeMap<Pair, TrafficObservation>, flow: TrafficObservation) {
        if flows.len() >= FLOWS_MAX {
            return self.note_dropped(flow.destination.namespace());
        }

        flows.insert((flow.destination.clone(), flow.source.clone()), flow);
        self.new_flow.notify_one();
    }

    /// Notes that a limit has dropped a pair whose destination is in `namespace`.
    pub fn note_dropped(&self, namespace: &str) {
        if self.dropped.lock().insert(namespace) {
            self.new_flow.notify_one();
        }
    }

    /// Removes and returns up to `limit` of the namespaces whose pairs were dropped.
    pub fn take_dropped(&self, limit: usize) -> Vec<String> {
        self.dropped.lock().take(limit)
    }

    /// Removes and returns up to `limit` entries that are due to be reported. The entries take turns.
    pub fn take(&self, limit: usize, is_due: impl Fn(&TrafficObservation) -> bool) -> Vec<TrafficObservation> {
        let mut flows = self.flows.lock();
        let mut last_taken = self.last_taken.lock();

        let later = flows.range((last_taken.as_ref().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let in_turn = later.chain(flows.iter()).take(flows.len());
        let due = Vec::from_iter(in_turn.filter(|(_, flow)| is_due(flow)).take(limit).map(|(pair, _)| pair.clone()));

        if let Some(last) = due.last() {
            *last_taken = Some(last.clone());
        }
        due.iter().filter_map(|pair| flows.remove(pair)).collect()
    }

    /// Returns a copy of the entries that have not been taken yet.
    pub fn pending(&self) -> Vec<TrafficObservation> {
        self.flows.lock().values().cloned().collect()
    }

    pub fn add_ports(&self, report: PortReport) {
        let mut ports = self.ports.lock();
        let mut uses = ports.take().map(|(.., uses)| uses).unwrap_or_default();
        report.uses.into_iter().for_each(|port_use| uses.add(port_use));

        *ports = Some((report.service, report.account, uses));
        self.new_flow.notify_one();
    }

    pub fn take_ports(&self) -> Option<PortReport> {
        let (service, account, mut uses) = self.ports.lock().take()?;
        Some(PortReport { service, account, uses: uses.take() })
    }

    /// Waits until a new client and service pair is recorded.
    pub async fn wait_for_new_flow(&self) {
        self.new_flow.notified().await;
    }

    /// Returns whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        self.flows.lock().is_empty() && self.ports.lock().is_none() && self.dropped.lock().is_empty()
    }
}

fn truncate_decider(text: &str) -> &str {
    &text[..text.floor_char_boundary(DECIDER_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn connect(traffic: &Traffic, client: usize, destination: &str) {
        traffic.add(TrafficObservation {
            source: format!("spiffe://example.org/ns/default/dc/dc1/svc/client-{client}").parse().unwrap(),
            destination: Name::parse_service("service", destination).unwrap(),
            allowed: 1,
            denied: 0,
            is_allowed: true,
            decider: String::new(),
        });
    }

    #[test]
    fn every_pair_is_reported_although_the_first_ones_stay_busy() {
        let traffic = Traffic::default();
        let mut reported = BTreeSet::new();

        for _ in 0..3 {
            (0..25).for_each(|client| connect(&traffic, client, "web"));
            reported.extend(traffic.take(10, |_| true).into_iter().map(|flow| flow.source));
        }
        assert_eq!(reported.len(), 25);
    }

    #[test]
    fn a_pair_without_room_is_reported_by_its_namespace() {
        let traffic = Traffic::default();
        (0..FLOWS_MAX).chain([0]).for_each(|client| connect(&traffic, client, "web"));
        assert_eq!(traffic.take_dropped(10), [""; 0]);

        connect(&traffic, 0, "shop/cart");
        assert_eq!(traffic.take_dropped(10), ["shop"]);
    }
}
