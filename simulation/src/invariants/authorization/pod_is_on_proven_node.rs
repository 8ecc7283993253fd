//! Invariant: an agent obtains a pod's identity only if the pod runs on the node that the agent proved at its login,
//! whatever the agent's name is. The identity is that of the pod's service account.

use crate::{
    coverage::CoveragePoint,
    invariants::{Invariant, InvariantContext, observations::ClientEvent},
};

const NAME: &str = "pod_is_on_proven_node";

pub(crate) struct PodIsOnProvenNode;

impl Invariant for PodIsOnProvenNode {
    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let ClientEvent::PodDecided { agent_node, pod, identities, .. } = event else { return };
        match &identities[..] {
            [] if pod.node == *agent_node => {}
            [] => context.shared.mark(CoveragePoint::ForeignPodRefused),
            [identity] if pod.node == *agent_node && identity.ends_with(&format!("/svc/{}", pod.account)) => {
                context.shared.mark(CoveragePoint::PodIdentified);
            }
            _ => context.shared.violate(NAME, format!("the agent on {agent_node} obtained {identities:?} for {pod:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        invariants::testing::InvariantFixture,
        world::kubernetes::{PodState, ScheduledPod},
    };

    fn decide(node: &str, identities: &[&str]) -> InvariantFixture {
        let pod = Box::new(ScheduledPod {
            uid: "u".into(),
            account: "web".into(),
            node: node.into(),
            state: PodState::Running,
            withdrawals: 0,
            was_token_revoked: false,
        });
        let fixture = InvariantFixture::new();
        let identities = identities.iter().map(ToString::to_string).collect();
        let event = ClientEvent::PodDecided { datacenter: 0, agent_node: "n1".into(), pod, identities };

        PodIsOnProvenNode.on_client_event(&fixture.context(), &event);
        fixture
    }

    #[test]
    fn detects_the_identity_of_another_nodes_pod_or_of_another_account() {
        decide("n1", &["spiffe://a/svc/web"]).assert_holds();
        decide("n2", &[]).assert_holds();
        decide("n2", &["spiffe://a/svc/web"]).assert_violated(NAME);
        decide("n1", &["spiffe://a/svc/api"]).assert_violated(NAME);
    }
}
