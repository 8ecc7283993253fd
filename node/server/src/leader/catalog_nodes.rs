//! Marks the catalog's nodes as disconnected or connected, and deletes those that stay disconnected.
//!
//! The servers already record each agent's connection in the table of parties, and the leader records the loss of an
//! absent server's agents there. This task therefore queries no other server.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    catalog::{DISCONNECTED_RETENTION, NodeChange, NodeEvent},
    roots::party::PartyId,
    time::Timestamp,
};
use carrack_base::log;
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::sleep;

use crate::{
    context::ServerContext,
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// A node is marked when its agent has been connected to no server for this long.
const DISCONNECTED_AFTER: Duration = Duration::from_secs(30);
/// Interval between two scans of the nodes. Each scan proposes at most one command.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one wait for the first registration.
const EMPTY_CATALOG_WAIT: Duration = Duration::from_secs(60);
const NODES_PER_SCAN_MAX: usize = 256;
/// Maximum number of instances on the nodes of one command, which bounds the time to apply it.
const INSTANCES_PER_SCAN_MAX: usize = 4096;

pub struct CatalogNodesTask(pub Arc<ServerContext>);

impl Task for CatalogNodesTask {
    fn name(&self) -> &'static str {
        "track the catalog's nodes"
    }

    /// Only the leader acts. It needs no linearizable read, because each change carries the revision of its node.
    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Catalog]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            if observed.state.catalog().is_empty() {
                return Ok(Step::Idle(EMPTY_CATALOG_WAIT));
            }

            if self.0.replica.status().leadership.is_ready_leader() {
                self.update_nodes(&observed.state).await?;
            }

            // With `Step::Idle`, every change to the catalog would start another scan.
            sleep(SCAN_INTERVAL).await;
            Ok(Step::Acted)
        }
        .boxed()
    }
}

impl CatalogNodesTask {
    async fn update_nodes(&self, state: &State) -> Result<(), StepError> {
        let context = &self.0;
        let changes = plan(state, context.now(), context.cluster.presence.is_established_leader(&context.replica));
        if changes.is_empty() {
            return Ok(());
        }

        let nodes = changes.len();
        let expired = changes.iter().filter(|change| change.event == NodeEvent::Expired).count();
        propose(&context.replica, Command::UpdateNodes(changes)).await?;

        context.metrics.count_catalog_command();
        log::info!(nodes, expired, "updated the connectivity of nodes in the catalog");
        Ok(())
    }
}

/// Returns the changes of the next command.
fn plan(state: &State, now: Timestamp, is_established_leader: bool) -> Vec<NodeChange> {
    let is_clock_reliable = !state.cluster().clock().is_unreliable(now);

    let changes = state.catalog().nodes().filter_map(|node| {
        // An agent that has left or was removed is disconnected.
        let party = state.roots().parties().find(&PartyId::Agent(node.name.clone()));
        let party = party.filter(|_| state.cluster().agent(&node.name).is_some());
        let observation = NodeObservation {
            disconnected_for: party.map_or(Some(Duration::MAX), |party| party.disconnected_for(now)),
            marked_for: node.disconnected_at.map(|marked_at| now.since(marked_at)),
            is_established_leader,
            is_clock_reliable,
        };
        Some(NodeChange { node: node.name.clone(), based_on: node.modified, event: observation.event()? })
    });

    let mut instances = 0;
    let fits = |change: &NodeChange| {
        instances += state.catalog().on_node(&change.node).count();
        instances <= INSTANCES_PER_SCAN_MAX
    };
    changes.take(NODES_PER_SCAN_MAX).take_while(fits).collect()
}

/// The inputs of the decision about one node.
#[derive(Clone, Copy)]
struct NodeObservation {
    /// `None` while the agent is connected to a server.
    disconnected_for: Option<Duration>,
    /// The time since the node was marked as disconnected.
    marked_for: Option<Duration>,
    is_established_leader: bool,
    is_clock_reliable: bool,
}

impl NodeObservation {
    fn event(self) -> Option<NodeEvent> {
        let Some(disconnected_for) = self.disconnected_for else {
            return self.marked_for.map(|_| NodeEvent::Connected);
        };

        // After an outage of the servers, the agents first need time to reconnect.
        if !self.is_established_leader || disconnected_for < DISCONNECTED_AFTER {
            return None;
        }

        let Some(marked_for) = self.marked_for else { return Some(NodeEvent::Disconnected) };
        (self.is_clock_reliable && marked_for >= DISCONNECTED_RETENTION).then_some(NodeEvent::Expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST: NodeObservation = NodeObservation {
        disconnected_for: Some(DISCONNECTED_AFTER),
        marked_for: None,
        is_established_leader: true,
        is_clock_reliable: true,
    };
    const OVERDUE: NodeObservation = NodeObservation { marked_for: Some(DISCONNECTED_RETENTION), ..LOST };

    #[test]
    fn node_is_marked_and_later_expires() {
        assert_eq!(NodeObservation { disconnected_for: None, ..LOST }.event(), None);
        assert_eq!(NodeObservation { disconnected_for: Some(DISCONNECTED_AFTER / 2), ..LOST }.event(), None);
        assert_eq!(LOST.event(), Some(NodeEvent::Disconnected));

        assert_eq!(NodeObservation { marked_for: Some(DISCONNECTED_RETENTION / 2), ..LOST }.event(), None);
        assert_eq!(NodeObservation { is_clock_reliable: false, ..OVERDUE }.event(), None);
        assert_eq!(OVERDUE.event(), Some(NodeEvent::Expired));
    }

    #[test]
    fn new_leader_only_marks_nodes_as_connected() {
        let event = |observation| NodeObservation { is_established_leader: false, ..observation }.event();

        assert_eq!([LOST, OVERDUE].map(event), [None, None]);
        assert_eq!(event(NodeObservation { disconnected_for: None, ..OVERDUE }), Some(NodeEvent::Connected));
    }
}
