//! Invariant: no outage of servers or agents empties a proxy's list of addresses. It is checked for the services whose
//! only instance never stops, from the moment at which the proxy first has that instance's address.

use std::collections::BTreeSet;

use crate::{
    coverage::CoveragePoint,
    world::{PRIMARY, shared::RunContext},
};

const NAME: &str = "outage_keeps_endpoints";

/// Compares two consecutive lists of the proxy on `node`.
pub(crate) fn check(shared: &RunContext, node: &str, service: &str, previous: &BTreeSet<u16>, ports: &BTreeSet<u16>) {
    if shared.workload_record().discovery.removed_service.as_deref() == Some(service) {
        return;
    }

    if !previous.is_subset(ports) {
        shared.violate(NAME, format!("the proxy on {node} no longer tries the running instance of {service}"));
    } else if !previous.is_empty() {
        record_outages(shared, node, service);
    }
}

/// Records that a client has reached an application through two proxies.
pub(crate) fn record_connection(shared: &RunContext) {
    let running = shared.servers_of(PRIMARY).filter(|server| server.is_up()).count();
    if running * 2 <= shared.scenario.servers {
        shared.mark(CoveragePoint::ConnectedWithoutQuorum);
    }
}

/// Records the outages that a list has survived.
fn record_outages(shared: &RunContext, node: &str, service: &str) {
    let Some(agent) = shared.agents.values().find(|agent| agent.name == node) else { return };
    if agent.starts() > 1 && agent.is_up() && !agent.has_connected_since_wake() {
        shared.mark(CoveragePoint::ListSurvivedAgentRestart);
    }

    let Some(server) = agent.connection().and_then(|connection| shared.servers[&connection.server].context()) else {
        return;
    };
    let applied = server.replica.state();
    let catalog = applied.state.catalog();

    let instance = catalog.instances().find(|stored| stored.instance.definition.service.as_str() == service);
    match instance.and_then(|stored| catalog.node(&stored.node)) {
        Some(node) if node.disconnected_at.is_some() => shared.mark(CoveragePoint::ListSurvivedDisconnection),
        None if !shared.clock.skipped().is_zero() => shared.mark(CoveragePoint::ListSurvivedExpiry),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_list_that_becomes_empty() {
        let fixture = InvariantFixture::new();
        check(&fixture.shared, "a", "db", &[].into(), &[].into());
        check(&fixture.shared, "a", "db", &[].into(), &[1].into());
        fixture.assert_holds();

        check(&fixture.shared, "a", "db", &[1].into(), &[].into());
        fixture.assert_violated(NAME);
    }
}
