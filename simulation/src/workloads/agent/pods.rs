//! Simulates pods that fetch their identity from their node's agent. A compromised agent can report any pod's UID, so
//! the programs also connect from the cgroups of other nodes' pods.

use rand::{RngExt, seq::IteratorRandom};
use tokio::time::timeout;
use tonic::Code;

use super::{
    AgentWorker,
    programs::{RESPONSE_TIMEOUT, fetch_svids, programs},
};
use crate::{
    invariants::observations::{ClientEvent, Observation},
    world::agent::AgentHost,
};

/// Returns the name of the agent's Kubernetes node, which differs from the agent's own name.
pub(crate) fn node_of(agent: &AgentHost) -> String {
    format!("node-of-{}", agent.name)
}

pub(super) async fn run(mut worker: AgentWorker) {
    while worker.should_continue().await {
        let shared = worker.shared.clone();
        let agent = worker.agent.clone();
        let Some((service, _)) = programs(&shared).into_iter().choose(&mut worker.random) else { continue };

        // Another node has the same name as this agent.
        let datacenter = agent.datacenter;
        let agent_node = node_of(&agent);
        let node = if worker.random.random_ratio(1, 2) { &agent_node } else { &agent.name };
        let pod = Box::new(shared.kubernetes.schedule_pod(datacenter, &format!("{service}-{node}"), &service, node));

        let response = timeout(RESPONSE_TIMEOUT, fetch_svids(agent.sockets.for_pod(&pod.uid))).await;
        shared.count_operation("identity of a pod", matches!(response, Ok(Ok(_))));

        let identities = match response {
            Ok(Ok(svids)) => svids.into_iter().map(|svid| svid.spiffe_id).collect(),
            Ok(Err(status)) if status.code() == Code::PermissionDenied => Vec::new(),
            _ => continue,
        };
        shared.observe(Observation::Client(ClientEvent::PodDecided { datacenter, agent_node, pod, identities }));
    }
}
