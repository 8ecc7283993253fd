//! Invariant: when the status of the primary's leader reports no problem, no revoked root, issuer, server or datacenter
//! has a certificate path to the trust bundle of an agent that has the leader's roots. Problems that are unrelated to
//! revocation are ignored, because they are frequent under faults and would hide violations.

use std::collections::BTreeSet;

use carrack_authority::key::Der;
use carrack_client::status::StatusResponse;

use crate::{
    coverage::CoveragePoint,
    invariants::{Invariant, InvariantContext, observations::ClientEvent},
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

pub(crate) struct StatusReportsRevokedTrust;

impl Invariant for StatusReportsRevokedTrust {
    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let ClientEvent::StatusRead { index, status } = event else { return };
        let Some(roots) = roots_if_healthy(status) else { return };
        for agent in context.shared.agents.values() {
            let Some(bundle) = agent.knows().and_then(|caches| caches.followed.bundle()) else { continue };
            if BTreeSet::from_iter(bundle.roots().iter().map(|root| root.made.id.to_string())) == roots {
                check_bundle(context, *index, &agent.host, &bundle.anchors());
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

fn check_bundle(context: &InvariantContext<'_>, index: u64, agent: &str, anchors: &[&Der]) {
    let (shared, now) = (context.shared, context.shared.clock.now());
    let keys = shared.book().stolen.keys_revoked_at(index);
    for credential in keys {
        let Some(presentation) = shared.book().presentation(credential, now) else { continue };
        shared.mark(CoveragePoint::HealthyAfterRevocation);
        if presentation.verifies(anchors, now) {
            let text = format!(
                "the leader's status at index {index} reports no problem, but a leaf that is forged with {credential} \
                 verifies against the bundle of {agent}"
            );
            shared.violate(NAME, text);
        }
    }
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
