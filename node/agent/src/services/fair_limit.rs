//! A concurrency limit in which each namespace and each service has its own queue, so a tenant's backlog cannot starve
//! other tenants.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use carrack_authority::spiffe::Name;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) struct FairLimit {
    total: Arc<Semaphore>,
    namespaces: Shares,
    services: Shares,
}

/// Dropping a permit releases it.
#[must_use]
pub(super) struct Permit {
    _parts: Vec<OwnedSemaphorePermit>,
}

impl FairLimit {
    /// Allows `total` permits, of which a namespace may hold three quarters, and a service one quarter.
    pub(super) fn new(total: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(total)),
            namespaces: Shares::new((total * 3).div_ceil(4)),
            services: Shares::new(total.div_ceil(4)),
        }
    }

    pub(super) fn exclusive() -> Self {
        Self::new(1)
    }

    pub(super) async fn acquire(&self, service: &Name) -> Permit {
        let of_service = acquire(self.services.semaphore(service)).await;
        let of_namespace = acquire(self.namespaces.semaphore(&service.to_namespace())).await;
        Permit { _parts: vec![acquire(self.total.clone()).await, of_namespace, of_service] }
    }

    /// Acquires a permit for work that belongs to no tenant.
    pub(super) async fn acquire_for_agent(&self) -> Permit {
        Permit { _parts: vec![acquire(self.total.clone()).await] }
    }
}

async fn acquire(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    semaphore.acquire_owned().await.expect("the semaphore is never closed")
}

/// One semaphore for each name that holds a permit or waits for one.
struct Shares {
    permits: usize,
    semaphores: Mutex<BTreeMap<Name, Weak<Semaphore>>>,
}

impl Shares {
    fn new(permits: usize) -> Self {
        Self { permits, semaphores: Mutex::default() }
    }

    fn semaphore(&self, name: &Name) -> Arc<Semaphore> {
        let mut semaphores = self.semaphores.lock();
        if let Some(semaphore) = semaphores.get(name).and_then(Weak::upgrade) {
            return semaphore;
        }

        let semaphore = Arc::new(Semaphore::new(self.permits));
        semaphores.retain(|_, other| other.strong_count() > 0);
        semaphores.insert(name.clone(), Arc::downgrade(&semaphore));
        semaphore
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
