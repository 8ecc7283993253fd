//! The gateway's metrics. Their labels come from the route table, never from a client.

use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use crate::metrics::encode_registry;

type RouteLabel = [(&'static str, String); 1];

#[derive(Default)]
pub(super) struct GatewayMetrics {
    connections: Family<RouteLabel, Counter>,
    open: Family<RouteLabel, Gauge>,
    bytes: Family<RouteLabel, Counter>,
    refusals: Family<[(&'static str, &'static str); 1], Counter>,
    connection_limit: Gauge,
    routes: Gauge,
    outdated: Gauge,
}

pub(super) struct RouteMetrics {
    pub(super) connections: Counter,
    pub(super) open: Gauge,
    pub(super) bytes: Counter,
}

impl GatewayMetrics {
    pub(super) fn new(connections_max: usize) -> Self {
        let metrics = Self::default();
        metrics.connection_limit.set(connections_max.try_into().unwrap_or(i64::MAX));
        metrics
    }

    pub(super) fn add_route(&self, name: &str) -> RouteMetrics {
        let label = [("route", name.to_owned())];
        RouteMetrics {
            connections: self.connections.get_or_create_owned(&label),
            open: self.open.get_or_create_owned(&label),
            bytes: self.bytes.get_or_create_owned(&label),
        }
    }

    pub(super) fn remove_route(&self, name: &str) {
        let label = [("route", name.to_owned())];
        self.connections.remove(&label);
        self.open.remove(&label);
        self.bytes.remove(&label);
    }

    /// Records the number of routes that were loaded, or `None` if loading failed.
    pub(super) fn set_route_table(&self, routes: Option<usize>) {
        self.outdated.set(routes.is_none().into());
        if let Some(count) = routes {
            self.routes.set(count.try_into().unwrap_or(i64::MAX));
        }
    }

    pub(super) fn count_refusal(&self, reason: &'static str) {
        self.refusals.get_or_create(&[("reason", reason)]).inc();
    }

    pub(super) fn text(&self) -> String {
        let mut registry = Registry::with_prefix("carrack_gateway");
        registry.register("connections", "Forwarded connections by route", self.connections.clone());
        registry.register("open_connections", "Open connections by route", self.open.clone());
        registry.register("bytes", "Bytes in both directions, by route", self.bytes.clone());
        registry.register("refused_connections", "Connections that were not forwarded", self.refusals.clone());
        registry.register("connection_limit", "Maximum number of open connections", self.connection_limit.clone());
        registry.register("routes", "Routes in use", self.routes.clone());
        registry.register("routes_outdated", "1 while the route file cannot be loaded", self.outdated.clone());
        encode_registry(&registry)
    }
}
