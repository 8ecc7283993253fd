//! Concurrency limits for requests that are forwarded to other datacenters.

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::http::{
    error::{HttpError, RETRY_AFTER},
    request::parameters::Parameters,
};

/// Maximum number of concurrent forwarded blocking queries.
const BLOCKING_MAX: usize = 256;
/// Maximum number of concurrent forwarded requests that are not blocking queries. These complete quickly.
const NON_BLOCKING_MAX: usize = 256;
/// Maximum number of concurrent forwarded requests without a token, blocking or not. Anyone can send these.
const ANONYMOUS_MAX: usize = 32;

/// Semaphores that limit concurrent forwarded requests. Blocking queries have their own pool, so they cannot starve
/// other requests.
pub struct ForwardingLimits {
    blocking: Semaphore,
    non_blocking: Semaphore,
    anonymous: Semaphore,
}

impl Default for ForwardingLimits {
    fn default() -> Self {
        Self::new(BLOCKING_MAX, NON_BLOCKING_MAX, ANONYMOUS_MAX)
    }
}

impl ForwardingLimits {
    /// Creates limits for blocking queries, other requests, and requests of either kind without a token.
    pub(crate) const fn new(blocking: usize, non_blocking: usize, anonymous: usize) -> Self {
        Self {
            blocking: Semaphore::const_new(blocking),
            non_blocking: Semaphore::const_new(non_blocking),
            anonymous: Semaphore::const_new(anonymous),
        }
    }

    /// Acquires the permits for one request, or fails with a rate limit error.
    pub(crate) fn try_acquire(&self, parameters: &Parameters) -> Result<ForwardingPermits<'_>, HttpError> {
        self.try_acquire_kind(parameters.index > 0, parameters.secret.is_some())
    }

    fn try_acquire_kind(&self, is_blocking: bool, has_token: bool) -> Result<ForwardingPermits<'_>, HttpError> {
        let pool = if is_blocking { &self.blocking } else { &self.non_blocking };
        let anonymous = if has_token { None } else { Some(try_acquire_permit(&self.anonymous)?) };
        Ok((try_acquire_permit(pool)?, anonymous))
    }
}

fn try_acquire_permit(semaphore: &Semaphore) -> Result<SemaphorePermit<'_>, HttpError> {
    semaphore.try_acquire().map_err(|_| HttpError::RateLimited { retry_after: RETRY_AFTER })
}

/// The permits that a request holds while it is being forwarded.
type ForwardingPermits<'a> = (SemaphorePermit<'a>, Option<SemaphorePermit<'a>>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocking_and_anonymous_requests_cannot_starve_other_requests() {
        let forwarding = ForwardingLimits::default();

        let blocking: Vec<_> = (0..BLOCKING_MAX).map(|_| forwarding.try_acquire_kind(true, true).unwrap()).collect();
        assert!(forwarding.try_acquire_kind(true, true).is_err());

        let anonymous: Vec<_> =
            (0..ANONYMOUS_MAX).map(|_| forwarding.try_acquire_kind(false, false).unwrap()).collect();
        assert!(forwarding.try_acquire_kind(false, false).is_err());
        assert!(forwarding.try_acquire_kind(false, true).is_ok(), "a write with a token should get a permit");

        drop((blocking, anonymous));
        assert!(forwarding.try_acquire_kind(true, false).is_ok());
    }
}
