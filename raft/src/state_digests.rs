//! Detects state divergence between servers. Once a minute, every server computes a digest of its state at the same log
//! index and compares it with the digests of the others.
//!
//! Different states at one index indicate a bug or an undetected stale copy of a data directory. Only a majority can
//! determine which state is correct.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{
    id::{Digest, NodeId},
    state::State,
    time::Timestamp,
};
use carrack_ports::Workers;
use carrack_proto::stored::summary_digest;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::incarnations::IncarnationTracker;

/// Number of log indexes for which digests are retained, so that a server that lags by a few minutes can still be
/// compared.
const RETAINED_DIGESTS: usize = 5;

/// A mismatch between the servers' state digests at one log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StateDivergence {
    pub(crate) index: u64,
    /// The servers whose state differs from the majority's. Empty if no majority has the same state.
    pub(crate) outliers: BTreeSet<NodeId>,
    /// The servers that have reported a digest for this index.
    pub(crate) compared: BTreeSet<NodeId>,
}

type ByNode = BTreeMap<NodeId, Digest>;

/// The recent state digests of this server and its peers.
pub(crate) struct StateDigests {
    me: NodeId,
    interval: Duration,
    /// The log index and state for which the next digest is to be computed.
    scheduled: Mutex<Option<(u64, State)>>,
    on_scheduled: Notify,
    known: Mutex<BTreeMap<u64, ByNode>>,
}

impl StateDigests {
    /// Creates a tracker that takes one digest per `interval` of cluster time.
    pub(crate) fn new(me: NodeId, interval: Duration) -> Self {
        Self { me, interval, scheduled: Mutex::default(), on_scheduled: Notify::new(), known: Mutex::default() }
    }

    /// Schedules a state digest if log entry `index` moved cluster time into a new digest interval. `before` is the
    /// cluster time before that entry.
    pub(crate) fn on_entry_applied(&self, index: u64, before: Timestamp, after: &State) {
        let period = |time: Timestamp| u128::from(time.0) / self.interval.as_millis().max(1);
        if period(before) != period(after.now()) {
            *self.scheduled.lock() = Some((index, after.clone()));
            self.on_scheduled.notify_one();
        }
    }

    /// Returns this server's digests, by log index.
    pub(crate) fn local_digests(&self) -> BTreeMap<u64, Digest> {
        let known = self.known.lock();
        known.iter().filter_map(|(index, digests)| Some((*index, *digests.get(&self.me)?))).collect()
    }

    /// Records the digests that another server reported.
    pub(crate) fn record_peer_digests(&self, from: NodeId, digests: impl IntoIterator<Item = (u64, Digest)>) {
        digests.into_iter().take(RETAINED_DIGESTS).for_each(|(index, digest)| self.record(from, index, digest));
    }

    /// Returns the divergence at the latest log index where the digests differ, if any.
    pub(crate) fn find_divergence(&self, voters: &BTreeSet<NodeId>) -> Option<StateDivergence> {
        self.known.lock().iter().rev().find_map(|(index, digests)| compare(*index, digests, voters))
    }

    /// Computes the scheduled digests on a worker thread until the replica stops.
    pub(crate) async fn run(self: Arc<Self>, workers: Arc<dyn Workers>, incarnations: Arc<IncarnationTracker>) {
        loop {
            self.on_scheduled.notified().await;
            let Some((index, state)) = self.scheduled.lock().take() else { continue };

            let (done, digest) = oneshot::channel();
            // The replica may have stopped, in which case the result is not needed.
            let work = async move { drop(done.send(summary_digest(&state))) };
            if let Err(error) = workers.run("raft-digest", Box::pin(work)) {
                tracing::warn!(%error, "cannot start the state digest worker; skipping this comparison with the other servers");
                continue;
            }

            match digest.await {
                Ok(Ok(digest)) => {
                    self.record(self.me, index, digest);
                    incarnations.request_announcement();
                }
                Ok(Err(error)) => tracing::error!(index, %error, "cannot compute the state digest"),
                Err(_) => return,
            }
        }
    }

    fn record(&self, node: NodeId, index: u64, digest: Digest) {
        let mut known = self.known.lock();
        known.entry(index).or_default().insert(node, digest);
        while known.len() > RETAINED_DIGESTS {
            known.pop_first();
        }
    }
}

fn compare(index: u64, digests: &ByNode, voters: &BTreeSet<NodeId>) -> Option<StateDivergence> {
    let mut nodes_by_digest: BTreeMap<Digest, BTreeSet<NodeId>> = BTreeMap::new();
    for (node, digest) in digests {
        nodes_by_digest.entry(*digest).or_default().insert(*node);
    }
    if nodes_by_digest.len() < 2 {
        return None;
    }

    let is_majority = |nodes: &BTreeSet<NodeId>| nodes.intersection(voters).count() * 2 > voters.len();
    let outliers = match nodes_by_digest.values().find(|nodes| is_majority(nodes)) {
        Some(majority) => digests.keys().filter(|node| !majority.contains(node)).copied().collect(),
        None => BTreeSet::new(),
    };

    Some(StateDivergence { index, outliers, compared: digests.keys().copied().collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes<const N: usize>(nodes: [u64; N]) -> BTreeSet<NodeId> {
        nodes.into_iter().map(NodeId).collect()
    }

    fn divergence<const N: usize>(digests: [(u64, u8); N]) -> Option<StateDivergence> {
        let digests = digests.into_iter().map(|(node, digest)| (NodeId(node), Digest([digest; 32]))).collect();
        compare(7, &digests, &nodes([1, 2, 3]))
    }

    #[test]
    fn outliers_are_identified_only_by_a_majority_of_voters() {
        assert_eq!(divergence([(1, 1), (2, 1), (3, 1), (4, 1)]), None);
        assert_eq!(divergence([(1, 1)]), None);
        assert_eq!(divergence([(1, 1), (2, 2), (3, 1)]).unwrap().outliers, nodes([2]));
        // A learner can also diverge, but it does not count toward any majority.
        assert_eq!(divergence([(1, 1), (2, 1), (4, 2), (5, 2)]).unwrap().outliers, nodes([4, 5]));
        assert_eq!(divergence([(1, 1), (2, 2), (4, 2)]).unwrap().outliers, nodes([]));
        assert_eq!(divergence([(1, 1), (2, 2), (3, 3)]).unwrap().outliers, nodes([]));
    }

    #[test]
    fn digest_is_scheduled_when_cluster_time_enters_a_new_interval() {
        let digests = StateDigests::new(NodeId(1), Duration::from_secs(60));
        let mut state = State::default();
        let mut apply = |index: u64, stamp: u64| {
            let before = state.now();
            state.apply(index, &carrack_authority::command::Entry { stamp: Timestamp(stamp), proposals: Vec::new() });
            digests.on_entry_applied(index, before, &state);
            digests.scheduled.lock().take().map(|(index, _)| index)
        };

        assert_eq!(apply(1, 59_999), None);
        assert_eq!(apply(2, 60_000), Some(2));
        assert_eq!(apply(3, 119_999), None);
        assert_eq!(apply(4, 300_000), Some(4));
    }
}
