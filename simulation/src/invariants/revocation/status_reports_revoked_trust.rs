//! Invariant: when the status of the primary's leader reports no problem, no revoked root, issuer, server or datacenter
//! has a certificate path to the trust bundle of any agent. If the agent is stopped or has an outdated bundle, the
//! status has the same time to name it as in `harm_is_reported`. Problems that are unrelated to revocation are ignored,
//! because they are frequent under faults and would hide violations.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_agent::state_cache::CachedBundle;
use carrack_authority::{key::Der, time::Timestamp};
use carrack_client::status::StatusResponse;

use crate::{
    coverage::CoveragePoint,
    invariants::{
        Invariant, InvariantContext,
        observations::ClientEvent,
        waits::harm_is_reported::{Harm, UNREPORTED_MAX, check_causes, is_reported},
    },
    workloads::Credential,
    world::shared::RunContext,
};

const NAME: &str = "status_reports_revoked_trust";
/// The status problem codes that can mean that a revoked key is still trusted. The last two are included because they
/// hide all other problems of a server.
const PROBLEMS: [&str; 6] = [
    "root_compromised",
    "revoked_issuer_trusted",
    "removed_datacenter_trusted",
    "cross_signatures_unknown",
    "server_removed",
    "primary_superseded",
];

/// The interval between two reads of the status.
pub(crate) const READ_INTERVAL: Duration = Duration::from_millis(700);
/// The shortest lease of a connected agent: certificates last at least an hour, and are renewed after 55 % of that.
const LEASE_MIN: Duration = Duration::from_secs(25 * 60);

#[derive(Default)]
pub(crate) struct StatusReportsRevokedTrust {
    /// The last trust bundle on each agent's host, and the last time at which the agent was connected.
    bundles: BTreeMap<String, (Arc<CachedBundle>, Timestamp)>,
    /// The time for which the status has omitted each outdated agent that accepts a revoked key.
    unreported_for: BTreeMap<String, Duration>,
}

impl Invariant for StatusReportsRevokedTrust {
    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let ClientEvent::StatusRead { index, status } = event else { return };
        let shared = context.shared;
        check_causes(shared, status);

        let Some(roots) = roots_if_healthy(status) else { return };
        for (host, (bundle, connected_at)) in &self.bundles {
            let Some(credential) = find_accepted_key(shared, *index, &bundle.anchors()) else {
                self.unreported_for.remove(host);
                continue;
            };

            let agent = &shared.agents[host];
            let now = shared.clock.now().max(shared.cluster_time(agent.datacenter).unwrap_or_default());
            let is_leased = now < connected_at.plus(LEASE_MIN);
            // The operator has dismissed the agents of a revoked datacenter.
            let is_dismissed = shared.workload_record().takeover.detached.contains(&agent.datacenter);

            let unreported_for = self.unreported_for.entry(host.clone()).or_default();
            if is_leased && !is_dismissed && !is_reported(&status.problem_details, agent, Harm::AcceptsRevokedKey) {
                *unreported_for += READ_INTERVAL;
            }

            let is_current =
                BTreeSet::from_iter(bundle.roots().iter().map(|root| root.material.id.to_string())) == roots;
            if is_current || *unreported_for > UNREPORTED_MAX {
                let text = format!(
                    "the leader's status at index {index} reports no problem, but a leaf that is forged with \
                     {credential} verifies against the bundle of {host}"
                );
                shared.violate(NAME, text);
            }
        }
    }

    fn on_step_end(&mut self, context: &InvariantContext<'_>) {
        for agent in context.shared.agents.values().filter(|agent| agent.connection().is_some()) {
            if let Some(bundle) = agent.caches().and_then(|caches| caches.followed.bundle()) {
                self.bundles.insert(agent.host.clone(), (bundle, context.shared.clock.now()));
            }
        }
    }
}

/// Returns the IDs of the roots in a leader's status, unless the status has one of the [`PROBLEMS`].
fn roots_if_healthy(status: &StatusResponse) -> Option<BTreeSet<String>> {
    let has_problem = status.problem_details.iter().any(|problem| PROBLEMS.contains(&problem.code.as_str()));
    let ca = status.ca.as_ref().filter(|_| status.role == "leader" && !has_problem)?;
    Some(ca.roots.iter().map(|root| root.id.clone()).collect())
}

/// Returns a key that was revoked at `index`, and with which an attacker can forge a leaf that leads to `anchors`.
fn find_accepted_key(shared: &RunContext, index: u64, anchors: &[&Der]) -> Option<Credential> {
    let now = shared.clock.now();
    let keys = shared.workload_record().stolen.keys_revoked_at(index);

    keys.into_iter().find(|credential| {
        let Some(presentation) = shared.workload_record().presentation(*credential, now) else { return false };
        shared.mark(CoveragePoint::HealthyAfterRevocation);
        presentation.verifies(anchors, now)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_problem_about_remaining_trust_excuses_a_path() {
        let roots = |code: &str| {
            let status = json!({
                "Datacenter": "dc1", "TrustDomain": "a.test", "NodeId": 1, "NodeName": "a", "Role": "leader", "Term": 1,
                "Ca": {"Roots": [{"Id": "01"}]}, "ProblemDetails": [{"Code": code, "Message": ""}],
            });
            roots_if_healthy(&serde_json::from_value(status).unwrap())
        };
        assert_eq!(roots("server_unreachable"), Some(["01".to_owned()].into()));
        assert_eq!(roots("root_compromised"), None);
    }
}
