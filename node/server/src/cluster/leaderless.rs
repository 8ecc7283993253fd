//! Searches for the other servers while this server has no contact with a leader, and reports where each was found.
//! This is also how a server that was removed while it was down learns of its removal: the others reject its Raft
//! connections, and one of them reports the removal.

use std::{sync::Arc, time::Duration};

use carrack_authority::{State, WatchKey, cluster::member::Member};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    discovery::{DiscoveryError, DiscoveryResponse, DiscoveryResults, PeerDiscovery},
    quorum_check::name,
};
use crate::reconciler::{Step, StepError, Task, TaskScope};

/// Time without a leader before this server queries the others. This is longer than an election takes.
const SEARCH_AFTER: Duration = Duration::from_secs(3);
/// Time without a leader before the problem is reported to the operator. By then, the servers that were found should
/// have elected one.
const REPORT_AFTER: Duration = Duration::from_secs(15);
/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The name of this task in `status`.
pub const NAME: &str = "find the other servers";

/// The task that searches for the other servers while no leader is known.
pub struct LeaderlessTask {
    pub replica: Replica,
    pub search: Arc<PeerDiscovery>,
    pub since: Mutex<Option<Instant>>,
}

impl Task for LeaderlessTask {
    fn name(&self) -> &'static str {
        NAME
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let Some(since) = self.leaderless_since() else { return Ok(Step::Idle(CHECK_INTERVAL)) };
            if self.search.peers.removal().is_some() || self.replica.exclusion_reason().is_some() {
                return Ok(Step::Idle(CHECK_INTERVAL));
            }
            if since.elapsed() < SEARCH_AFTER || observed.state.cluster().member(self.search.own.node).is_none() {
                return Ok(Step::Idle(CHECK_INTERVAL));
            }

            let results = self.search.discover(&observed.state, self.replica.unapplied()).await;
            if let Some(removed) = removal_message(&observed.state, &self.search, &results) {
                self.search.peers.record_removal(removed);
                return Ok(Step::Idle(CHECK_INTERVAL));
            }

            if since.elapsed() < REPORT_AFTER || self.leaderless_since().is_none() {
                return Ok(Step::Idle(CHECK_INTERVAL));
            }
            let voters = self.replica.subscribe().borrow().membership.voters.len();
            Err(report(&observed.state, &self.search, voters, &results).into())
        }
        .boxed()
    }
}

impl LeaderlessTask {
    /// Returns the time since which this server has had no contact with a leader, or `None` if it has contact.
    fn leaderless_since(&self) -> Option<Instant> {
        let mut since = self.since.lock();
        if self.replica.reachable_leader().is_some() {
            *since = None;
            return None;
        }
        Some(*since.get_or_insert_with(Instant::now))
    }
}

/// Returns an error message if a server of this datacenter reports that this server was removed.
fn removal_message(state: &State, search: &PeerDiscovery, results: &DiscoveryResults) -> Option<String> {
    let from_own_cluster = results.values().flatten().filter(|response| response.server.cluster == search.own.cluster);
    let response = from_own_cluster.into_iter().find(|response| response.removed_at.is_some())?;

    let reporter = name(state, response.server.node);
    let removed_at = response.removed_at?;
    Some(format!(
        "server {reporter} reports that this server was removed at {removed_at}. Its ID is never used again, and it \
         no longer serves requests. To rejoin, run `carrack token join --node <name>` on that server, and start this \
         one with `--join` and an empty data directory"
    ))
}

/// Describes where each server was found, and what the operator should do. The advice must never be to discard a
/// server's data, because restoring the quorum may need it.
fn report(state: &State, search: &PeerDiscovery, voters: usize, results: &DiscoveryResults) -> String {
    let own = state.cluster().member(search.own.node).map(|member| &member.addresses);
    let moved = own.filter(|recorded| **recorded != search.addresses).map_or_else(String::new, |recorded| {
        let configured = &search.addresses.raft;
        format!(" This server is recorded at {}, and configured to be at {configured}.", recorded.raft)
    });

    let others = state.cluster().members().filter(|member| member.node != search.own.node);
    let others: Vec<String> = others.map(|member| describe_member(member, results)).collect();

    let is_recorded = |address: &str| state.cluster().members().any(|member| member.addresses.grpc == address);
    let configured = search.configured.iter().filter(|address| !is_recorded(address));
    let configured: Vec<String> =
        configured.filter_map(|address| Some(describe_configured_address(address, results.get(address)?))).collect();

    format!(
        "this server knows no leader: {} of the {voters} voters must be running and able to reach each \
         other.{moved} {}.{} Start the servers that are down. If their addresses have changed, start each with \
         `--server-address HOST[:8503]`, set to the address of a running server. Keep every data directory: the \
         datacenter needs their contents to recover",
        voters / 2 + 1,
        others.join("; "),
        if configured.is_empty() {
            String::new()
        } else {
            format!(" Configured addresses: {}.", configured.join("; "))
        }
    )
}

fn describe_member(member: &Arc<Member>, results: &DiscoveryResults) -> String {
    let Member { name, addresses, .. } = &**member;
    let is_from_member = |response: &DiscoveryResponse| response.server.node == member.node;
    let found = results.iter().find(|(_, response)| response.as_ref().is_ok_and(is_from_member));

    match (found, results.get(&addresses.grpc)) {
        (Some((address, _)), _) if *address == addresses.grpc => format!("{name} responds at {address}"),
        (Some((address, _)), _) => format!("{name} is recorded at {}, but responds at {address}", addresses.grpc),
        (None, Some(Err(reason))) => {
            format!("{name} is recorded at {}, but does not respond there: {reason}", addresses.grpc)
        }
        (None, _) => format!("{name} is recorded at {}, but another server responds there", addresses.grpc),
    }
}

fn describe_configured_address(address: &str, response: &Result<DiscoveryResponse, DiscoveryError>) -> String {
    match response {
        Ok(response) => format!("{address} is {}", response.server),
        Err(reason) => format!("{address} does not respond: {reason}"),
    }
}
