//! Concurrency limits for the requests that an agent or a server forwards. No token can exhaust them.

use std::time::Duration;

use carrack_authority::id::Digest;
use carrack_base::limits::{FairCounter, FairPermit, KeyedSemaphore, KeyedSemaphorePermit};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use crate::{
    error::{HttpError, RETRY_AFTER},
    request::parameters::{Parameters, PresentedSecret},
};

/// Maximum number of blocking queries that a server forwards, and one token's share of them.
const BLOCKING_MAX: usize = 256;
const BLOCKING_SHARE: usize = 16;
/// Maximum number of other requests that a server forwards. These complete quickly.
const NON_BLOCKING_MAX: usize = 256;
/// Maximum number of concurrent blocking queries without a token. Anyone can send these.
const ANONYMOUS_BLOCKING_MAX: usize = 32;
/// How long a request that does not block waits for its turn. The listeners' connection limits bound the queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The digest of a request's token, which has not been checked. All requests without one share the key `None`.
type TokenKey = Option<Digest>;

/// Limits concurrent forwarded requests. Blocking queries have their own pool, so they cannot starve other requests.
pub struct ForwardingLimits {
    blocking: FairCounter<TokenKey>,
    anonymous_blocking: Semaphore,
    non_blocking: Semaphore,
    non_blocking_by_token: KeyedSemaphore<TokenKey>,
}

/// The permits that a request holds while it is being forwarded.
pub enum ForwardingPermits<'a> {
    Blocking { _token: FairPermit<TokenKey>, _anonymous: Option<SemaphorePermit<'a>> },
    NonBlocking { _token: KeyedSemaphorePermit<TokenKey>, _shared: SemaphorePermit<'a> },
}

impl Default for ForwardingLimits {
    fn default() -> Self {
        Self::new(BLOCKING_MAX, BLOCKING_SHARE, NON_BLOCKING_MAX)
    }
}

impl ForwardingLimits {
    /// One token can use half of `non_blocking`.
    pub fn new(blocking: usize, blocking_share: usize, non_blocking: usize) -> Self {
        Self {
            blocking: FairCounter::new(blocking, blocking_share),
            anonymous_blocking: Semaphore::new(ANONYMOUS_BLOCKING_MAX),
            non_blocking: Semaphore::new(non_blocking),
            non_blocking_by_token: KeyedSemaphore::new(non_blocking / 2),
        }
    }

    /// Acquires the permits for one request, or fails with a rate limit error.
    pub async fn acquire(&self, parameters: &Parameters) -> Result<ForwardingPermits<'_>, HttpError> {
        let token = parameters.secret.as_ref().and_then(PresentedSecret::digest);

        let permits =
            if parameters.is_blocking() { self.admit_blocking(token) } else { self.wait_for_turn(token).await };
        permits.ok_or(HttpError::RateLimited { retry_after: RETRY_AFTER })
    }

    fn admit_blocking(&self, token: TokenKey) -> Option<ForwardingPermits<'_>> {
        let anonymous = if token.is_none() { Some(self.anonymous_blocking.try_acquire().ok()?) } else { None };
        Some(ForwardingPermits::Blocking { _token: self.blocking.try_acquire(token)?, _anonymous: anonymous })
    }

    /// These requests queue, because a consumer that starts reads all of its services concurrently.
    async fn wait_for_turn(&self, token: TokenKey) -> Option<ForwardingPermits<'_>> {
        let turn = async {
            let of_token = self.non_blocking_by_token.acquire(token).await;
            let shared = self.non_blocking.acquire().await.expect("the semaphore is never closed");
            ForwardingPermits::NonBlocking { _token: of_token, _shared: shared }
        };
        timeout(QUEUE_TIMEOUT, turn).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::{iter, pin::pin};

    use futures::{FutureExt, future::join_all};

    use super::*;

    const BUSY: TokenKey = Some(Digest([1; 32]));
    const OTHER: TokenKey = Some(Digest([2; 32]));

    #[test]
    fn the_blocking_queries_of_one_token_or_of_anonymous_clients_leave_room_for_others() {
        for (token, expected) in [(BUSY, 224), (None, ANONYMOUS_BLOCKING_MAX)] {
            let limits = ForwardingLimits::default();

            let permits = Vec::from_iter(iter::from_fn(|| limits.admit_blocking(token)));
            assert_eq!(permits.len(), expected);
            assert!(limits.admit_blocking(OTHER).is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_requests_queue_only_behind_those_of_their_own_token() {
        let limits = ForwardingLimits::new(0, 0, 4);
        let running = join_all([BUSY; 2].map(|token| limits.wait_for_turn(token))).await;

        assert!(limits.wait_for_turn(OTHER).await.is_some());
        assert!(limits.wait_for_turn(BUSY).await.is_none(), "the wait must be bounded");

        let mut queued = pin!(limits.wait_for_turn(BUSY));
        assert!(queued.as_mut().now_or_never().is_none());
        drop(running);
        assert!(queued.await.is_some());
    }
}
