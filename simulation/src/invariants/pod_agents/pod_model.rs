//! Finds a pod's records by their names, independently of the links that the state machine uses to delete them.

use carrack_authority::State;

use crate::world::injected_pod::InjectedPod;

/// The number of a pod's records in each table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PodRecords {
    pub(crate) agents: usize,
    pub(crate) tokens: usize,
    pub(crate) instances: usize,
}

impl PodRecords {
    pub(crate) fn count(state: &State, pod: InjectedPod) -> Self {
        let agent_name = pod.agent_name();
        let service = pod.name();
        let identities = state.access().acl().tokens().flat_map(|token| &token.service_identities);

        Self {
            agents: state.cluster().agents().filter(|agent| agent.node.as_str() == agent_name).count(),
            tokens: identities.filter(|identity| identity.service.as_str() == service).count(),
            instances: state.catalog().instances().filter(|stored| stored.node.as_str() == agent_name).count(),
        }
    }
}
