//! Runs a gateway on an agent's host, which routes the names of two datacenters to the same instance of a service. The
//! host's proxy must accept that instance only under the name of its real datacenter.

use std::sync::Arc;

use carrack_base::network::Network;
use carrack_proxy::{
    Upstream,
    gateway::{CONNECTIONS_MAX, Gateway},
    network::RelayNetwork,
};
use tokio::time::timeout;

use super::{
    AgentWorker,
    proxies::{RESPONSE_TIMEOUT, exchange},
};
use crate::{
    invariants::observations::{ClientEvent, Observation},
    world::{
        datacenter_name,
        network::{SimulatedNetwork, SimulatedRelayNetwork},
    },
};

const GATEWAY_PORT: u16 = 8445;
/// A datacenter that has no instance of any service.
const WRONG_DATACENTER: &str = "elsewhere";

/// Returns the local port and the datacenters of each upstream. `datacenter` is the one that has the instance.
fn failover_lists(datacenter: usize) -> [(u16, Vec<String>); 2] {
    [(5402, vec![WRONG_DATACENTER.into()]), (5403, vec![WRONG_DATACENTER.into(), datacenter_name(datacenter)])]
}

pub(super) fn upstreams(service: &str, datacenter: usize) -> [Upstream; 2] {
    failover_lists(datacenter).map(|(port, names)| {
        let text = format!("{service}=127.0.0.1:{port}@{}/127.0.0.1:{GATEWAY_PORT}", names.join(","));
        text.parse().expect("a simulated upstream is invalid")
    })
}

/// Runs the gateway in front of the instance at `remote`, and connects to each upstream repeatedly.
pub(super) async fn run(mut worker: AgentWorker, remote: String, datacenter: usize) {
    let shared = worker.shared.clone();
    let trust_domain = loop {
        if let Some(context) = shared.servers_of(datacenter).find_map(|server| server.context()) {
            break context.identity.trust_domain.clone();
        }
        if !worker.should_continue().await {
            return;
        }
    };

    let table = format!("[routes]\n'*.internal.{trust_domain}' = '{remote}'").parse();
    let gateway = Gateway::new(Arc::new(SimulatedRelayNetwork), &table.expect("invalid routes"), CONNECTIONS_MAX);
    let listener = SimulatedRelayNetwork.listen(([127, 0, 0, 1], GATEWAY_PORT).into()).await;
    tokio::task::spawn_local(gateway.run(listener.expect("failed to listen on the gateway's port")));

    for (port, named) in failover_lists(datacenter).into_iter().cycle() {
        if !worker.should_continue().await {
            return;
        }

        let Ok(mut connection) = SimulatedNetwork.connect(&format!("127.0.0.1:{port}")).await else { continue };
        if matches!(timeout(RESPONSE_TIMEOUT, exchange(&mut connection, 1)).await, Ok(Ok(()))) {
            let host = worker.agent.host.clone();
            shared.observe(Observation::Client(ClientEvent::DatacenterReached { datacenter, host, named }));
        }
    }
}
