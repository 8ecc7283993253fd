//! Records, for each server, the trust bundle revision that all of its agents have received. Steps that require a new
//! root to be trusted everywhere wait for these acknowledgements.

use super::RootsState;
use crate::{
    cluster::agent::{Acknowledgement, LAGGING_NAMED_MAX, LaggingAgents},
    id::{NodeId, Revision},
    outcome::{Outcome, Rejection, WatchKey},
    roots::{partners::BundleHost, root::Root},
    state::{ApplyContext, ClusterState, Revisions, check, revisions::BUNDLE},
};

impl RootsState {
    /// Returns a server's latest report of the trust bundle revision that its agents have received.
    pub fn acknowledgement(&self, node: NodeId) -> Option<&Acknowledgement> {
        self.acknowledgements.get(&node)
    }

    /// Returns whether all responsive agents of a server have this root in their trust bundle.
    pub fn has_acknowledged(&self, node: NodeId, root: &Root) -> bool {
        self.acknowledgements.get(&node).is_some_and(|recorded| recorded.bundle >= root.created)
    }

    pub(in crate::state) fn acknowledge_bundle(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        revisions: &Revisions,
        node: NodeId,
        bundle: Revision,
        lagging: &LaggingAgents,
    ) -> Result<Outcome, Rejection> {
        cluster.require_member(node)?;

        // Include changes by earlier commands in the same log entry.
        let is_changed_here = BUNDLE.iter().any(|key| change.has_touched(key));
        let newest = if is_changed_here { change.revision() } else { revisions.bundle_revision() };
        if bundle > newest {
            let reason = format!("the latest revision is only {newest}");
            return Err(check::invalid(format!("trust bundle revision {bundle}"), reason));
        }

        if lagging.named.len() > LAGGING_NAMED_MAX || lagging.named.len() as u64 > lagging.count {
            let reason = format!(
                "the report may name at most {LAGGING_NAMED_MAX} agents, and no more than its own count of \
                 lagging agents ({})",
                lagging.count
            );
            return Err(check::invalid(
                format!("a report that names {} agents with an outdated trust bundle", lagging.named.len()),
                reason,
            ));
        }

        if let Some(recorded) = self.acknowledgements.get(&node) {
            if recorded.bundle == bundle && recorded.lagging == *lagging {
                return Ok(Outcome::Done);
            }
            // A delayed report must not lower the acknowledged revision.
            if recorded.bundle > bundle {
                let what = format!("the trust bundle acknowledged by the agents of server {node}");
                return Err(Rejection::Conflict { what, expected: bundle, found: recorded.bundle });
            }
        }

        self.note_root_arrival(change, &BundleHost::Server(node), |roots, root| {
            bundle >= root.created && !roots.has_acknowledged(node, root)
        });

        let acknowledgement = Acknowledgement {
            node,
            bundle,
            lagging: lagging.clone(),
            reported_at: change.now,
            modified: change.revision(),
        };
        self.acknowledgements.insert(node, acknowledgement);
        change.touch(WatchKey::Acknowledgements);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn remove_acknowledgement(&mut self, change: &mut ApplyContext, node: NodeId) {
        if self.acknowledgements.remove(&node).is_some() {
            change.touch(WatchKey::Acknowledgements);
        }
    }
}
