//! Limits the processor time that a server spends on catalog responses, so that readers cannot starve issuance.
//!
//! Reads run one at a time, in short slices. A read first queues behind the reads of its own token, and then behind
//! those of its token's namespace. One tenant therefore has only a few places in the shared queue.

use std::time::Duration;

use carrack_authority::access::acl::AccessorId;
use carrack_base::limits::{KeyedSemaphore, KeyedSemaphorePermit};
use carrack_http::error::{HttpError, RETRY_AFTER};
use tokio::{
    sync::{Mutex, MutexGuard},
    task::yield_now,
    time::{Instant, sleep_until, timeout},
};

/// Reads may use one core divided by this value.
const CORE_SHARE_DIVISOR: u32 = 4;
/// Unused budget accumulates for at most this long.
const BURST_WINDOW: Duration = Duration::from_millis(400);
/// How long a read runs before the next one gets a turn.
const SLICE: Duration = Duration::from_millis(2);
/// The most that one slice is charged. A longer slice means that the process was suspended.
const SLICE_CHARGE_MAX: Duration = Duration::from_secs(1);
const ACTIVE_PER_TOKEN_MAX: usize = 2;
const ACTIVE_PER_NAMESPACE_MAX: usize = 8;
/// How long a read waits for its first slice. The listeners' connection limits bound the number of waiting reads.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);

/// One server's budget for reads of the catalog.
pub(crate) struct ReadBudget {
    /// The time by which the budget will have covered all past slices. The running read holds the lock.
    repaid_at: Mutex<Instant>,
    tokens: KeyedSemaphore<AccessorId>,
    namespaces: KeyedSemaphore<String>,
}

impl Default for ReadBudget {
    fn default() -> Self {
        Self {
            repaid_at: Mutex::new(Instant::now()),
            tokens: KeyedSemaphore::new(ACTIVE_PER_TOKEN_MAX),
            namespaces: KeyedSemaphore::new(ACTIVE_PER_NAMESPACE_MAX),
        }
    }
}

impl ReadBudget {
    /// Waits until a read may run. Its holder must await nothing except [`ReadPermit::pace`].
    pub(super) async fn acquire(&self, namespace: &str, token: AccessorId) -> Result<ReadPermit<'_>, HttpError> {
        let admission = async {
            let of_token = self.tokens.acquire(token).await;
            let of_namespace = self.namespaces.acquire(namespace.into()).await;
            let slice = self.next_slice().await;
            ReadPermit { budget: self, slice: Some(slice), _permits: (of_token, of_namespace) }
        };
        timeout(QUEUE_TIMEOUT, admission).await.map_err(|_| HttpError::RateLimited { retry_after: RETRY_AFTER })
    }

    async fn next_slice(&self) -> Slice<'_> {
        let repaid_at = self.repaid_at.lock().await;
        if *repaid_at > Instant::now() + BURST_WINDOW {
            sleep_until(*repaid_at - BURST_WINDOW).await;
        }
        Slice { repaid_at, started_at: Instant::now() }
    }
}

/// The permission to build one response.
pub(super) struct ReadPermit<'a> {
    budget: &'a ReadBudget,
    slice: Option<Slice<'a>>,
    _permits: (KeyedSemaphorePermit<AccessorId>, KeyedSemaphorePermit<String>),
}

impl ReadPermit<'_> {
    /// Waits for another slice if the current one is used up.
    pub(super) async fn pace(&mut self) {
        if self.slice.as_ref().is_none_or(|slice| slice.started_at.elapsed() >= SLICE) {
            self.slice = None;
            yield_now().await;
            self.slice = Some(self.budget.next_slice().await);
        }
    }
}

/// A period in which one read runs. Dropping it charges the budget.
struct Slice<'a> {
    repaid_at: MutexGuard<'a, Instant>,
    started_at: Instant,
}

impl Drop for Slice<'_> {
    fn drop(&mut self) {
        let used = self.started_at.elapsed().min(SLICE_CHARGE_MAX);
        *self.repaid_at = self.started_at.max(*self.repaid_at) + used * CORE_SHARE_DIVISOR;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;
    use uuid::Uuid;

    use super::*;

    fn accessor(number: u128) -> AccessorId {
        AccessorId(Uuid::from_u128(number))
    }

    /// Runs a read that works for some slices, and returns its total duration.
    async fn read(budget: &ReadBudget, namespace: &str, token: u128, slices: u32) -> Duration {
        let started_at = Instant::now();
        let mut permit = budget.acquire(namespace, accessor(token)).await.unwrap();

        for _ in 0..slices {
            permit.pace().await;
            sleep(SLICE).await;
        }
        started_at.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn reads_use_only_their_share_of_a_core() {
        let budget = ReadBudget::default();

        let durations = join_all((0..20).map(|token| read(&budget, "default", token, 50))).await;

        let work_before_last_slice = SLICE * (20 * 50 - 1);
        assert!(durations.into_iter().max().unwrap() + BURST_WINDOW >= work_before_last_slice * CORE_SHARE_DIVISOR);
        assert!(budget.tokens.is_empty() && budget.namespaces.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_token_or_namespace_does_not_starve_another() {
        let budget = ReadBudget::default();
        let busy_token = join_all((0..20).map(|_| read(&budget, "default", 0, 25)));
        let busy_namespace = join_all((1..=20).map(|token| read(&budget, "team-a", token, 25)));
        let other = async {
            sleep(Duration::from_secs(1)).await;
            read(&budget, "default", 100, 1).await
        };

        let (_, _, duration) = tokio::join!(busy_token, busy_namespace, other);
        assert!(duration < Duration::from_millis(200), "{duration:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_gets_no_turn_is_rate_limited() {
        let budget = ReadBudget::default();
        let running = budget.acquire("default", accessor(1)).await.unwrap();

        let waiting = join_all((0..=ACTIVE_PER_TOKEN_MAX).map(|_| budget.acquire("team-a", accessor(2)))).await;
        assert!(waiting.iter().all(|result| matches!(result, Err(HttpError::RateLimited { .. }))));

        drop(running);
        assert!(budget.tokens.is_empty() && budget.namespaces.is_empty());
    }
}
