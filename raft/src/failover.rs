//! Starts an election early when the leader's process has exited.
//!
//! A follower normally waits for the leader's lease and an election timeout, because an unresponsive leader may only be
//! slow. A slow leader's host still accepts connections, so a refused connection is evidence that the leader is down.
//! A mistake cannot violate safety: reads use ReadIndex instead of the lease, and the election starts with a pre-vote.

use std::{error::Error, io, sync::Arc, time::Duration};

use carrack_authority::id::NodeId;
use openraft::{async_runtime::WatchReceiver, errors::Fatal, raft::TransferLeaderRequest};
use tokio::{
    sync::{Mutex, watch},
    time::sleep,
};

use crate::{
    network::{LeaderContact, PeerChannels},
    replica::Raft,
    status::{Leadership, Role},
    tuning::Tuning,
    type_config::{TypeConfig, Vote},
};

/// The number of heartbeat intervals without contact after which a follower probes the leader.
const MISSED_HEARTBEATS: u32 = 2;
/// The delay between the campaigns of two followers. An election on a local network takes less time.
const CAMPAIGN_SPACING: Duration = Duration::from_millis(50);

/// The background task that detects that the leader has exited.
pub(crate) struct FailoverTask {
    pub(crate) raft: Raft,
    pub(crate) channels: Arc<PeerChannels>,
    pub(crate) contact: Arc<LeaderContact>,
    pub(crate) vote_lock: Arc<Mutex<()>>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) tuning: Tuning,
}

impl FailoverTask {
    /// Runs until the replica stops.
    pub(crate) async fn run(mut self) {
        let probe_after = self.tuning.heartbeat * MISSED_HEARTBEATS;
        while self
            .leadership
            .wait_for(|leadership| leadership.role == Role::Follower && leadership.leader.is_some())
            .await
            .is_ok()
        {
            let vote = self.raft.metrics().borrow_watched().vote;
            let leader = NodeId(vote.leader_id.node_id);
            let silence = self.contact.since(leader).unwrap_or_default();
            if silence < probe_after {
                sleep(probe_after - silence).await;
                continue;
            }

            // Once the lease has expired, openraft's election timer takes over.
            let has_lease = vote.committed && silence < self.tuning.election_max;
            if has_lease && self.has_exited(leader).await && self.campaign(vote).await.is_err() {
                return;
            }
            sleep(probe_after).await;
        }
    }

    async fn has_exited(&self, leader: NodeId) -> bool {
        let address = self.leadership.borrow().membership.addresses.get(&leader).cloned();
        let Some(address) = address else { return false };
        let Err(status) = self.channels.read_clock(leader.0, &address).await else { return false };
        is_connection_refused(&status)
            && self.contact.since(leader).is_some_and(|silence| silence >= self.tuning.heartbeat * MISSED_HEARTBEATS)
    }

    /// Releases the lease of the leader of `vote`, and starts an election unless another follower does so first.
    async fn campaign(&self, vote: Vote) -> Result<(), Fatal<TypeConfig>> {
        let leader = vote.leader_id.node_id;
        tracing::info!(leader, "the leader refuses connections; starting an election before its lease expires");

        self.contact.release_lease();
        // In openraft, only a leadership transfer releases a lease. A transfer to another server has no other effect.
        if let Err(error) = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await? {
            tracing::warn!(%error, "cannot release the leader's lease; waiting for it to expire");
        }

        // The highest node ID goes first, because it wins if two servers campaign in the same term.
        let delay = {
            let leadership = self.leadership.borrow();
            leadership
                .membership
                .voters
                .range(leadership.node..)
                .filter(|voter| voter.0 != leader)
                .map(|_| CAMPAIGN_SPACING)
                .sum()
        };
        sleep(delay).await;

        // A campaign after a vote for another follower would depose that follower. The metrics cannot rule this out,
        // because they report a vote only after it is on disk.
        let _no_vote_in_between = self.vote_lock.lock().await;
        let current = self.raft.with_raft_state(|state| *state.vote_ref()).await?;
        if current == vote { self.raft.trigger().elect(true).await } else { Ok(()) }
    }
}

fn is_connection_refused(status: &tonic::Status) -> bool {
    std::iter::successors(status.source(), |error| (*error).source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}
