//! Aggregates the client connections that agents report for their services.

use super::AccessState;
use crate::{
    levels::NAMESPACE_LIMITS,
    outcome::{Outcome, Rejection, WatchKey},
    state::{ApplyContext, ClusterState, check},
    traffic::{DECIDER_BYTES_MAX, FLOW_RETENTION, FLOWS_PER_REPORT_MAX, Flows, TrafficObservation},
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
        seen: &[TrafficObservation],
    ) -> Result<Outcome, Rejection> {
        check::at_most("source-destination pairs in a traffic report", seen.len(), FLOWS_PER_REPORT_MAX)?;
        seen.iter().try_for_each(|seen| {
            check::text(
                "the description of the deciding rule or policy in a traffic report",
                &seen.decider,
                DECIDER_BYTES_MAX,
            )
        })?;
        for seen in seen {
            self.flows.add(seen, change.now);
            if !cluster.supports(NAMESPACE_LIMITS) {
                self.flows.evict_excess();
            }
            change.touch(WatchKey::Flows);
        }
        self.flows.evict_above_shares();
        self.flows.evict_excess();
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn expire_flows(&mut self, change: &mut ApplyContext) {
        if self.flows.expire(change.ended_by.minus(FLOW_RETENTION)) {
            change.touch(WatchKey::Flows);
        }
    }
}
