//! Queues the large updates of the agents' streams, such as a long CRL.
//!
//! One revocation wakes every stream. If thousands of them encoded and encrypted a large message concurrently, Raft's
//! tasks would wait behind them for seconds, and the followers would lose their leader.

use tokio::{sync::Mutex, task::yield_now};

/// The size from which an update waits for its turn.
const LARGE_BYTES: usize = 16 << 10;

/// The queue that all streams of one server share.
#[derive(Default)]
pub(super) struct LargeUpdates(Mutex<()>);

impl LargeUpdates {
    /// Lets the server's other tasks run before a large update is sent. The lock is released before the update is
    /// written, so a slow agent does not delay the others.
    pub(super) async fn wait_for_turn(&self, bytes: usize) {
        if bytes >= LARGE_BYTES {
            let _turn = self.0.lock().await;
            yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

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
    async fn other_tasks_overtake_large_updates_but_not_small_ones() {
        assert!(sent_before_another_task(LARGE_BYTES).await < 100);
        assert_eq!(sent_before_another_task(LARGE_BYTES - 1).await, 1000);
    }
}
