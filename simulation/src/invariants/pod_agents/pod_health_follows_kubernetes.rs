//! Invariant: a pod's instances eventually pass exactly if the pod is ready and selected, despite delays and gaps in the
//! servers' watches, and although another pod reports the same address.

use carrack_authority::catalog::CheckStatus;

use crate::world::{PRIMARY, injected_pod::InjectedPod, shared::RunContext};

pub(crate) const NAME: &str = "pod_health_follows_kubernetes";

/// Checks the catalog that the leader serves to the pod's clients.
pub(crate) fn check(shared: &RunContext, pod: InjectedPod, should_serve: bool) -> Result<(), String> {
    let leader = shared.oldest_leader(PRIMARY).and_then(|host| shared.servers[&host].context());
    let applied = leader.ok_or("the datacenter has no leader")?.replica.state();

    let node = pod.agent_name();
    let instances = applied.state.catalog().instances().filter(|stored| stored.node.as_str() == node);
    let statuses = Vec::from_iter(instances.map(|stored| stored.instance.status()));

    let expected = if should_serve { CheckStatus::Passing } else { CheckStatus::Critical };
    if statuses != [expected; 2] {
        return Err(format!("the instances of {} are {statuses:?}, but should be {expected:?}", pod.name()));
    }
    Ok(())
}
