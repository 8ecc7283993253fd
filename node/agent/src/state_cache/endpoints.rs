//! Watches of the addresses at which services accept mTLS.
//!
//! Unlike permissions and intentions, a list of endpoints never becomes stale. An address is only a hint, so an old list
//! is safe to use, and it keeps proxies working during an outage.

mod topics;

use std::sync::Arc;

use carrack_authority::{
    acl::token::secret_digest,
    catalog::{Endpoint, may_discover},
    levels::CATALOG,
    spiffe::Name,
};
use tokio::sync::watch;
use uuid::Uuid;

pub(super) use self::topics::EndpointTopics;
use self::topics::{CachedList, WatchId};
use super::{CatalogRevision, StateCache, Topic, TopicRequest, TopicState, Topics};

/// Maximum number of services whose endpoints an agent caches. They do not count toward [`super::TOPICS_MAX`].
pub const ENDPOINT_TOPICS_MAX: usize = 16_384;

/// The reason why the agent has no list of a service's endpoints.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointsError {
    #[error(
        "service discovery needs feature level {level}; upgrade all servers, and then raise the level with \
         `carrack upgrade finish`",
        level = CATALOG.0
    )]
    Unsupported,
    #[error(
        "this agent already watches its limit of {ENDPOINT_TOPICS_MAX} services; move some proxies or gateways to \
         another host"
    )]
    TooManyServices,
    #[error("the server that this agent is connected to cannot send the service's addresses: {0}")]
    Unavailable(String),
}

/// An open watch of one service. The service's list is never evicted while a watch exists.
pub struct EndpointsWatch {
    state_cache: Arc<StateCache>,
    service: Name,
    id: WatchId,
    list: watch::Receiver<CachedList>,
}

impl EndpointsWatch {
    /// Returns the list as soon as the agent has one. Each later call waits for a change. Fails only while the agent has
    /// no list, and can be called again after a failure. This method is cancel safe.
    pub async fn next(&mut self) -> Result<Arc<[Endpoint]>, EndpointsError> {
        let mut revisions = self.state_cache.catalog_revision();

        loop {
            let has_list = matches!(*self.list.borrow(), CachedList::Received(_));
            tokio::select! {
                biased;
                changed = self.list.changed() => changed.expect("a watched topic is never removed"),
                _ = revisions.wait_for(|revision| *revision == CatalogRevision::Unsupported), if !has_list => {
                    return Err(EndpointsError::Unsupported);
                }
            }

            match &*self.list.borrow_and_update() {
                CachedList::Pending => {}
                CachedList::Unavailable(reason) => return Err(EndpointsError::Unavailable(reason.clone())),
                CachedList::Received(endpoints) => return Ok(endpoints.clone()),
            }
        }
    }

    /// Sets the token that authorizes this watch, after its caller has logged in again.
    pub fn set_secret(&self, secret: Uuid) {
        self.state_cache.lock().endpoints.set_secret(&self.service, self.id, secret);
        self.state_cache.request_queued.notify_one();
    }
}

impl Drop for EndpointsWatch {
    fn drop(&mut self) {
        self.state_cache.lock().endpoints.remove_watch(&self.service, self.id);
        self.state_cache.request_queued.notify_one();
    }
}

impl StateCache {
    /// Watches a service's endpoints. All watches share one list, so the caller must first check that the token with
    /// this `secret` may discover the service.
    pub fn watch_endpoints(self: &Arc<Self>, service: &Name, secret: Uuid) -> Result<EndpointsWatch, EndpointsError> {
        let (id, mut list) = self.lock().endpoints.add_watch(service, secret)?;
        self.request_queued.notify_one();

        list.mark_changed();
        Ok(EndpointsWatch { state_cache: self.clone(), service: service.clone(), id, list })
    }

    pub(crate) fn update_endpoints(&self, service: &Name, received: Vec<Endpoint>) {
        self.lock().endpoints.update(service, received);
    }

    /// Handles a subscription that the server has refused or ended. The cached list stays in use.
    pub(crate) fn on_endpoints_unavailable(&self, service: &Name, reason: String) {
        self.lock().endpoints.record_failure(service, reason);
    }

    pub(super) fn next_endpoints_request(&self) -> Option<TopicRequest> {
        // An older server fails the whole stream if it receives an unknown topic.
        if !matches!(*self.catalog_revision.borrow(), CatalogRevision::Known { .. }) {
            return None;
        }

        let mut topics = self.lock();
        let Topics { slots, endpoints, .. } = &mut *topics;
        endpoints.next_request(|secret, service| {
            slots.get(&Topic::Token(secret_digest(secret))).is_some_and(|slot| match &*slot.state.borrow() {
                TopicState::Permissions(permissions) => may_discover(&permissions.authorizer, service),
                _ => false,
            })
        })
    }
}

#[cfg(test)]
mod tests;
