//! Tracks server incarnations to detect servers that run from a stale copy of their data directory.
//!
//! Such a server has lost the votes and acknowledgements that it gave after the copy was made, so counting it in a
//! quorum could undo committed entries. It presents an outdated incarnation or a shorter log than its peers have
//! recorded, and is then excluded from the cluster.

mod announce;
mod file;
mod metadata;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::id::NodeId;
use carrack_ports::{Entropy, Files, Workers};
use carrack_proto::stored::v1::{self, Incarnation, KnownIncarnation};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::file::IncarnationsFileError;
use self::file::{next_incarnation, on_worker, read, write};
pub(crate) use self::{
    announce::run_announcements,
    metadata::{IncarnationClaim, known_from_text, known_to_text},
};
use crate::{
    applied::StatePublisher,
    disk_reserve::DiskShortages,
    high_water::rejoin_instructions,
    log_store::LogStore,
    state_digests::{StateDigests, StateDivergence},
};

/// The reason why the incarnation check rejected an RPC between two servers.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IncarnationCheckError {
    /// This server is excluded from the cluster, for example because it runs from a stale copy of its data directory.
    #[error("{0}")]
    LocalExcluded(String),
    /// The peer runs from a stale copy of its data directory. `known` is the incarnation recorded for it.
    #[error("{text}")]
    PeerStale { text: String, known: KnownIncarnation },
    /// The peer's incarnation could not be persisted.
    #[error("this server cannot persist the incarnations (start counters) of its peers")]
    PersistFailed(#[from] IncarnationsFileError),
}

/// The mutable in-memory state of the incarnation tracker.
struct TrackerState {
    /// The content of the incarnations file. The peers' log positions in it may be newer than those on disk.
    content: v1::StoredIncarnations,
    /// The peers that this server rejects, with the reason.
    refused: BTreeMap<NodeId, String>,
    /// The peers that have reported their own exclusion or whose state differs from the majority's, with the reason.
    withdrawn: BTreeMap<NodeId, String>,
    /// The error message if the servers' states have diverged and no majority shows which state is correct.
    unresolved_divergence: Option<String>,
}

/// Tracks the incarnations of this server and its peers, and decides which servers are excluded from the cluster.
pub(crate) struct IncarnationTracker {
    me: NodeId,
    start: Incarnation,
    start_index: u64,
    log: LogStore,
    published: Arc<StatePublisher>,
    digests: Arc<StateDigests>,
    pub(crate) disk_shortages: DiskShortages,
    files: Arc<dyn Files>,
    workers: Arc<dyn Workers>,
    state: Mutex<TrackerState>,
    /// The content last written to the incarnations file. The lock serializes writes.
    written: tokio::sync::Mutex<v1::StoredIncarnations>,
    /// Wakes the announcement task when there is something new to send, such as a peer's new incarnation.
    announcement_due: Notify,
}

impl IncarnationTracker {
    /// Loads the incarnations file. Begins a new incarnation if another server has recorded the previous one.
    ///
    /// Set `forgets_others` if every server was restored from a backup. It clears the peers' incarnations and this
    /// server's exclusion.
    pub(crate) async fn open(
        (me, forgets_others): (NodeId, bool),
        (files, workers): (Arc<dyn Files>, Arc<dyn Workers>),
        entropy: &dyn Entropy,
        (log, published, digests): (LogStore, Arc<StatePublisher>, Arc<StateDigests>),
    ) -> Result<Arc<Self>, IncarnationsFileError> {
        let mut id = [0; 8];
        entropy.fill(&mut id);
        let id = u64::from_le_bytes(id);

        let worker_files = files.clone();
        let content = on_worker(&*workers, move || {
            let mut content = next_incarnation(read(&*worker_files, me)?, id);
            if forgets_others {
                content.refusal = None;
                content.others.clear();
            }
            write(&*worker_files, &content)?;
            Ok(content)
        });
        let content = content.await?;

        if let Some(refusal) = &content.refusal {
            tracing::error!("{refusal}");
        }
        if forgets_others {
            tracing::warn!(
                "started with --all-restored: this server has discarded the recorded incarnations (start \
                 counters) of the other servers, and is no longer excluded from the cluster if it was before. \
                 Remove the flag before the next start, or servers that run from an old copy of their data \
                 directory will go undetected"
            );
        }

        // After a snapshot install, the log may still end before the snapshot's index.
        let start = content.own;
        let start_index = log.durable_index().max(published.current().index);
        let state = TrackerState {
            content: content.clone(),
            refused: BTreeMap::new(),
            withdrawn: BTreeMap::new(),
            unresolved_divergence: None,
        };
        let state = Mutex::new(state);
        let written = tokio::sync::Mutex::new(content);

        Ok(Arc::new(Self {
            me,
            start,
            start_index,
            log,
            published,
            digests,
            disk_shortages: DiskShortages::default(),
            files,
            workers,
            state,
            written,
            announcement_due: Notify::new(),
        }))
    }

    /// Returns the incarnation and log position that this server presents to its peers.
    pub(crate) fn local_claim(&self) -> IncarnationClaim {
        let durable_index = self.log.durable_index().min(self.published.current().index);
        IncarnationClaim { start: self.start, start_index: self.start_index, durable_index }
    }

    /// Returns the recorded incarnation of another server.
    pub(crate) fn known(&self, node: u64) -> Option<KnownIncarnation> {
        self.state.lock().content.others.get(&node).copied()
    }

    /// Returns the recorded incarnation of `peer` that `claim` would replace.
    pub(crate) fn predecessor_of(&self, peer: NodeId, claim: &IncarnationClaim) -> Option<KnownIncarnation> {
        self.known(peer.0).filter(|known| known.start != claim.start && !claim.is_stale(known))
    }

    /// Returns the recorded incarnations of all other servers.
    fn all_known(&self) -> BTreeMap<u64, KnownIncarnation> {
        self.state.lock().content.others.clone()
    }

    /// Returns the reason why this server is excluded from the cluster, or `None` if it is not.
    pub(crate) fn exclusion_reason(&self) -> Option<String> {
        self.state.lock().content.refusal.clone()
    }

    /// Clears this server's exclusion during single-server recovery, when no server with newer data remains.
    pub(crate) async fn clear_exclusion(&self) -> Result<(), IncarnationsFileError> {
        // Clear the in-memory value first, because `update_and_persist` preserves an exclusion that it finds there.
        if self.state.lock().content.refusal.take().is_some() {
            tracing::warn!(
                "recovering as the only server: this server is no longer excluded from the cluster, and its state \
                 is now authoritative for the datacenter"
            );
        }
        self.update_and_persist(|content| content.refusal = None).await
    }

    /// Returns an error if this server is excluded from the cluster.
    pub(crate) fn check_not_excluded(&self) -> Result<(), IncarnationCheckError> {
        self.exclusion_reason().map_or(Ok(()), |refusal| Err(IncarnationCheckError::LocalExcluded(refusal)))
    }

    /// Returns the excluded peers with the reason: those that this server rejects and those that reported their own
    /// exclusion.
    pub(crate) fn excluded_peers(&self) -> BTreeMap<NodeId, String> {
        let state = self.state.lock();
        state.withdrawn.iter().chain(&state.refused).map(|(node, reason)| (*node, reason.clone())).collect()
    }

    /// Returns an error message if the servers' states have diverged and no majority shows which state is correct.
    pub(crate) fn unresolved_divergence(&self) -> Option<String> {
        self.state.lock().unresolved_divergence.clone()
    }

    /// Wakes the announcement task, so that it sends an update to the other servers.
    pub(crate) fn request_announcement(&self) {
        self.announcement_due.notify_one();
    }

    /// Records, on the leader, that incarnation `start` of `node` has acknowledged the log up to `index`.
    pub(crate) fn record_acknowledgement(&self, node: u64, start: Incarnation, index: u64) {
        // Count only committed entries, because the next leader may truncate the rest.
        let durable_index = index.min(self.published.current().index);
        // Update only the same incarnation. An earlier one had fewer entries, and a later one reports its own log
        // position.
        if let Some(known) = self.state.lock().content.others.get_mut(&node).filter(|known| known.start == start) {
            known.durable_index = known.durable_index.max(durable_index);
        }
    }

    /// Checks a peer's incarnation (`claim`) and the peer's record of this server (`record_of_self`). Call it before
    /// accepting a request or a response from the peer. A new incarnation is persisted before this returns. Pass no
    /// claim for a request that must not record one.
    pub(crate) async fn check_peer(
        &self,
        peer: NodeId,
        claim: Option<IncarnationClaim>,
        record_of_self: Option<KnownIncarnation>,
    ) -> Result<(), IncarnationCheckError> {
        if let Some(known) = record_of_self {
            self.check_record_of_self(peer, known).await?;
        }
        self.check_not_excluded()?;

        let Some(claim) = claim else { return Ok(()) };
        if self.is_known(peer, &claim)? {
            return Ok(());
        }

        self.update_and_persist(|content| record_incarnation(content, peer.0, &claim)).await?;
        self.announcement_due.notify_one();
        // Check again: another process with the same node ID may have been recorded first.
        self.is_known(peer, &claim).map(drop)
    }

    /// Compares the incarnation that `from` has recorded for this server with the current one. Excludes this server if
    /// the record shows that it has lost acknowledged data.
    pub(crate) async fn check_record_of_self(
        &self,
        from: NodeId,
        known: KnownIncarnation,
    ) -> Result<(), IncarnationsFileError> {
        if known.start == self.start {
            return self.mark_announced().await;
        }
        if !self.local_claim().is_stale(&known) {
            return Ok(());
        }

        self.exclude_self(format!(
            "this server runs from an old copy of its data directory, or is running twice: server {from} has \
             recorded this server's incarnation {} with a log up to entry {}, but this process is {} \
             with a log up to entry {}. This server has lost data that it acknowledged, so the other servers \
             reject it: {}. If every server of the datacenter was restored from a copy, see \
             docs/operations/data-directories.md for how to restart them",
            known.start.number,
            known.durable_index,
            format_incarnation(self.start, known.start),
            self.start_index,
            rejoin_instructions(self.me)
        ))
        .await;
        Ok(())
    }

    /// Excludes this server because the leader's entry at `index` conflicts with an entry that is committed here.
    pub(crate) async fn exclude_for_log_conflict(&self, leader: NodeId, index: u64) {
        self.exclude_self(format!(
            "this server and the leader, server {leader}, have committed different entries at Raft log index \
             {index}: one of the servers was restarted from an old copy of its data directory. This server is now \
             excluded from the cluster. {}",
            divergence_instructions(self.me)
        ))
        .await;
    }

    /// Compares the state digests of all servers and excludes the servers that differ from the majority. `voters` comes
    /// from the latest membership known to this server.
    async fn check_state_digests(&self, voters: &BTreeSet<NodeId>) {
        let divergence = self.digests.find_divergence(voters);
        let describe = |divergence: &StateDivergence| {
            let nodes: Vec<String> = divergence.compared.iter().map(ToString::to_string).collect();
            format!(
                "the replicated states of servers {} differ at entry {} of the Raft log",
                nodes.join(", "),
                divergence.index
            )
        };

        let is_undecided = |divergence: &&StateDivergence| divergence.outliers.is_empty();
        let undecided = divergence.as_ref().filter(is_undecided).map(|divergence| {
            format!(
                "{}, and no majority of the voters has the same state. Certificates are still being issued: run \
                 `carrack ca halt` to stop that. Start the servers that are down, because they may complete a \
                 majority. Keep every data directory, keep every server running, and compare the output of \
                 {COMPARED} on each. Then run `carrack members remove` for each server with the wrong state, before \
                 any of them rejoins (docs/operations/data-directories.md)",
                describe(divergence)
            )
        });

        // Log only the first message, because each comparison names a different log index.
        let before = std::mem::replace(&mut self.state.lock().unresolved_divergence, undecided.clone());
        if let (None, Some(text)) = (before, undecided) {
            tracing::error!("{text}");
        }

        let Some(divergence) = divergence else { return };
        for node in &divergence.outliers {
            let compared = describe(&divergence);
            let instructions = divergence_instructions(*node);
            let text = format!(
                "{compared}, and the state of server {node} does not match the majority. Server {node} is now \
                 excluded from the cluster. {instructions}"
            );
            if *node == self.me {
                self.exclude_self(text).await;
            } else if self.state.lock().withdrawn.insert(*node, text.clone()).is_none() {
                tracing::error!("{text}");
            }
        }
    }

    pub(crate) async fn exclude_self(&self, text: String) {
        if self.exclusion_reason().is_some() {
            return;
        }

        tracing::error!("{text}");
        self.state.lock().content.refusal = Some(text.clone());

        // Announce the exclusion to the other servers.
        self.announcement_due.notify_one();
        if let Err(error) = self.update_and_persist(|content| content.refusal = Some(text)).await {
            tracing::warn!(%error, "cannot persist this server's exclusion from the cluster");
        }
    }

    /// Records the exclusion reason that a peer reported about itself. An empty string means that the peer is not
    /// excluded.
    fn record_peer_exclusion(&self, from: NodeId, refusal: String) {
        let mut state = self.state.lock();
        if refusal.is_empty() {
            state.withdrawn.remove(&from);
        } else if state.withdrawn.insert(from, refusal.clone()).is_none() {
            tracing::error!("server {from} is excluded from the cluster, and reports: {refusal}");
        }
    }

    /// Merges the incarnations that a peer has recorded for other servers, and persists the result.
    pub(crate) async fn merge_known(
        &self,
        others: &BTreeMap<u64, KnownIncarnation>,
    ) -> Result<(), IncarnationsFileError> {
        let me = self.me.0;
        self.update_and_persist(|content| {
            for (node, known) in others.iter().filter(|(node, _)| **node != me) {
                let is_newer = |recorded: &KnownIncarnation| known.start.number > recorded.start.number;
                match content.others.get_mut(node) {
                    Some(recorded) if recorded.start == known.start => {
                        recorded.durable_index = recorded.durable_index.max(known.durable_index)
                    }
                    Some(recorded) if is_newer(recorded) => *recorded = *known,
                    Some(_) => {}
                    None => drop(content.others.insert(*node, *known)),
                }
            }
        })
        .await
    }

    /// Persists that another server has recorded this server's current incarnation.
    async fn mark_announced(&self) -> Result<(), IncarnationsFileError> {
        if self.exclusion_reason().is_some() || self.state.lock().content.is_announced {
            return Ok(());
        }
        self.update_and_persist(|content| content.is_announced = true).await
    }

    /// Drops the records of servers that are no longer members, and persists pending changes.
    async fn retain_members(&self, is_member: impl Fn(u64) -> bool) -> Result<(), IncarnationsFileError> {
        {
            let mut state = self.state.lock();
            state.refused.retain(|node, _| is_member(node.0));
            state.withdrawn.retain(|node, _| is_member(node.0));
        }
        self.disk_shortages.retain_members(|node| is_member(node.0));
        self.update_and_persist(|content| content.others.retain(|node, _| is_member(*node))).await
    }

    /// Returns `true` if `claim` is the incarnation already recorded for `peer`. Fails if the peer has lost
    /// acknowledged data.
    fn is_known(&self, peer: NodeId, claim: &IncarnationClaim) -> Result<bool, IncarnationCheckError> {
        let mut state = self.state.lock();
        let Some(known) = state.content.others.get_mut(&peer.0) else { return Ok(false) };

        if claim.is_stale(known) {
            let known = *known;
            let text = format!(
                "server {peer} runs from an old copy of its data directory, or is running twice: it reports its \
                 incarnation {} with a log up to entry {}, but this server has recorded {} with a log up \
                 to entry {}. Server {peer} has lost data that it acknowledged, so this server rejects it: {}",
                claim.start.number,
                claim.start_index,
                format_incarnation(known.start, claim.start),
                known.durable_index,
                rejoin_instructions(peer)
            );
            if state.refused.insert(peer, text.clone()).is_none() {
                tracing::error!("{text}");
            }
            return Err(IncarnationCheckError::PeerStale { text, known });
        }

        let is_same = known.start == claim.start;
        if is_same {
            known.durable_index = known.durable_index.max(claim.durable_index);
            state.refused.remove(&peer);
        }
        Ok(is_same)
    }

    async fn update_and_persist(
        &self,
        change: impl FnOnce(&mut v1::StoredIncarnations),
    ) -> Result<(), IncarnationsFileError> {
        let mut written = self.written.lock().await;
        let mut content = self.state.lock().content.clone();
        change(&mut content);

        if content != *written {
            let files = self.files.clone();
            let new = content.clone();
            on_worker(&*self.workers, move || write(&*files, &new)).await?;
            *written = content.clone();
        }

        let mut state = self.state.lock();
        // This server may have been excluded while the file was being written.
        content.refusal = content.refusal.or(state.content.refusal.take());
        // Peers may have acknowledged more entries while the file was being written.
        for (node, known) in &mut content.others {
            if let Some(latest) = state.content.others.get(node).filter(|latest| latest.start == known.start) {
                known.durable_index = known.durable_index.max(latest.durable_index);
            }
        }
        state.content = content;
        Ok(())
    }
}

/// The commands that show a server's local state, so that an operator can compare servers.
const COMPARED: &str = "`carrack acl token list --stale` and `carrack issuance export --stale`";

/// Returns the operator instructions for an excluded server that may hold the only correct state. For example, the
/// other servers may have lost a deletion.
fn divergence_instructions(node: NodeId) -> String {
    format!(
        "Keep the data directory of server {node}: it may contain changes that the other servers have lost, such \
         as a deletion. Compare the output of {COMPARED} on that server and on the others \
         (docs/operations/data-directories.md), and reapply on the others any change that only server {node} has. If \
         you then continue with the other servers, {}",
        rejoin_instructions(node)
    )
}

/// Formats the incarnation `start` as "incarnation N" for an error message that also mentions the incarnation `other`.
/// Prefixes "another" if both have the same number.
fn format_incarnation(start: Incarnation, other: Incarnation) -> String {
    let another = if start.number == other.number { "another " } else { "" };
    format!("{another}incarnation {}", start.number)
}

/// Records a peer's incarnation, unless it is stale compared with the one already recorded.
fn record_incarnation(content: &mut v1::StoredIncarnations, node: u64, claim: &IncarnationClaim) {
    let known = content.others.get(&node);
    if known.is_none_or(|known| !claim.is_stale(known)) {
        let durable_index = known.map_or(0, |known| known.durable_index).max(claim.durable_index);
        content.others.insert(node, KnownIncarnation { start: claim.start, durable_index });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnations_with_the_same_number_are_distinguished_in_messages() {
        let start = |number, id| Incarnation { number, id };
        assert_eq!(format_incarnation(start(2, 7), start(2, 8)), "another incarnation 2");
        assert_eq!(format_incarnation(start(3, 7), start(2, 8)), "incarnation 3");
    }
}
