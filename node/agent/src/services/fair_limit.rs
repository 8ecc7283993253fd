//! A concurrency limit in which each namespace and each service has its own queue, so a tenant's backlog cannot starve
//! other tenants.

use std::{sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::limits::{KeyedSemaphore, KeyedSemaphorePermit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A check that has waited this long for a permit reports a backlog.
pub(super) const BACKLOG_DELAY: Duration = Duration::from_secs(1);

pub(super) struct FairLimit {
    total: Arc<Semaphore>,
    namespaces: KeyedSemaphore<Name>,
    services: KeyedSemaphore<Name>,
}

/// Dropping a permit releases it.
#[must_use]
pub(super) struct Permit {
    _total: OwnedSemaphorePermit,
    _shares: Vec<KeyedSemaphorePermit<Name>>,
}

impl FairLimit {
    /// Allows `total` permits, of which a namespace may hold three quarters, and a service one quarter.
    pub(super) fn new(total: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(total)),
            namespaces: KeyedSemaphore::new((total * 3).div_ceil(4)),
            services: KeyedSemaphore::new(total.div_ceil(4)),
        }
    }

    pub(super) fn exclusive() -> Self {
        Self::new(1)
    }

    pub(super) async fn acquire(&self, service: &Name) -> Permit {
        let of_service = self.services.acquire(service.clone()).await;
        let of_namespace = self.namespaces.acquire(service.to_namespace()).await;
        Permit { _total: self.acquire_total().await, _shares: vec![of_namespace, of_service] }
    }

    /// Acquires a permit for work that belongs to no tenant.
    pub(super) async fn acquire_for_agent(&self) -> Permit {
        Permit { _total: self.acquire_total().await, _shares: Vec::new() }
    }

    async fn acquire_total(&self) -> OwnedSemaphorePermit {
        self.total.clone().acquire_owned().await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_service_or_namespace_cannot_take_every_permit() {
        let limit = FairLimit::new(4);
        let acquire = |service| limit.acquire(&Name::parse_service("service", service).unwrap()).now_or_never();

        let permits = ["a/one", "a/one", "a/two", "a/three", "a/four", "b/one", "c/one"].map(acquire);
        assert_eq!(permits.map(|permit| permit.is_some()), [true, false, true, true, false, true, false]);
    }
}
