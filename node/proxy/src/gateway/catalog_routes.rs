//! The services that clients have requested through catalog routes.
//!
//! Unauthenticated clients choose the names. A name therefore starts as a short-lived lookup, and becomes a lasting
//! subscription only when the catalog has an instance of it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::config::networks::Networks;
use tokio::{task::AbortHandle, time::Instant};

use crate::{
    agent::AgentSocket,
    discovery::{DiscoveryError, Subscription, Subscriptions},
    endpoints::{Endpoints, Selection, ShuffleSeed},
    network::RelayNetwork,
};

/// Maximum number of services with a lasting subscription.
const SUBSCRIPTIONS_MAX: usize = 4096;
/// Maximum number of names that are pending, unknown or refused.
const LOOKUPS_MAX: usize = 256;
/// How long an unsuccessful lookup lasts. It is never evicted earlier, which limits the rate of requests to the servers.
const LOOKUP_TTL: Duration = Duration::from_secs(5);
/// How long a subscription lasts while it is empty or refused. A service that restarts meanwhile needs no new lookup.
const UNROUTABLE_TTL: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
#[error("{LOOKUPS_MAX} other names are pending, unknown or refused; look for a client that sends wrong names")]
pub(super) struct TooManyLookups;

/// The instances of one service that one route may dial.
struct RouteEndpoints {
    endpoints: Arc<Endpoints>,
    updates: AbortHandle,
}

impl Drop for RouteEndpoints {
    fn drop(&mut self) {
        self.updates.abort();
    }
}

struct WatchedService {
    subscription: Arc<Subscription>,
    by_route: BTreeMap<String, RouteEndpoints>,
    used_at: Instant,
    /// The last time at which the service was routable, or else the start of its lookup.
    routable_at: Instant,
}

impl WatchedService {
    fn new(subscription: Arc<Subscription>) -> Self {
        Self { subscription, by_route: BTreeMap::new(), used_at: Instant::now(), routable_at: Instant::now() }
    }

    /// An outage neither empties a list nor counts as a refusal, so it never makes a service unroutable.
    fn is_routable(&self) -> bool {
        let list = self.subscription.current();
        let has_instances = list.endpoints.as_ref().is_some_and(|endpoints| !endpoints.is_empty());
        has_instances && !list.error.as_ref().is_some_and(DiscoveryError::is_refusal)
    }
}

pub(super) struct CatalogRoutes {
    network: Arc<dyn RelayNetwork>,
    seed: ShuffleSeed,
    subscriptions: Subscriptions,
    networks_by_route: BTreeMap<String, Arc<Networks>>,
    subscribed: BTreeMap<Name, WatchedService>,
    lookups: BTreeMap<Name, WatchedService>,
}

impl CatalogRoutes {
    pub(super) fn new(network: Arc<dyn RelayNetwork>, socket: AgentSocket, seed: ShuffleSeed) -> Self {
        Self {
            network,
            seed,
            subscriptions: Subscriptions::without_logs(socket),
            networks_by_route: BTreeMap::new(),
            subscribed: BTreeMap::new(),
            lookups: BTreeMap::new(),
        }
    }

    /// Replaces the routes, and keeps the lists. The networks also apply to connections that are still trying addresses.
    pub(super) fn set_routes(&mut self, networks_by_route: BTreeMap<String, Arc<Networks>>) {
        if self.networks_by_route == networks_by_route {
            return;
        }

        for watched in self.subscribed.values_mut().chain(self.lookups.values_mut()) {
            for (route, RouteEndpoints { endpoints, .. }) in &watched.by_route {
                endpoints.restrict_catalog(&networks_by_route.get(route).cloned().unwrap_or_default());
            }
            watched.by_route.retain(|route, _| networks_by_route.contains_key(route));
        }
        self.networks_by_route = networks_by_route;
    }

    /// Returns the instances of `service` in the networks of `route`. Starts a lookup if the name is new.
    pub(super) fn endpoints(&mut self, route: &str, service: &Name) -> Result<Arc<Endpoints>, TooManyLookups> {
        let network = self.network.clone();
        let seed = self.seed;
        // A route that a concurrent reload has removed has no networks.
        let networks = self.networks_by_route.get(route).cloned().unwrap_or_default();

        let watched = self.find_or_look_up(service)?;
        watched.used_at = Instant::now();
        if let Some(existing) = watched.by_route.get(route) {
            return Ok(existing.endpoints.clone());
        }

        let endpoints = Endpoints::new(network, &[(service.as_str(), &[])], Selection::Distant);
        let apply_updates = endpoints.watch_catalog(0, watched.subscription.clone(), seed);
        endpoints.restrict_catalog(&networks);

        let updates = tokio::spawn(apply_updates).abort_handle();
        watched.by_route.insert(route.into(), RouteEndpoints { endpoints: endpoints.clone(), updates });
        Ok(endpoints)
    }

    /// Keeps the successful lookups, and drops the names that have been unroutable for too long.
    pub(super) fn sweep(&mut self) {
        self.promote_lookups();
        self.lookups.retain(|_, watched| watched.routable_at.elapsed() < LOOKUP_TTL);

        let now = Instant::now();
        for watched in self.subscribed.values_mut().filter(|watched| watched.is_routable()) {
            watched.routable_at = now;
        }
        self.subscribed.retain(|_, watched| now - watched.routable_at < UNROUTABLE_TTL);
    }

    /// Returns one of the subscriptions that receive no updates, with the reason.
    pub(super) fn first_error(&self) -> Option<(Name, DiscoveryError)> {
        self.subscribed.iter().find_map(|(service, watched)| {
            watched.subscription.current().error.clone().map(|error| (service.clone(), error))
        })
    }

    fn find_or_look_up(&mut self, service: &Name) -> Result<&mut WatchedService, TooManyLookups> {
        if !self.subscribed.contains_key(service) && !self.lookups.contains_key(service) {
            self.promote_lookups();
            if self.lookups.len() < LOOKUPS_MAX {
                self.lookups.insert(service.clone(), WatchedService::new(self.subscriptions.subscribe(service)));
            }
        }

        self.subscribed.get_mut(service).or_else(|| self.lookups.get_mut(service)).ok_or(TooManyLookups)
    }

    /// Turns the successful lookups into subscriptions. At the limit, each replaces the least recently used one.
    fn promote_lookups(&mut self) {
        self.subscribed.extend(self.lookups.extract_if(.., |_, watched| watched.is_routable()));

        while self.subscribed.len() > SUBSCRIPTIONS_MAX
            && let Some((oldest, _)) = self.subscribed.iter().min_by_key(|(_, watched)| watched.used_at)
        {
            let oldest = oldest.clone();
            self.subscribed.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests;
