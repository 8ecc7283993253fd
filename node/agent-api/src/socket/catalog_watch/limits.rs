//! Limits the open catalog watches, so that no program or namespace can occupy all of the agent's catalog topics.

use carrack_agent::state_cache::CATALOG_TOPICS_MAX;
use carrack_authority::spiffe::Name;
use carrack_base::{
    limits::{CounterPermit, KeyedCounter, LimitReached},
    local_sockets::Caller,
};
use tonic::Status;

use crate::socket::connection::ConnectionOwner;

/// Maximum number of watches per Unix user or pod. A gateway needs up to 4,096.
const WATCHES_PER_CALLER_MAX: usize = 5_120;
/// Maximum number of watches of all callers whose tokens belong to one namespace.
const WATCHES_PER_NAMESPACE_MAX: usize = CATALOG_TOPICS_MAX / 4 * 3;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::socket) enum WatchOwner {
    Caller(ConnectionOwner),
    Namespace(Name),
}

/// The number of open watches of each owner.
#[derive(Default)]
pub(in crate::socket) struct WatchCounts(KeyedCounter<WatchOwner>);

impl WatchCounts {
    pub(in crate::socket) fn try_acquire(
        &self,
        caller: &Caller,
        namespace: &Name,
    ) -> Result<CounterPermit<WatchOwner>, Status> {
        let limits = [
            (WatchOwner::Caller(caller.into()), WATCHES_PER_CALLER_MAX),
            (WatchOwner::Namespace(namespace.clone()), WATCHES_PER_NAMESPACE_MAX),
        ];
        self.0.try_acquire(&limits).map_err(too_many_watches)
    }
}

fn too_many_watches(LimitReached { key, limit }: LimitReached<WatchOwner>) -> Status {
    let scope = match key {
        WatchOwner::Caller(_) => "Unix user or pod",
        WatchOwner::Namespace(_) => "namespace",
    };

    Status::resource_exhausted(format!(
        "the calling program's {scope} has reached its limit of {limit} service and query watches on this agent; \
         remove upstreams, or move some proxies or gateways to another host"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_are_limited_per_caller_and_per_namespace() {
        let counts = WatchCounts::default();
        let acquire = |uid, namespace| {
            counts.try_acquire(&Caller { uid, ..Caller::default() }, &Name::parse_namespace(namespace).unwrap()).ok()
        };

        let mut permits: Vec<_> = std::iter::from_fn(|| acquire(1, "shop")).collect();
        assert_eq!(permits.len(), WATCHES_PER_CALLER_MAX);

        permits.extend((2..).map_while(|uid| acquire(uid, "shop")));
        assert_eq!(permits.len(), WATCHES_PER_NAMESPACE_MAX);
        assert!(acquire(2, "billing").is_some());

        drop(permits);
        assert!(counts.0.is_empty());
    }
}
