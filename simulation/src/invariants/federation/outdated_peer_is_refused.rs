//! Invariant: an agent or a datacenter that is older than the previous release is refused, and receives no rules. It
//! would misread some of them, for example an intention that denies a port. The refusal names the feature level. No other
//! peer is refused for its level.

use carrack_authority::id::FeatureLevel;
use carrack_proto::wan::{Cursor, FollowRequest, Table, wan_client::WanClient};
use tokio::time::timeout;

use super::role_model::DatacenterStatus;
use crate::{
    invariants::revocation::revoked_server_cannot_fence::StolenConnection,
    workloads::RESPONSE_TIMEOUT,
    world::{
        PRIMARY,
        agent::AgentHost,
        datacenter_name,
        shared::{RunContext, Violation},
    },
};

pub(crate) const NAME: &str = "outdated_peer_is_refused";

/// The newest feature level that the servers refuse.
pub(crate) const OUTDATED_LEVEL: FeatureLevel = FeatureLevel(FeatureLevel::OLDEST.0 - 1);

/// Checks that an outdated agent has no trust bundle, and has answered no authorization request.
pub(crate) fn check_agent_is_empty(shared: &RunContext, agent: &AgentHost, decisions: Option<&[bool]>) {
    if agent.caches().is_some_and(|caches| caches.followed.bundle().is_some()) {
        shared.violate(NAME, format!("{} has feature level {OUTDATED_LEVEL}, but received a trust bundle", agent.host));
    }
    if let Some(decisions) = decisions {
        shared.violate(NAME, format!("{} has feature level {OUTDATED_LEVEL}, but decides {decisions:?}", agent.host));
    }
}

/// Checks that an outdated agent can tell its operator why it has no server.
pub(crate) fn check_agent_reports_refusal(agent: &AgentHost) -> Result<(), String> {
    let error = agent.caches().and_then(|caches| caches.followed.last_contact().last_error);
    if error.as_deref().is_some_and(names_level) {
        return Ok(());
    }
    Err(format!("{} does not report its feature level as the cause, but {error:?}", agent.host))
}

/// Requests the intentions as an outdated release of `secondary` does, and returns whether the primary has refused that
/// level. A request that fails for another reason proves nothing.
pub(crate) async fn is_secondary_refused(shared: &RunContext, secondary: usize) -> bool {
    let Some(server) = shared.servers_of(secondary).find_map(|server| server.context()) else { return false };
    let opened = timeout(RESPONSE_TIMEOUT, StolenConnection::open(shared, server, PRIMARY)).await;
    let Ok(Ok(StolenConnection(channel))) = opened else { return false };

    let request =
        FollowRequest { table: Table::Intentions.into(), from: Some(Cursor::default()), reads: OUTDATED_LEVEL.0 };
    match timeout(RESPONSE_TIMEOUT, WanClient::new(channel).follow(request)).await {
        Ok(Ok(_)) => {
            shared.violate(NAME, format!("the primary replicates to a datacenter with feature level {OUTDATED_LEVEL}"));
            false
        }
        Ok(Err(status)) => names_level(status.message()),
        Err(_) => false,
    }
}

/// Checks the statuses of a federation that has no outdated peer.
pub(crate) fn check_none_is_reported(statuses: &[DatacenterStatus]) -> Result<(), Violation> {
    let Some(status) = statuses.iter().find(|status| status.reports("peer_too_old")) else { return Ok(()) };

    let text = format!("{} reports `peer_too_old`, but no peer is outdated", datacenter_name(status.datacenter));
    Err(Violation { invariant: NAME.into(), text })
}

fn names_level(error: &str) -> bool {
    error.contains(&format!("level {OUTDATED_LEVEL}"))
}
