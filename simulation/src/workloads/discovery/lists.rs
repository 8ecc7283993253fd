//! Observes a proxy's lists of addresses from outside. The proxy's network refuses every outbound connection, so one
//! client connection makes the proxy try its whole list.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use carrack_base::network::Network;
use carrack_proxy::network::{BoxedRelayStream, RelayListener, RelayNetwork};
use futures::future::{self, BoxFuture, FutureExt};
use tokio::{io::AsyncReadExt, time::sleep};

use super::{Node, PortRange, WEB, outbound_options};
use crate::{
    invariants::discovery::outage_keeps_endpoints,
    trace::Kind,
    world::network::{SimulatedNetwork, SimulatedRelayNetwork},
};

/// The pause between two passes over all upstreams. A list changes at most once a second.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(400);

/// A network that refuses every outbound connection, and records its port.
#[derive(Default)]
struct RefusingNetwork(Mutex<BTreeSet<u16>>);

impl RefusingNetwork {
    fn dialed_ports(&self) -> MutexGuard<'_, BTreeSet<u16>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to an upstream's listener, and returns the ports that the proxy tried before it gave up.
    async fn read_list(&self, upstream: SocketAddr) -> BTreeSet<u16> {
        let connecting = SimulatedNetwork.connect(&upstream.to_string());
        let mut connection = connecting.await.expect("the proxy has closed an upstream's listener");
        connection.read_u8().await.expect_err("the proxy sent data without an upstream connection");

        std::mem::take(&mut *self.dialed_ports())
    }
}

impl RelayNetwork for RefusingNetwork {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn RelayListener>>> {
        SimulatedRelayNetwork.listen(address)
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        SimulatedRelayNetwork.resolve(address)
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxedRelayStream>> {
        self.dialed_ports().insert(address.port());
        future::err(io::ErrorKind::ConnectionRefused.into()).boxed()
    }
}

/// Runs a proxy with an upstream for every service, and records its lists until the simulation run ends.
pub(super) async fn observe(node: Node) {
    let service = node.steady_service();
    let upstreams = node.upstreams(PortRange::ListUpstream);
    let network = Arc::new(RefusingNetwork::default());
    let _proxy = node.start_proxy(&service, outbound_options(&service, upstreams.clone()), network.clone()).await;

    loop {
        for upstream in &upstreams {
            let ports = network.read_list(upstream.listen).await;
            record_list(&node, &upstream.target.to_string(), &ports);
        }
        sleep(OBSERVE_INTERVAL).await;
    }
}

fn record_list(node: &Node, service: &str, ports: &BTreeSet<u16>) {
    let Node { shared, agent, .. } = node;
    let key = (agent.name.clone(), service.to_owned());
    let previous = shared.workload_record().discovery.lists.insert(key, ports.clone()).unwrap_or_default();

    if previous != *ports {
        shared.note(&agent.host, Kind::Client, format!("the proxy's list for {service} has the ports {ports:?}"));
    }
    if service != WEB {
        outage_keeps_endpoints::check(shared, &agent.name, service, &previous, ports);
    }
}
