//! Aggregates the client connections that agents report for their services.

use std::sync::Arc;

use super::AccessState;
use crate::{
    access::traffic::{DECIDER_BYTES_MAX, FLOW_RETENTION, FLOWS_PER_REPORT_MAX, Flows, TrafficObservation},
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

        self.flows.evict_above_shares();
        self.flows.evict_excess();
        Ok(Outcome::Done)
    }

    /// Returns the observed connections to the ports of this datacenter's transparent pods.
    pub const fn port_flows(&self) -> &PortFlows {
        &self.port_flows
    }

    pub(in crate::state) fn record_port_flows(
        &mut self,
        change: &mut ApplyContext,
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

        self.port_flows.trim(change.expiry_cutoff.minus(PORT_EDGE_RETENTION));
        change.touch(WatchKey::Flows);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn expire_flows(&mut self, change: &mut ApplyContext) {
        if self.flows.expire(change.expiry_cutoff.minus(FLOW_RETENTION)) {
            change.touch(WatchKey::Flows);
        }
    }
}
