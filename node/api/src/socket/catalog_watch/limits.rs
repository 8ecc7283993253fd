//! Limits the open catalog watches, so that no program or namespace can occupy all of the agent's catalog topics.

use std::{collections::BTreeMap, sync::Arc};

use carrack_agent::state_cache::CATALOG_TOPICS_MAX;
use carrack_authority::spiffe::Name;
use carrack_base::local_sockets::Caller;
use parking_lot::Mutex;
use tonic::Status;

use crate::socket::connection::ConnectionOwner;

/// Maximum number of watches per Unix user or pod. A gateway needs up to 4,096.
const WATCHES_PER_CALLER_MAX: usize = 5_120;
/// Maximum number of watches of all callers whose tokens belong to one namespace.
const WATCHES_PER_NAMESPACE_MAX: usize = CATALOG_TOPICS_MAX / 4 * 3;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum WatchOwner {
    Caller(ConnectionOwner),
    Namespace(Name),
}

impl WatchOwner {
    fn check_limit(&self, open_watches: usize) -> Result<(), Status> {
        let (limit, scope) = match self {
            Self::Caller(_) => (WATCHES_PER_CALLER_MAX, "Unix user or pod"),
            Self::Namespace(_) => (WATCHES_PER_NAMESPACE_MAX, "namespace"),
        };
        if open_watches < limit {
            return Ok(());
        }

        Err(Status::resource_exhausted(format!(
            "the calling program's {scope} has reached its limit of {limit} service and query watches on this agent; \
             remove upstreams, or move some proxies or gateways to another host"
        )))
    }
}

/// The number of open watches of each owner.
#[derive(Default)]
pub(in crate::socket) struct WatchCounts(Mutex<BTreeMap<WatchOwner, usize>>);

impl WatchCounts {
    pub(super) fn try_acquire(self: &Arc<Self>, caller: &Caller, namespace: &Name) -> Result<WatchPermit, Status> {
        let owners = [WatchOwner::Caller(caller.into()), WatchOwner::Namespace(namespace.clone())];
        let mut counts = self.0.lock();
        for owner in &owners {
            owner.check_limit(counts.get(owner).copied().unwrap_or_default())?;
        }

        for owner in &owners {
            *counts.entry(owner.clone()).or_default() += 1;
        }
        Ok(WatchPermit { counts: self.clone(), owners })
    }
}

pub(super) struct WatchPermit {
    counts: Arc<WatchCounts>,
    owners: [WatchOwner; 2],
}

impl Drop for WatchPermit {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        for owner in &self.owners {
            let Some(count) = counts.get_mut(owner) else { continue };
            *count -= 1;
            if *count == 0 {
                counts.remove(owner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_are_limited_per_caller_and_per_namespace() {
        let counts = Arc::new(WatchCounts::default());
        let acquire = |uid, namespace| {
            counts.try_acquire(&Caller { uid, ..Caller::default() }, &Name::parse_namespace(namespace).unwrap()).ok()
        };

        let mut permits: Vec<_> = std::iter::from_fn(|| acquire(1, "shop")).collect();
        assert_eq!(permits.len(), WATCHES_PER_CALLER_MAX);

        permits.extend((2..).map_while(|uid| acquire(uid, "shop")));
        assert_eq!(permits.len(), WATCHES_PER_NAMESPACE_MAX);
        assert!(acquire(2, "billing").is_some());

        drop(permits);
        assert!(counts.lock().is_empty());
    }
}
