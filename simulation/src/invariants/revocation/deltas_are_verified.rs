//! Invariant: an agent can apply every delta that a server sends, and accepts a rebuilt CRL only if its signature
//! verifies. After a mismatch, it requests no deltas for an hour. Source: docs/internals/crls.md, "Deltas".
//!
//! The fallback hides a wrong delta from clients, so this check reads the agent's metrics.

use std::collections::BTreeMap;

use carrack_base::telemetry::{labels::DeltaOutcome, metrics::Metrics};

use crate::{
    coverage::CoveragePoint,
    world::{agent::AgentHost, shared::RunContext},
};

const NAME: &str = "deltas_are_verified";
const FALLBACK_MICROS: u64 = 3_600_000_000;

/// The history of each agent process, by host and incarnation.
#[derive(Default)]
pub(crate) struct DeltasAreVerified(BTreeMap<(String, u32), DeltaHistory>);

#[derive(Default)]
struct DeltaHistory {
    counts: DeltaCounts,
    /// The number of the connection that delivered the first delta.
    first_connection: Option<u32>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct DeltaCounts {
    crls: u64,
    revoked_leaves: u64,
    mismatches: u64,
}

impl DeltasAreVerified {
    pub(crate) fn check(&mut self, shared: &RunContext, agent: &AgentHost) {
        let Some(caches) = agent.caches() else { return };
        let counts = DeltaCounts::from_metrics(&caches.metrics);
        let history = self.0.entry((agent.host.clone(), agent.starts())).or_default();
        if history.counts == counts {
            return;
        }

        if let Some(violation) = counts.find_violation(agent.has_crl_fault(), shared.clock.micros()) {
            let error = caches.followed.last_contact().last_error.unwrap_or_else(|| "none".into());
            shared.violate(NAME, format!("{} {violation}; last error: {error}", agent.host));
        }

        history.counts = counts;
        history.mark_coverage(shared, agent);
    }
}

impl DeltaHistory {
    fn mark_coverage(&mut self, shared: &RunContext, agent: &AgentHost) {
        if self.counts.mismatches > 0 {
            shared.mark(CoveragePoint::DeltaFallback);
            return;
        }

        if self.counts.crls > 0 {
            shared.mark(CoveragePoint::CrlRebuilt);
        }
        if self.counts.revoked_leaves > 0 {
            shared.mark(CoveragePoint::RevokedLeavesRebuilt);
        }

        let connection = agent.all_connections();
        if *self.first_connection.get_or_insert(connection) != connection {
            shared.mark(CoveragePoint::DeltaAfterReconnect);
        }

        let server = agent.connection().and_then(|connection| shared.servers.get(&connection.server)?.context());
        if server.is_some_and(|server| server.replica.state().state.recovery().takeover().is_some()) {
            shared.mark(CoveragePoint::DeltaAfterTakeover);
        }
    }
}

impl DeltaCounts {
    fn from_metrics(metrics: &Metrics) -> Self {
        Self {
            crls: metrics.list_deltas(DeltaOutcome::RebuiltCrl),
            revoked_leaves: metrics.list_deltas(DeltaOutcome::RebuiltRevokedLeaves),
            mismatches: metrics.list_deltas(DeltaOutcome::Mismatch),
        }
    }

    const fn find_violation(self, has_crl_fault: bool, elapsed_micros: u64) -> Option<&'static str> {
        if !has_crl_fault && self.mismatches > 0 {
            Some("could not rebuild a list from its server's deltas")
        } else if has_crl_fault && self.crls > 0 {
            Some("accepted a rebuilt CRL whose signature it cannot verify")
        } else if self.mismatches > 1 + elapsed_micros / FALLBACK_MICROS {
            Some("requested deltas again within an hour of a mismatch")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_wrong_delta_an_unverified_crl_and_a_repeated_mismatch() {
        let mismatch = DeltaCounts { mismatches: 1, ..DeltaCounts::default() };
        assert!(mismatch.find_violation(false, 0).is_some());
        assert!(mismatch.find_violation(true, 0).is_none());

        let rebuilt = DeltaCounts { crls: 1, ..DeltaCounts::default() };
        assert!(rebuilt.find_violation(true, 0).is_some());
        assert!(rebuilt.find_violation(false, 0).is_none());

        let repeated = DeltaCounts { mismatches: 2, ..DeltaCounts::default() };
        assert!(repeated.find_violation(true, 0).is_some());
        assert!(repeated.find_violation(true, FALLBACK_MICROS).is_none());
    }
}
