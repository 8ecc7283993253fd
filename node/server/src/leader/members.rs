//! Reconciles the Raft membership with the servers in the replicated state, one safety-checked change at a time.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    id::NodeId,
    plan::members::{MemberAction, RaftMembership, plan},
    root::Ca,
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
            match plan(&observed.state, &membership(&status)) {
                None => Ok(Step::Idle(LAG_POLL_INTERVAL)),
                Some(action) => {
                    if !matches!(action, MemberAction::Hold { .. }) {
                        let node = match &action {
                            MemberAction::FinishJoint => None,
                            MemberAction::AddLearner { node, .. }
                            | MemberAction::Promote { node }
                            | MemberAction::SetAddress { node, .. }
                            | MemberAction::TransferLeadership { to: node }
                            | MemberAction::RemoveFromRaft { node }
                            | MemberAction::Hold { node, .. }
                            | MemberAction::RemoveServer { node, .. } => Some(node.0),
                        };
                        log::info!(action = %carrack_authority::error_text::variant_words(&action), node, "changing the Raft membership");
                    }
                    self.act(action, &observed.state, &status).await?;
                    Ok(Step::Acted)
                }
            }
        }
        .boxed()
    }
}

impl MembersTask {
    async fn act(&self, action: MemberAction, state: &State, status: &Status) -> Result<(), StepError> {
        let seen = status.leadership.membership.id;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        match action {
            MemberAction::FinishJoint => self.replica.finish_joint(seen, deadline).await?,
            MemberAction::AddLearner { node, address } => {
                self.replica.add_learner(node, &address, seen, deadline).await?
            }
            MemberAction::Promote { node } => self.replica.promote(node, seen, deadline).await?,
            MemberAction::SetAddress { node, address } => {
                self.replica.set_address(node, &address, seen, deadline).await?
            }
            MemberAction::TransferLeadership { to } => self.replica.transfer_leadership(to, deadline).await?,
            MemberAction::RemoveFromRaft { node } => {
                // Probe the voters now. If one has just gone down, the change could never commit and the cluster would
                // lose its leader.
                let answering = self.replica.reachable_voters().await;
                let voters = &status.leadership.membership.voters;
                if let Some(reason) =
                    RemainingVoters::without(node, state, voters, |voter| answering.contains(voter)).removal_blocker()
                {
                    return Err(removal_blocked(state, node, &reason));
                }
                self.replica.remove(node, seen, deadline).await?;
            }
            MemberAction::Hold { node, .. } => {
                let voters = &status.leadership.membership.voters;
                let staying = RemainingVoters::without(node, state, voters, |voter| is_reachable(status, *voter));
                // The plan may be outdated. If the voters respond by now, the next step removes the server.
                let reason = staying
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

fn removal_blocked(state: &State, node: NodeId, reason: &str) -> StepError {
    format!("{} is not removed yet, keep it running: {reason}", name(state, node)).into()
}

/// Returns whether a voter counts as reachable when planning membership changes. It must be this leader, or have a
/// known replication lag.
fn is_reachable(status: &Status, voter: NodeId) -> bool {
    let known = || known_lag(status.replication.get(&voter)?);
    voter == status.leadership.node || known().is_some()
}

/// Returns how many log entries a server is behind. Returns `None` if it has not responded recently or has not
/// replicated any entry.
fn known_lag(replication: &Replication) -> Option<u64> {
    let is_there = replication.since_last_ack.is_some_and(|ago| ago <= LIVENESS_TIMEOUT);
    (is_there && replication.matched.is_some()).then_some(replication.behind)
}

fn membership(status: &Status) -> RaftMembership {
    let (leadership, view) = (&status.leadership, &status.leadership.membership);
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
    fn of_a_server_that_never_answered_or_answers_no_more_nothing_is_known() {
        let known = |matched, answered: Option<u64>| {
            known_lag(&Replication { matched, behind: 3, since_last_ack: answered.map(Duration::from_millis) })
        };
        assert_eq!(known(Some(7), Some(100)), Some(3));
        assert_eq!(known(None, Some(100)), None, "an empty log of thirteen entries is not one that has caught up");
        assert_eq!(known(Some(7), None), None);
        assert_eq!(known(Some(7), Some(60_000)), None);
    }
}
