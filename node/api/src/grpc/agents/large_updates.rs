//! Queues the large updates of the agents' streams, such as a long CRL.
//!
//! One revocation wakes every stream. If thousands of them encoded and encrypted a large message concurrently, Raft's
//! tasks would wait behind them for seconds, and the followers would lose their leader.

use std::sync::Arc;

use tokio::{
    sync::Mutex,
    task::{JoinSet, yield_now},
};

/// The size from which an update waits for its turn.
const LARGE_BYTES: usize = 16 << 10;

/// The queues that all streams of one server share.
#[derive(Default)]
pub(super) struct LargeUpdates {
    /// Endpoint lists have their own queue, so that a revocation never waits behind them.
    endpoints: Mutex<()>,
    other_topics: Mutex<()>,
}

impl LargeUpdates {
    /// Lets the server's other tasks run before a large update is sent. The lock is released before the update is
    /// written, so a slow agent does not delay the others.
    pub(super) async fn wait_for_turn(self: &Arc<Self>, bytes: usize) {
        if bytes < LARGE_BYTES {
            return;
        }

        // A separate task takes the lock, because a stream is not polled while an earlier message awaits flow control.
        let queues = self.clone();
        let mut turn = JoinSet::new();
        turn.spawn(async move { take_turn(&queues.other_topics).await });

        // The task fails only when the runtime shuts down.
        let _ = turn.join_next().await;
    }
}

/// One stream's position in the queue of endpoint lists. A separate task holds the position, so that the stream can
/// send other updates meanwhile, and a blocked stream does not block the queue.
#[derive(Default)]
pub(super) struct EndpointTurn(JoinSet<()>);

impl EndpointTurn {
    /// Waits until a list of this size may be sent. A cancelled call keeps its position for the next one.
    pub(super) async fn wait(&mut self, queues: &Arc<LargeUpdates>, bytes: usize) {
        if bytes < LARGE_BYTES {
            return;
        }

        if self.0.is_empty() {
            let queues = queues.clone();
            self.0.spawn(async move { take_turn(&queues.endpoints).await });
        }

        // The task fails only when the runtime shuts down.
        let _ = self.0.join_next().await;
    }
}

async fn take_turn(queue: &Mutex<()>) {
    let _turn = queue.lock().await;
    yield_now().await;
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;

    use super::*;

    /// Returns how many of 1,000 updates are sent before a task that becomes ready after them.
    async fn sent_before_another_task(bytes: usize) -> usize {
        let queue = Arc::<LargeUpdates>::default();
        let sent = Arc::<AtomicUsize>::default();
        for (queue, sent) in std::iter::repeat_n((queue, sent.clone()), 1000) {
            tokio::spawn(async move {
                queue.wait_for_turn(bytes).await;
                sent.fetch_add(1, Ordering::Relaxed);
            });
        }

        tokio::spawn(async move { sent.load(Ordering::Relaxed) }).await.unwrap()
    }

    #[tokio::test]
    async fn waiting_endpoint_list_blocks_neither_other_topics_nor_other_streams() {
        let queues = Arc::<LargeUpdates>::default();
        let busy = queues.endpoints.lock().await;
        let mut blocked_stream = EndpointTurn::default();
        assert!(blocked_stream.wait(&queues, LARGE_BYTES).now_or_never().is_none());

        queues.wait_for_turn(LARGE_BYTES).await;

        drop(busy);
        EndpointTurn::default().wait(&queues, LARGE_BYTES).await;
    }

    #[tokio::test]
    async fn a_stream_that_is_no_longer_polled_does_not_block_the_queue() {
        let queues = Arc::<LargeUpdates>::default();
        let mut blocked_stream = Box::pin(queues.wait_for_turn(LARGE_BYTES));
        assert!(blocked_stream.as_mut().now_or_never().is_none());

        queues.wait_for_turn(LARGE_BYTES).await;
    }

    #[tokio::test]
    async fn other_tasks_overtake_large_updates_but_not_small_ones() {
        assert!(sent_before_another_task(LARGE_BYTES).await < 100);
        assert_eq!(sent_before_another_task(LARGE_BYTES - 1).await, 1000);
    }
}
