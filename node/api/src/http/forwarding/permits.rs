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
    waiting: Semaphore,
    prompt: Semaphore,
    anonymous: Semaphore,
}

impl Default for ForwardingLimits {
    fn default() -> Self {
        Self::new(BLOCKING_MAX, NON_BLOCKING_MAX, ANONYMOUS_MAX)
    }
}

impl ForwardingLimits {
    /// Creates limits for blocking queries (`waiting`), other requests (`prompt`), and requests of either kind without
    /// a token (`anonymous`).
    pub(crate) const fn new(waiting: usize, prompt: usize, anonymous: usize) -> Self {
        Self {
            waiting: Semaphore::const_new(waiting),
            prompt: Semaphore::const_new(prompt),
            anonymous: Semaphore::const_new(anonymous),
        }
    }

    /// Acquires the permits for one request, or fails with a rate limit error.
    pub(crate) fn try_acquire(&self, parameters: &Parameters) -> Result<ForwardingPermits<'_>, HttpError> {
        self.try_acquire_kind(parameters.index > 0, parameters.secret.is_some())
    }

    fn try_acquire_kind(&self, waits: bool, has_token: bool) -> Result<ForwardingPermits<'_>, HttpError> {
        let kind = if waits { &self.waiting } else { &self.prompt };
        let anonymous = if has_token { None } else { Some(try_acquire_permit(&self.anonymous)?) };
        Ok((try_acquire_permit(kind)?, anonymous))
    }
}

fn try_acquire_permit(of: &Semaphore) -> Result<SemaphorePermit<'_>, HttpError> {
    of.try_acquire().map_err(|_| HttpError::RateLimited { retry_after: RETRY_AFTER })
}

/// The permits that a request holds while it is being forwarded.
type ForwardingPermits<'a> = (SemaphorePermit<'a>, Option<SemaphorePermit<'a>>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_for_long_and_who_has_no_token_take_no_place_of_the_others() {
        let forwarding = ForwardingLimits::default();
        let waiting: Vec<_> = (0..BLOCKING_MAX).map(|_| forwarding.try_acquire_kind(true, true).unwrap()).collect();
        assert!(forwarding.try_acquire_kind(true, true).is_err());
        let anonymous: Vec<_> =
            (0..ANONYMOUS_MAX).map(|_| forwarding.try_acquire_kind(false, false).unwrap()).collect();
        assert!(forwarding.try_acquire_kind(false, false).is_err());
        assert!(forwarding.try_acquire_kind(false, true).is_ok(), "a write with a token");
        drop((waiting, anonymous));
        assert!(forwarding.try_acquire_kind(true, false).is_ok());
    }
}
