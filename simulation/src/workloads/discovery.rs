//! The services of a discovery run. Each agent has one steady service, whose only instance never stops, and instances
//! of `web`, which start, stop and flap.
//!
//! The proxies use the agents' sockets, but run on the operator's host. A crash stops every task of a simulated host,
//! and a proxy must outlive its agent. All instances therefore have the same IP address, and differ in their ports.

pub(super) mod bad_hosts;
mod instances;
mod lists;
pub(super) mod registrations;

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use carrack_authority::spiffe::Name;
use carrack_proxy::{HttpOptions, Proxy, ProxyOptions, ProxyPorts, Upstream, network::RelayNetwork};
use tokio::task::spawn_local;

use super::{OPERATOR, agent::programs::FIRST_USER};
use crate::world::{
    agent::{AgentHost, SOCKET},
    shared::RunContext,
};

/// The service whose instances change.
pub(super) const WEB: &str = "web";
const WEB_INSTANCES_PER_AGENT: u16 = 2;

/// A service, and the Unix user that its proxies run as.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) user: u32,
}

impl Service {
    fn web() -> Self {
        Self { name: WEB.into(), user: FIRST_USER }
    }
}

/// The first port of each range. A node has `PORTS_PER_NODE` consecutive ports in each.
#[derive(Clone, Copy)]
enum PortRange {
    Application = 10_000,
    Mesh = 11_000,
    Upstream = 12_000,
    ListUpstream = 13_000,
    /// The ports of registrations that have no listener.
    Unused = 14_000,
}

const PORTS_PER_NODE: u16 = 100;
/// The slot of a node's steady instance. The instances of `web` have the following slots.
const STEADY_SLOT: u16 = 0;

/// An agent, as seen by the programs that use it.
#[derive(Clone)]
struct Node {
    shared: Arc<RunContext>,
    agent: Arc<AgentHost>,
    number: u16,
}

impl Node {
    fn all(shared: &Arc<RunContext>) -> impl Iterator<Item = Self> {
        let agents = shared.agents.values().cloned().zip(0..);
        agents.map(|(agent, number)| Self { shared: shared.clone(), agent, number })
    }

    fn steady_service(&self) -> Service {
        Service { name: format!("steady-{}", self.agent.name), user: FIRST_USER + 1 + u32::from(self.number) }
    }

    fn port(&self, range: PortRange, slot: u16) -> u16 {
        range as u16 + self.number * PORTS_PER_NODE + slot
    }

    /// Returns one upstream by name for every service.
    fn upstreams(&self, range: PortRange) -> Vec<Upstream> {
        let upstreams = services(&self.shared).into_iter().zip(0..).map(|(service, slot)| {
            let argument = format!("{}={}", service.name, loopback(self.port(range, slot)));
            argument.parse().expect("a simulated upstream is invalid")
        });
        upstreams.collect()
    }

    async fn start_proxy(&self, service: &Service, options: ProxyOptions, network: Arc<dyn RelayNetwork>) -> Proxy {
        let wall_clock = Arc::new(self.agent.clock.clone());
        let sockets = Arc::new(self.agent.sockets.for_user(service.user));

        let mut proxy = Proxy::new(options, ProxyPorts { wall_clock, network, sockets });
        proxy.start().await.expect("failed to start the proxy");
        proxy
    }

    fn is_frozen(&self) -> bool {
        self.shared.workload_record().discovery.is_frozen
    }
}

pub(super) fn services(shared: &Arc<RunContext>) -> Vec<Service> {
    Node::all(shared).map(|node| node.steady_service()).chain([Service::web()]).collect()
}

/// Starts the proxies, applications and clients of all agents on the calling host.
pub(super) fn start_proxies(shared: &Arc<RunContext>) {
    for node in Node::all(shared) {
        for slot in 1..=WEB_INSTANCES_PER_AGENT {
            spawn_local(instances::run_changing(node.clone(), slot));
        }
        spawn_local(instances::run_steady(node.clone()));
        spawn_local(lists::observe(node));
    }
}

fn outbound_options(service: &Service, upstreams: Vec<Upstream>) -> ProxyOptions {
    ProxyOptions {
        service: Some(service_name(&service.name)),
        namespace: None,
        inbound: None,
        pod_addresses: Vec::new(),
        sidecar_for: None,
        transparent: None,
        http: HttpOptions::default(),
        registration: None,
        upstreams,
        socket: SOCKET.into(),
    }
}

fn service_name(text: &str) -> Name {
    Name::parse("service", text).expect("a simulated service name is invalid")
}

fn instance_address() -> IpAddr {
    turmoil::lookup(OPERATOR)
}

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}
