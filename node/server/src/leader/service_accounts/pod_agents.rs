//! Selects the pod agents whose pods the leader reads in a round. Each Kubernetes namespace has a bounded part of the
//! round, so that one namespace cannot delay the checks of the others, or those of service accounts, for long.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::{
    State,
    cluster::agent::{Agent, ProvenPod},
    roots::party::PartyId,
    spiffe::Name,
};

use super::{AccountLogins, Credential, LoginSource, is_kubernetes};

/// Maximum number of disconnected agents of one namespace in a round.
const DISCONNECTED_PER_ROUND_MAX: usize = 256;
/// Maximum number of connected agents of one namespace in a round. A force-deleted pod's agent stays connected if its
/// kubelet fails to stop it.
const CONNECTED_PER_ROUND_MAX: usize = 16;

type PodAgent<'a> = (&'a Arc<Agent>, &'a Arc<ProvenPod>);

/// The pod agents that share a limit.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AgentGroup {
    is_connected: bool,
    namespace: String,
}

/// The position of the leader's checks in each group of pod agents.
#[derive(Default)]
pub(super) struct PodSchedule {
    last_selected: BTreeMap<AgentGroup, Name>,
}

impl PodSchedule {
    /// Returns the pods to check in the next round, starting with those of disconnected agents.
    pub(super) fn next_round(&mut self, state: &State) -> Vec<AccountLogins> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (agent, pod) in state.cluster().pod_agents().filter(|(_, pod)| is_kubernetes(state, &pod.method)) {
            let is_connected = is_connected(state, agent);
            groups.entry(AgentGroup { is_connected, namespace: pod.namespace.clone() }).or_default().push((agent, pod));
        }

        self.last_selected.retain(|group, _| groups.contains_key(group));
        let selected = groups.into_iter().flat_map(|(group, agents)| self.select(group, agents));

        selected
            .map(|(agent, pod)| AccountLogins {
                method: pod.method.clone(),
                source: LoginSource::Pod(pod.clone()),
                credentials: vec![(Credential::Agent(agent.clone()), None)],
            })
            .collect()
    }

    /// Continues after the group's previous selection, and wraps around. `agents` must be ordered by name.
    fn select<'a>(&mut self, group: AgentGroup, mut agents: Vec<PodAgent<'a>>) -> Vec<PodAgent<'a>> {
        if let Some(last) = self.last_selected.get(&group) {
            let start = agents.partition_point(|(agent, _)| agent.node <= *last);
            agents.rotate_left(start);
        }
        agents.truncate(if group.is_connected { CONNECTED_PER_ROUND_MAX } else { DISCONNECTED_PER_ROUND_MAX });

        if let Some((last, _)) = agents.last() {
            self.last_selected.insert(group, last.node.clone());
        }
        agents
    }
}

fn is_connected(state: &State, agent: &Agent) -> bool {
    let party = state.roots().parties().find(&PartyId::Agent(agent.node.clone()));
    party.is_some_and(|party| party.disconnected_for(state.now()).is_none())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use carrack_authority::{
        cluster::agent::pod_agent_name,
        id::{Digest, Revision},
        time::Timestamp,
    };

    use super::*;

    fn agent(number: usize) -> Arc<Agent> {
        Arc::new(Agent {
            node: pod_agent_name(&format!("{number:04}")).unwrap(),
            public_key: Digest([0; 32]),
            joined_at: Timestamp::EPOCH,
            created: Revision(1),
            modified: Revision(1),
        })
    }

    #[test]
    fn a_large_namespace_has_a_bounded_part_of_each_round_and_no_pod_starves() {
        let method = Name::parse("auth method", "k8s").unwrap();
        let pod = Arc::new(ProvenPod { method, namespace: "shop".into(), name: "web".into(), uid: "u".into() });
        let mut schedule = PodSchedule::default();

        for (is_connected, limit) in [(false, DISCONNECTED_PER_ROUND_MAX), (true, CONNECTED_PER_ROUND_MAX)] {
            let agents: Vec<_> = (0..=2 * limit).map(agent).collect();
            let mut checked = BTreeSet::new();

            for _ in 0..3 {
                let group = AgentGroup { is_connected, namespace: "shop".into() };
                let selected = schedule.select(group, agents.iter().map(|agent| (agent, &pod)).collect());
                assert_eq!(selected.len(), limit);
                checked.extend(selected.into_iter().map(|(agent, _)| &agent.node));
            }
            assert_eq!(checked.len(), agents.len());
        }
    }
}
