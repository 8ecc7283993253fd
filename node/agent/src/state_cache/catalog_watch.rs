//! Watches of the catalog: the addresses at which services accept mTLS, and prepared queries.
//!
//! Unlike permissions and intentions, these values never become stale, so proxies keep working during an outage. An
//! address is only a hint, and an old query bypasses no intention.

mod topics;

use std::sync::Arc;

use carrack_authority::{
    access::acl::token::secret_digest,
    catalog::{EndpointSelector, PublishedEndpoints, ResolvedQuery, may_discover, next_endpoints},
    spiffe::Name,
};
use tokio::sync::watch;
use uuid::Uuid;

pub(super) use self::topics::CatalogTopics;
use self::topics::{CachedValue, WatchId};
use super::{CatalogRevision, StateCache, Topic, TopicRequest, TopicState, Topics};

/// Maximum number of services and queries that an agent caches. They do not count toward [`super::TOPICS_MAX`].
pub const CATALOG_TOPICS_MAX: usize = 16_384;

/// The reason why the agent has no value for a watch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogWatchError {
    #[error(
        "this agent already watches its limit of {CATALOG_TOPICS_MAX} services and prepared queries; move some \
         proxies or gateways to another host"
    )]
    TooManyTopics,
    #[error("the server that this agent is connected to cannot send the requested part of the catalog: {0}")]
    Unavailable(String),
}

/// An open watch of one service or query. Its value is never evicted while a watch exists.
pub struct CatalogWatch<V> {
    state_cache: Arc<StateCache>,
    topic: Topic,
    id: WatchId,
    cached: watch::Receiver<CachedValue>,
    /// Returns `None` until a server has sent the value.
    read: fn(&CachedValue) -> Option<V>,
}

impl<V> CatalogWatch<V> {
    /// Returns the value as soon as the agent has one. Each later call waits for a change. Fails only while the agent
    /// has no value, and can be called again after a failure. This method is cancel safe.
    pub async fn next(&mut self) -> Result<V, CatalogWatchError> {
        loop {
            self.cached.changed().await.expect("a watched topic is never removed");

            let cached = self.cached.borrow_and_update();
            if let CachedValue::Unavailable(reason) = &*cached {
                return Err(CatalogWatchError::Unavailable(reason.clone()));
            }
            if let Some(value) = (self.read)(&cached) {
                return Ok(value);
            }
        }
    }

    /// Sets the token that authorizes this watch, after its caller has logged in again.
    pub fn set_secret(&self, secret: Uuid) {
        self.state_cache.topics.lock().catalog.set_secret(&self.topic, self.id, secret);
        self.state_cache.request_queued.notify_one();
    }
}

impl<V> Drop for CatalogWatch<V> {
    fn drop(&mut self) {
        self.state_cache.topics.lock().catalog.remove_watch(&self.topic, self.id);
        self.state_cache.request_queued.notify_one();
    }
}

impl StateCache {
    /// Watches a service's endpoints. All watches share one list, so the caller must first check that the token with
    /// this `secret` may discover the service.
    pub fn watch_endpoints(
        self: &Arc<Self>,
        selector: &EndpointSelector,
        secret: Uuid,
    ) -> Result<CatalogWatch<PublishedEndpoints>, CatalogWatchError> {
        self.watch_catalog(Topic::Endpoints(selector.clone()), secret, |cached| match cached {
            CachedValue::Endpoints(endpoints) => Some(endpoints.clone()),
            _ => None,
        })
    }

    /// Watches a prepared query, whose value is `None` while it does not exist. The caller must check that the token
    /// with this `secret` may discover the service of each value.
    pub fn watch_query(
        self: &Arc<Self>,
        name_or_id: &Name,
        secret: Uuid,
    ) -> Result<CatalogWatch<Option<ResolvedQuery>>, CatalogWatchError> {
        self.watch_catalog(Topic::Query(name_or_id.clone()), secret, |cached| match cached {
            CachedValue::Query(target) => Some(target.clone()),
            _ => None,
        })
    }

    /// Returns whether a server has sent a prepared query that selects these instances.
    pub fn has_query_with(&self, selector: &EndpointSelector) -> bool {
        self.topics
            .lock()
            .catalog
            .has_query(|query| query.target.service == selector.service && query.filter == selector.filter)
    }

    fn watch_catalog<V>(
        self: &Arc<Self>,
        topic: Topic,
        secret: Uuid,
        read: fn(&CachedValue) -> Option<V>,
    ) -> Result<CatalogWatch<V>, CatalogWatchError> {
        let (id, mut cached) = self.topics.lock().catalog.add_watch(&topic, secret)?;
        self.request_queued.notify_one();

        cached.mark_changed();
        Ok(CatalogWatch { state_cache: self.clone(), topic, id, cached, read })
    }

    pub(crate) fn update_endpoints(&self, selector: &EndpointSelector, received: PublishedEndpoints) {
        self.topics.lock().catalog.update(&Topic::Endpoints(selector.clone()), |cached, continuity| {
            CachedValue::Endpoints(next_endpoints(cached.endpoints(), received, continuity))
        });
    }

    /// Unlike an empty list, a missing query takes effect even after an outage, because a query selects the identity
    /// that its clients accept.
    pub(crate) fn update_query(&self, name_or_id: &Name, target: Option<ResolvedQuery>) {
        self.topics.lock().catalog.update(&Topic::Query(name_or_id.clone()), |_, _| CachedValue::Query(target));
    }

    /// Handles a subscription that the server has refused or ended. The cached value stays in use.
    pub(crate) fn on_catalog_topic_unavailable(&self, topic: &Topic, reason: String) {
        self.topics.lock().catalog.record_failure(topic, reason);
    }

    pub(super) fn next_catalog_request(&self) -> Option<TopicRequest> {
        if !matches!(*self.catalog_revision.borrow(), CatalogRevision::Known { .. }) {
            return None;
        }

        let mut topics = self.topics.lock();
        let Topics { slots, catalog, .. } = &mut *topics;
        catalog.next_request(|secret, service| {
            slots.get(&Topic::Token(secret_digest(secret))).is_some_and(|slot| match &*slot.state.borrow() {
                TopicState::Permissions(permissions) => may_discover(&permissions.authorizer, service),
                _ => false,
            })
        })
    }
}

#[cfg(test)]
mod tests;
