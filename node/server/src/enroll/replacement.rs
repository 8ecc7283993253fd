//! Removes the member that a server was before it lost its disk, so that the server can join under the same name.

use std::time::Duration;

use carrack_authority::{Command, WatchKey, cluster::member::Member};
use carrack_base::log;
use carrack_raft::Replica;
use tokio::time::{Instant, sleep};

use crate::{
    cluster::quorum_check::RemainingVoters,
    reconciler::{StepError, propose},
};

/// How long the member must stay unreachable. One failed probe could be a restart or a lost packet.
const UNREACHABLE_MIN: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the leader to complete the removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);

/// Removes `former` if it is unreachable and a majority of the other voters responds. Returns once it is removed.
pub async fn remove_former_member(replica: &Replica, former: &Member) -> Result<(), StepError> {
    let node = former.node;
    let name = &former.name;

    if !former.is_leaving {
        ensure_unreachable(replica, former).await?;

        let reachable = replica.reachable_voters().await;
        let voters = replica.subscribe().borrow().membership.voters.clone();
        let remaining =
            RemainingVoters::without(node, &replica.state().state, &voters, |voter| reachable.contains(voter));
        if let Some(reason) = remaining.removal_blocker() {
            return Err(format!("cannot replace the member `{name}` yet: {reason}").into());
        }

        propose(replica, Command::RequestRemoval { node }).await?;
        log::warn!(%node, %name, "removing an unreachable member, because a server with an empty disk has its name");
    }

    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    while Instant::now() < deadline {
        let applied = replica.state();
        if applied.state.cluster().member(node).is_none() {
            return Ok(());
        }
        replica.wait_for(WatchKey::Members, applied.state.modified(&WatchKey::Members), deadline).await?;
    }

    Err(format!("the former member `{name}` is still being removed; see `carrack status` on the leader").into())
}

async fn ensure_unreachable(replica: &Replica, former: &Member) -> Result<(), StepError> {
    let deadline = Instant::now() + UNREACHABLE_MIN;
    let address = &former.addresses.raft;
    while !replica.is_reachable(former.node, address).await {
        if Instant::now() >= deadline {
            return Ok(());
        }
        sleep(PROBE_INTERVAL).await;
    }

    let name = &former.name;
    Err(format!("a member named `{name}` is running at {address}; stop it, or give the new server another node_name")
        .into())
}
