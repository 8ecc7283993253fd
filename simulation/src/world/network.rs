//! Implements carrack's network traits on turmoil. Hosts are addressed by name, and links can drop packets, delay them
//! or be cut.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use carrack_base::network::{Listen, Network};
use carrack_ports::BoxedStream;
use carrack_proxy::network::{BoxedRelayStream, RelayListener, RelayNetwork};
use futures::future::{self, BoxFuture, FutureExt};
use turmoil::net::{TcpListener, TcpStream};

use super::shared::RunContext;

/// An address that drops all packets, like that of a host without power.
pub const DEAD_ADDRESS: &str = "dead-host:8503";

/// Applies the scenario's latency between the servers of each datacenter, with a jitter of one fifth.
pub fn delay_server_links(sim: &turmoil::Sim<'static>, shared: &RunContext) {
    let Some(latency) = shared.scenario.server_latency else { return };
    for one in shared.servers.values() {
        for other in shared.servers.values().filter(|other| other.datacenter == one.datacenter && other.host > one.host)
        {
            sim.set_link_latency(one.host.as_str(), other.host.as_str(), latency * 4 / 5);
            sim.set_link_max_message_latency(one.host.as_str(), other.host.as_str(), latency);
        }
    }
}

/// Returns each pair of a server of the primary and a server of this secondary.
pub fn links_to_primary(shared: &RunContext, secondary: usize) -> Vec<(&str, &str)> {
    let hosts = |datacenter| shared.servers_of(datacenter).map(|server| server.host.as_str());
    hosts(super::PRIMARY).flat_map(|one| hosts(secondary).map(move |other| (one, other))).collect()
}

/// Drops or delivers the packets between a host and the servers.
pub fn set_partitioned(shared: &RunContext, host: &str, is_partitioned: bool) {
    for server in shared.servers.keys() {
        if is_partitioned {
            turmoil::partition(host, server.as_str());
        } else {
            turmoil::repair(host, server.as_str());
        }
    }
}

/// The simulated network, as seen from the calling host.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimulatedNetwork;

impl Network for SimulatedNetwork {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await?;
            Ok(Box::new(SimulatedListener(listener)) as Box<dyn Listen>)
        }
        .boxed()
    }

    fn connect_with_local_address(&self, address: &str) -> BoxFuture<'static, io::Result<(BoxedStream, SocketAddr)>> {
        if address == DEAD_ADDRESS {
            return future::pending().boxed();
        }

        let address = address.to_owned();
        async move {
            let stream = TcpStream::connect(address).await?;
            let local_address = stream.local_addr()?;
            Ok((Box::new(stream) as BoxedStream, local_address))
        }
        .boxed()
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        SimulatedRelayNetwork.resolve(address)
    }
}

struct SimulatedListener(TcpListener);

impl Listen for SimulatedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedStream, SocketAddr)>> {
        async {
            let (stream, address) = self.0.accept().await?;
            Ok((Box::new(stream) as BoxedStream, address))
        }
        .boxed()
    }
}

/// The simulated network for proxies. Turmoil supports neither `SO_LINGER` nor TCP keep-alive.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimulatedRelayNetwork;

impl RelayNetwork for SimulatedRelayNetwork {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn RelayListener>>> {
        let listening = SimulatedNetwork.listen(address);
        async move { Ok(Box::new(SimulatedRelayListener(listening.await?)) as Box<dyn RelayListener>) }.boxed()
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)));
        async move {
            let (host, port) = parts.ok_or(io::ErrorKind::InvalidInput)?;
            Ok(vec![SocketAddr::new(turmoil::lookup(host), port)])
        }
        .boxed()
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxedRelayStream>> {
        let connecting = SimulatedNetwork.connect(&address.to_string());
        async move { Ok(Box::new(connecting.await?) as BoxedRelayStream) }.boxed()
    }
}

struct SimulatedRelayListener(Box<dyn Listen>);

impl RelayListener for SimulatedRelayListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedRelayStream, SocketAddr)>> {
        async {
            let (stream, address) = self.0.accept().await?;
            Ok((Box::new(stream) as BoxedRelayStream, address))
        }
        .boxed()
    }
}
