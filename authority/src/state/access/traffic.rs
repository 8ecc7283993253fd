//! Aggregates the client connections that agents report for their services.

use std::sync::Arc;

use super::AccessState;
use crate::{
    access::{
        dropped_traffic::{DROPS_PER_COMMAND_MAX, DroppedTraffic, TrafficScope},
        traffic::{DECIDER_BYTES_MAX, FLOW_RETENTION, FLOWS_PER_REPORT_MAX, Flows, TrafficObservation},
    },
    levels::DROPPED_TRAFFIC,
    outcome::{Outcome, Rejection, WatchKey},
    state::{ApplyContext, ClusterState, check, replay::NAMESPACE_LIMITS},
    transparent::{
        edge::{PORT_EDGE_RETENTION, PORT_EDGES_PER_REPORT_MAX, PortFlow, PortFlows, PortObservation},
        policy::OBJECT_NAME_BYTES_MAX,
    },
};

impl AccessState {
    /// Returns the observed service-to-service traffic in this datacenter.
    pub const fn flows(&self) -> &Flows {
        &self.flows
    }

    pub(in crate::state) fn record_flows(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        observations: &[TrafficObservation],
    ) -> Result<Outcome, Rejection> {
        check::at_most("source-destination pairs in a traffic report", observations.len(), FLOWS_PER_REPORT_MAX)?;
        for observation in observations {
            let what = "the description of the deciding rule or policy in a traffic report";
            check::text(what, &observation.decider, DECIDER_BYTES_MAX)?;
        }

        for observation in observations {
            self.flows.add(observation, change.now);
            if !cluster.supports(NAMESPACE_LIMITS) {
                self.flows.evict_excess();
            }
            change.touch(WatchKey::Flows);
        }

        let mut evicted = self.flows.evict_above_shares();
        evicted.extend(self.flows.evict_excess());
        if cluster.supports(DROPPED_TRAFFIC) && !evicted.is_empty() {
            self.put_drops(change, evicted.iter().map(|name| TrafficScope::Pairs(name.namespace().into())));
        }
        Ok(Outcome::Done)
    }

    /// Returns the observed connections to the ports of this datacenter's transparent pods.
    pub const fn port_flows(&self) -> &PortFlows {
        &self.port_flows
    }

    pub(in crate::state) fn record_port_flows(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        observations: &[PortObservation],
    ) -> Result<Outcome, Rejection> {
        check::at_most("ports in a traffic report", observations.len(), PORT_EDGES_PER_REPORT_MAX)?;
        for edge in observations.iter().map(|observation| &observation.edge) {
            check::text("the namespace in a traffic report", &edge.namespace, OBJECT_NAME_BYTES_MAX)?;
            check::text("the service account in a traffic report", &edge.account, OBJECT_NAME_BYTES_MAX)?;
        }

        for observation in observations.iter().cloned() {
            self.port_flows.put(Arc::new(PortFlow { observation, last_at: change.now, modified: change.revision() }));
        }

        let evicted = self.port_flows.trim(change.expiry_cutoff.minus(PORT_EDGE_RETENTION));
        if cluster.supports(DROPPED_TRAFFIC) && !evicted.is_empty() {
            self.put_drops(change, evicted.into_iter().map(TrafficScope::Edges));
        }

        change.touch(WatchKey::Flows);
        Ok(Outcome::Done)
    }

    /// Returns where a limit has dropped flows or edges.
    pub const fn dropped_traffic(&self) -> &DroppedTraffic {
        &self.dropped_traffic
    }

    pub(in crate::state) fn record_dropped_traffic(
        &mut self,
        change: &mut ApplyContext,
        scopes: &[TrafficScope],
    ) -> Result<Outcome, Rejection> {
        check::at_most("namespaces with dropped traffic", scopes.len(), DROPS_PER_COMMAND_MAX)?;
        for scope in scopes {
            check::text("the namespace in a traffic report", scope.namespace(), OBJECT_NAME_BYTES_MAX)?;
        }

        self.put_drops(change, scopes.iter().cloned());
        change.touch(WatchKey::Flows);
        Ok(Outcome::Done)
    }

    fn put_drops(&mut self, change: &ApplyContext, scopes: impl Iterator<Item = TrafficScope>) {
        for scope in scopes {
            self.dropped_traffic.put(scope, change.now);
        }

        // No read looks back further than the edges are retained.
        self.dropped_traffic.trim(change.expiry_cutoff.minus(PORT_EDGE_RETENTION));
    }

    pub(in crate::state) fn expire_flows(&mut self, change: &mut ApplyContext) {
        if self.flows.expire(change.expiry_cutoff.minus(FLOW_RETENTION)) {
            change.touch(WatchKey::Flows);
        }
    }
}
