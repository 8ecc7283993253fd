//! Detects proxies that cannot reach another datacenter, because no gateway is registered.
//!
//! A prepared query with failover datacenters does not prove that a gateway is needed: its clients may execute it over
//! HTTP, and connect directly. Only a proxy that watches the gateways depends on one.

use std::time::Duration;

use carrack_authority::{
    catalog::{EndpointHealth, GATEWAY_SERVICE},
    spiffe::Name,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::ServerContext;

/// How long a watch counts after it was last recorded. Streams record it with each heartbeat.
const WATCH_MEMORY: Duration = Duration::from_secs(10);

/// One of this server's agents on which a proxy watches the gateways.
#[derive(Default)]
pub struct GatewayWatcher(Mutex<Option<(Name, Instant)>>);

impl GatewayWatcher {
    /// Keeps the known agent while it is current, so that the problem's message is stable.
    pub fn record(&self, agent: &Name) {
        if self.current().is_none_or(|known| known == *agent) {
            *self.0.lock() = Some((agent.clone(), Instant::now()));
        }
    }

    fn current(&self) -> Option<Name> {
        let (agent, recorded_at) = self.0.lock().clone()?;
        (recorded_at.elapsed() < WATCH_MEMORY).then_some(agent)
    }
}

pub(super) fn problem(context: &ServerContext) -> Option<String> {
    let agent = context.status.gateway_watcher.current()?;
    let state = &context.replica.state().state;

    // An upstream may list a datacenter before it is federated.
    if state.federation().datacenters().count() == 0 {
        return None;
    }

    let service = Name::parse("service", GATEWAY_SERVICE).expect("the gateways' service name is valid");
    let gateways = state.catalog().endpoints(&service);
    if gateways.iter().any(|gateway| gateway.health != EndpointHealth::Critical) {
        return None;
    }

    let (cause, advice) = if gateways.is_empty() {
        ("no gateway is registered", "start one with `carrack gateway --register`")
    } else {
        ("every gateway is critical", "`carrack service list mesh-gateway` shows why")
    };
    Some(format!(
        "a proxy on the node `{agent}` has an upstream or a prepared query that fails over to another datacenter, but \
         {cause} in this one; {advice}"
    ))
}
