//! Replaces the route of a `query:NAME` upstream whenever its prepared query changes.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use carrack_authority::{catalog::ResolvedQuery, spiffe::Name};
use carrack_base::log;
use tokio::{sync::watch, time::timeout};

use super::route::{Route, RouteBuilder};
use crate::{SniRequired, Upstream, discovery::NoQuery};

/// Maximum time that a connection waits for the query's first definition.
const FIRST_DEFINITION_TIMEOUT: Duration = Duration::from_secs(5);
/// The index of the local datacenter in the result of [`Upstream::from_query`].
const LOCAL_GROUP: usize = 0;

pub(crate) struct QueryRouter {
    query: Name,
    listen: SocketAddr,
    builder: Arc<RouteBuilder>,
    current: watch::Sender<Result<Arc<Route>, NoQuery>>,
}

impl QueryRouter {
    pub(crate) fn new(query: Name, listen: SocketAddr, builder: Arc<RouteBuilder>) -> Self {
        Self { query, listen, builder, current: watch::Sender::new(Err(NoQuery::NotReceived)) }
    }

    /// Returns the route for a new connection.
    pub(super) async fn route(&self) -> Result<Arc<Route>, NoQuery> {
        let mut routes = self.current.subscribe();
        let settled = routes.wait_for(|route| !route.as_ref().is_err_and(NoQuery::is_transient));

        // After a timeout, the current value contains the reason.
        let _ = timeout(FIRST_DEFINITION_TIMEOUT, settled).await;
        self.current_route()
    }

    pub(super) fn current_route(&self) -> Result<Arc<Route>, NoQuery> {
        self.current.borrow().clone()
    }

    /// Watches the query until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let watcher = self.builder.subscriptions().query_watcher(self.query.clone());
        let definitions = watcher.definitions();
        tokio::join!(watcher.run(), self.apply_definitions(definitions));
    }

    async fn apply_definitions(&self, mut definitions: watch::Receiver<Result<ResolvedQuery, NoQuery>>) {
        while definitions.changed().await.is_ok() {
            let definition = definitions.borrow_and_update().clone();

            match definition {
                Ok(query) => tokio::select! {
                    biased;
                    // A newer definition cancels a switch that is still waiting for its lists.
                    Ok(()) = definitions.changed() => definitions.mark_changed(),
                    () = self.switch_to(&query) => {}
                },
                Err(reason) => self.refuse_connections(reason),
            }
        }
    }

    async fn switch_to(&self, definition: &ResolvedQuery) {
        let query = self.query.as_str();
        let service = definition.target.service.as_str();
        let route = self.build_route(definition);

        // Connections use the previous route meanwhile, so an outage that starts now does not leave them without one.
        // That route could include an instance that a filter excludes.
        if self.current.borrow().is_ok() && definition.filter.is_empty() {
            log::info!(query, service, "a prepared query has changed; waiting for its addresses");
            route.endpoints.wait_for_lists().await;
        }

        self.current.send_modify(|current| *current = Ok(route));
        log::info!(query, service, "new connections use the prepared query's current definition");
    }

    fn refuse_connections(&self, reason: NoQuery) {
        self.current.send_modify(|current| *current = Err(reason.clone()));

        if !reason.is_transient() {
            log::warn!(query = self.query.as_str(), %reason, "refusing new connections to an upstream");
        }
    }

    fn build_route(&self, ResolvedQuery { target, filter }: &ResolvedQuery) -> Arc<Route> {
        let mut upstream = Upstream::from_query(target, self.listen, self.builder.local_datacenter());

        if !filter.is_empty() && upstream.groups.len() > 1 {
            upstream.groups.truncate(LOCAL_GROUP + 1);
            log::warn!(
                query = self.query.as_str(),
                "skipping the failover datacenters, because a gateway cannot apply the query's Tags or ServiceMeta"
            );
        }

        for group in std::mem::take(&mut upstream.groups) {
            match self.builder.sni(&upstream, &group) {
                Ok(_) => upstream.groups.push(group),
                Err(SniRequired { datacenter, reason, .. }) => log::warn!(
                    query = self.query.as_str(), %datacenter, %reason,
                    "skipping a failover datacenter, because the service has no valid SNI there; \
                     use an upstream with `,sni=NAME` instead of the prepared query"
                ),
            }
        }

        let route = self.builder.build(&upstream, filter).expect("a group without a valid SNI was not skipped");
        if target.only_passing {
            route.endpoints.skip_warnings(LOCAL_GROUP);
        }
        route
    }
}

#[cfg(test)]
mod tests;
