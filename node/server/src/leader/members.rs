//! Reconciles the Raft membership with the servers in the replicated state, one safety-checked change at a time.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::NodeId,
    plan::members::{MemberAction, RaftMembership, plan},
    roots::root::Ca,
    text::error_text::variant_words,
};
use carrack_base::log;
use carrack_raft::{AppliedState, Replica, Replication, Status};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use crate::{
    cluster::quorum_check::{RemainingVoters, name},
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// Interval for polling replication lag while nothing else changes. No event signals that a learner has caught up.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A server that has not responded for this long is considered down. As a voter it would count toward the quorum size
/// without voting.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of one membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The leader task that keeps the Raft membership in sync with the server records.
pub struct MembersTask {
    pub replica: Replica,
}

impl Task for MembersTask {
    fn name(&self) -> &'static str {
        "members"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Members, WatchKey::Roots(Ca::Mesh), WatchKey::Roots(Ca::Server)]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let status = self.replica.status();
            let Some(action) = plan(&observed.state, &membership(&status)) else {
                return Ok(Step::Idle(LAG_POLL_INTERVAL));
            };

            log_action(&action);
            self.act(action, &observed.state, &status).await?;
            Ok(Step::Acted)
        }
        .boxed()
    }
}

impl MembersTask {
    async fn act(&self, action: MemberAction, state: &State, status: &Status) -> Result<(), StepError> {
        let membership_id = status.leadership.membership.id;
        let deadline = Instant::now() + CHANGE_TIMEOUT;

        match action {
            MemberAction::FinishJoint => self.replica.finish_joint(membership_id, deadline).await?,
            MemberAction::AddLearner { node, address } => {
                self.replica.add_learner(node, &address, membership_id, deadline).await?
            }
            MemberAction::Promote { node } => self.replica.promote(node, membership_id, deadline).await?,
            MemberAction::SetAddress { node, address } => {
                self.replica.set_address(node, &address, membership_id, deadline).await?
            }
            MemberAction::TransferLeadership { to } => self.replica.transfer_leadership(to, deadline).await?,
            MemberAction::RemoveFromRaft { node } => {
                // Probe the voters now. If one has just gone down, the change could never commit and the cluster would
                // lose its leader.
                let reachable = self.replica.reachable_voters().await;
                let voters = &status.leadership.membership.voters;
                if let Some(reason) =
                    RemainingVoters::without(node, state, voters, |voter| reachable.contains(voter)).removal_blocker()
                {
                    return Err(removal_blocked(state, node, &reason));
                }
                self.replica.remove(node, membership_id, deadline).await?;
            }
            MemberAction::Hold { node, .. } => {
                let voters = &status.leadership.membership.voters;
                let remaining = RemainingVoters::without(node, state, voters, |voter| is_reachable(status, *voter));
                // The plan may be outdated. If the voters respond by now, the next step removes the server.
                let reason = remaining
                    .removal_blocker()
                    .unwrap_or_else(|| "a majority of the remaining voters was unreachable a moment ago".into());
                return Err(removal_blocked(state, node, &reason));
            }
            MemberAction::RemoveServer { node, expected } => {
                drop(propose(&self.replica, Command::RemoveServer { node, expected }).await?);
            }
        }
        Ok(())
    }
}

fn log_action(action: &MemberAction) {
    let node = match action {
        MemberAction::Hold { .. } => return,
        MemberAction::FinishJoint => None,
        MemberAction::AddLearner { node, .. }
        | MemberAction::Promote { node }
        | MemberAction::SetAddress { node, .. }
        | MemberAction::TransferLeadership { to: node }
        | MemberAction::RemoveFromRaft { node }
        | MemberAction::RemoveServer { node, .. } => Some(node.0),
    };
    log::info!(action = %variant_words(action), node, "changing the Raft membership");
}

fn removal_blocked(state: &State, node: NodeId, reason: &str) -> StepError {
    format!("{} is not removed yet, keep it running: {reason}", name(state, node)).into()
}

/// Returns whether a voter counts as reachable when planning membership changes. It must be this leader, or have a
/// known replication lag.
fn is_reachable(status: &Status, voter: NodeId) -> bool {
    voter == status.leadership.node || status.replication.get(&voter).and_then(known_lag).is_some()
}

/// Returns how many log entries a server is behind. Returns `None` if it has not responded recently or has not
/// replicated any entry.
fn known_lag(replication: &Replication) -> Option<u64> {
    let is_responsive = replication.since_last_ack.is_some_and(|ago| ago <= LIVENESS_TIMEOUT);
    (is_responsive && replication.matched.is_some()).then_some(replication.behind)
}

fn membership(status: &Status) -> RaftMembership {
    let leadership = &status.leadership;
    let view = &status.leadership.membership;
    RaftMembership {
        leader: leadership.node,
        is_joint: view.is_joint,
        voters: view.voters.clone(),
        learners: view.learners.clone(),
        addresses: view.addresses.clone(),
        lag: status
            .replication
            .iter()
            .filter_map(|(node, replication)| Some((*node, known_lag(replication)?)))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_unknown_without_a_recent_response_or_a_replicated_entry() {
        let lag = |matched, last_ack_ms: Option<u64>| {
            known_lag(&Replication { matched, behind: 3, since_last_ack: last_ack_ms.map(Duration::from_millis) })
        };

        assert_eq!(lag(Some(7), Some(100)), Some(3));
        assert_eq!(lag(None, Some(100)), None, "a server with an empty log must not count as caught up");
        assert_eq!(lag(Some(7), None), None);
        assert_eq!(lag(Some(7), Some(60_000)), None);
    }
}
