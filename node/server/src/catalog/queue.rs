//! The updates that wait for the write budget. Agents take turns, and each has at most one waiting update.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use carrack_authority::{
    catalog::{INSTANCE_BYTES_MAX, InstanceChange, NodeResult, NodeUpdate},
    id::Revision,
    spiffe::Name,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

use super::ReportError;

/// Maximum size of the updates in one command.
const COMMAND_BYTES_MAX: usize = 32 << 10;
/// Upper bound on the encoded size of an update, without its node name and its changes.
const UPDATE_HEADER_BYTES: usize = 80;
/// The size of an agent's changes if no other agent waits. It leaves room for the header and the node name.
const TURN_BYTES_MAX: usize = COMMAND_BYTES_MAX - 1024;
/// The size of an agent's changes in a long queue.
const TURN_BYTES_MIN: usize = INSTANCE_BYTES_MAX;
/// Maximum number of waiting agents. Together with [`TURN_BYTES_MIN`], it limits the queue to about 40 MiB.
pub(super) const WAITING_MAX: usize = 10_000;

/// The revision of an update's log entry, and the update's result.
type WriteResult = Result<(Revision, NodeResult), ReportError>;
pub(super) type Reply = oneshot::Sender<WriteResult>;

#[derive(Default)]
pub(super) struct UpdateQueue {
    waiting: Mutex<WaitingUpdates>,
    pushed: Notify,
}

#[derive(Default)]
struct WaitingUpdates {
    /// The keys of `by_node` in the order of their turns, each with the time at which it was queued.
    turns: VecDeque<(Name, Instant)>,
    by_node: BTreeMap<Name, (NodeUpdate, Reply)>,
}

impl UpdateQueue {
    /// Returns how many bytes of changes an agent may queue now.
    pub(super) fn turn_bytes(&self) -> usize {
        (TURN_BYTES_MAX / (self.count() + 1)).max(TURN_BYTES_MIN)
    }

    pub(super) fn count(&self) -> usize {
        self.waiting.lock().turns.len()
    }

    pub(super) fn longest_wait(&self) -> Duration {
        self.waiting.lock().turns.front().map(|(_, since)| since.elapsed()).unwrap_or_default()
    }

    /// Queues an update. It replaces the node's waiting update, and takes that update's position.
    pub(super) fn push(&self, update: NodeUpdate) -> Result<oneshot::Receiver<WriteResult>, ReportError> {
        let mut waiting = self.waiting.lock();
        if !waiting.by_node.contains_key(&update.node) {
            if waiting.turns.len() >= WAITING_MAX {
                return Err(ReportError::QueueFull);
            }
            waiting.turns.push_back((update.node.clone(), Instant::now()));
        }

        let (reply, result) = oneshot::channel();
        waiting.by_node.insert(update.node.clone(), (update, reply));
        self.pushed.notify_one();
        Ok(result)
    }

    pub(super) fn cancel(&self, node: &Name) {
        let mut waiting = self.waiting.lock();
        if waiting.by_node.remove(node).is_some() {
            waiting.turns.retain(|(queued, _)| queued != node);
        }
    }

    /// Waits for the updates of the next command. Drops the updates that are outdated, and those whose RPC has closed,
    /// because their agents may have reported newer instances to another server.
    pub(super) async fn next_batch(&self, is_current: impl Fn(&NodeUpdate) -> bool) -> Vec<(NodeUpdate, Reply)> {
        loop {
            let batch = self.waiting.lock().take_batch(&is_current);
            if !batch.is_empty() {
                return batch;
            }
            self.pushed.notified().await;
        }
    }
}

impl WaitingUpdates {
    fn take_batch(&mut self, is_current: impl Fn(&NodeUpdate) -> bool) -> Vec<(NodeUpdate, Reply)> {
        let mut batch = Vec::new();
        let mut bytes = 0;

        while let Some((node, since)) = self.turns.pop_front() {
            let waiting = self.by_node.remove(&node);
            let Some((update, reply)) = waiting.filter(|(update, reply)| !reply.is_closed() && is_current(update))
            else {
                continue;
            };

            bytes += update_bytes(&update);
            if bytes > COMMAND_BYTES_MAX && !batch.is_empty() {
                self.by_node.insert(node.clone(), (update, reply));
                self.turns.push_front((node, since));
                break;
            }
            batch.push((update, reply));
        }
        batch
    }
}

fn update_bytes(update: &NodeUpdate) -> usize {
    UPDATE_HEADER_BYTES + update.node.as_str().len() + update.changes.iter().map(InstanceChange::size).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use carrack_authority::id::Digest;

    use super::*;

    fn update(node: usize, based_on: u64) -> NodeUpdate {
        NodeUpdate {
            node: Name::parse("node name", &format!("host-{node}")).unwrap(),
            agent_key: Digest([0; 32]),
            based_on: Revision(based_on),
            address: Ipv6Addr::LOCALHOST.into(),
            changes: Vec::new(),
        }
    }

    async fn next_updates(queue: &UpdateQueue) -> Vec<NodeUpdate> {
        let batch = queue.next_batch(|update| update.based_on > Revision(0)).await;
        batch.into_iter().map(|(update, _)| update).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn newer_update_keeps_the_position_and_age_of_the_one_that_it_replaces() {
        let queue = UpdateQueue::default();
        let replaced = queue.push(update(2, 1)).unwrap();
        tokio::time::advance(Duration::from_secs(30)).await;
        let _calls = [update(1, 1), update(2, 2)].map(|update| queue.push(update).unwrap());

        assert!(replaced.await.is_err());
        assert_eq!(queue.longest_wait(), Duration::from_secs(30));

        assert_eq!(next_updates(&queue).await, [update(2, 2), update(1, 1)]);
        assert_eq!(queue.longest_wait(), Duration::ZERO);
    }

    #[tokio::test]
    async fn abandoned_outdated_and_cancelled_updates_are_not_written() {
        let queue = UpdateQueue::default();
        drop(queue.push(update(1, 1)));
        let _calls = [update(2, 0), update(3, 1), update(4, 1)].map(|update| queue.push(update).unwrap());
        queue.cancel(&update(3, 1).node);

        assert_eq!(next_updates(&queue).await, [update(4, 1)]);
    }

    #[tokio::test]
    async fn queue_and_commands_are_bounded() {
        let queue = UpdateQueue::default();
        let _calls: Vec<_> = (0..WAITING_MAX).map(|node| queue.push(update(node, 1)).unwrap()).collect();
        assert!(matches!(queue.push(update(WAITING_MAX, 1)), Err(ReportError::QueueFull)));
        assert_eq!(queue.turn_bytes(), TURN_BYTES_MIN);

        let first = next_updates(&queue).await;
        assert!(carrack_proto::stored::encoded_length(&first).unwrap() <= COMMAND_BYTES_MAX);
        assert_eq!(next_updates(&queue).await[0], update(first.len(), 1));
    }
}
