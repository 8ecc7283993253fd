//! Clones an agent's host, or makes it drop every packet. Both start after the catalog has converged.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use carrack_proxy::network::{BoxedRelayStream, RelayListener, RelayNetwork};
use futures::future::{self, BoxFuture, FutureExt};
use rand::{RngExt, seq::IteratorRandom};
use tokio::{
    task::spawn_local,
    time::{Instant, sleep, timeout},
};

use super::{Node, PORTS_PER_NODE, PortRange, WEB, WEB_INSTANCES_PER_AGENT, instances, registrations::register_native};
use crate::{
    coverage::CoveragePoint,
    invariants::discovery::{clone_changes_nothing, dead_hosts_are_bypassed},
    random::Stream,
    trace::Kind,
    workloads::OPERATOR,
    world::{
        network::{SimulatedRelayNetwork, set_partitioned},
        shared::{DriverRequest, RunContext, Violation},
    },
};

/// The time for the copy's restart grace to pass, and for the servers to confirm the clone.
const CLONE_CONFIRMED_WITHIN: Duration = Duration::from_secs(65);
/// The time for a restarted process to reconnect, and for the copy to retry its report.
const RESTART_OBSERVED_FOR: Duration = Duration::from_secs(25);
const DEAD_INSTANCES: u16 = 10;
/// The time for new instances to reach every proxy.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(8);
/// It covers the time before and after the leader marks the vanished node as disconnected.
const VANISHED_FOR: Duration = Duration::from_secs(70);
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// The proxies' network. It never completes a connection to a host that has vanished.
pub(super) struct DroppingNetwork(pub(super) Arc<RunContext>);

impl RelayNetwork for DroppingNetwork {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn RelayListener>>> {
        SimulatedRelayNetwork.listen(address)
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        SimulatedRelayNetwork.resolve(address)
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxedRelayStream>> {
        if self.0.workload_record().discovery.dropped_ports.contains(&address.port()) {
            self.0.mark(CoveragePoint::DeadAddressTried);
            return future::pending().boxed();
        }
        SimulatedRelayNetwork.connect(address)
    }
}

/// Runs a copy of one agent, restarts the original or a server meanwhile, and then lets the copy try to leave.
pub(in crate::workloads) async fn clone_an_agent(
    shared: &Arc<RunContext>,
    random: &mut Stream,
) -> Result<(), Violation> {
    let original = Node::all(shared).choose(random).expect("the run has no agent");
    shared.note(OPERATOR, Kind::Client, format!("starts a copy of {}", original.agent.host));

    let copy = original.agent.start_copy(shared).await;
    let ports = if random.random_ratio(1, 2) { vec![original.port(PortRange::Unused, 1)] } else { Vec::new() };
    let _lease = register_native(&original, &copy.api_state().registry, &ports).await;
    clone_changes_nothing::observe(shared, &original.agent.name, CLONE_CONFIRMED_WITHIN).await?;

    let running_servers = shared.servers.values().filter(|server| server.is_up()).map(|server| &server.host);
    let restarted = running_servers.chain([&original.agent.host]).choose(random).expect("no host is running");
    shared.order(DriverRequest::Kill(restarted.clone()));
    shared.order(DriverRequest::Start(restarted.clone()));
    clone_changes_nothing::observe(shared, &original.agent.name, RESTART_OBSERVED_FOR).await?;

    copy.stop().await;
    copy.leave().await;
    clone_changes_nothing::observe(shared, &original.agent.name, PUBLISHED_WITHIN).await?;

    shared.mark(CoveragePoint::CloneSurvived);
    Ok(())
}

/// Makes a host with many instances of `web` vanish, while a client on another host connects to `web`. Returns the name
/// of the vanished node and that of its steady service.
pub(in crate::workloads) async fn lose_a_host(
    shared: &Arc<RunContext>,
    random: &mut Stream,
) -> Result<(String, String), Violation> {
    let lost = Node::all(shared).choose(random).expect("the run has no agent");
    let survivor = Node::all(shared).find(|node| node.number != lost.number).expect("the run has only one agent");

    let registry = lost.agent.caches().expect("the agent is not running").registry;
    let dead_ports = Vec::from_iter((1..=DEAD_INSTANCES).map(|slot| lost.port(PortRange::Unused, slot)));
    let lease = register_native(&lost, &registry, &dead_ports).await;
    spawn_local(instances::run_unchanging(survivor.clone(), WEB_INSTANCES_PER_AGENT + 1));
    sleep(PUBLISHED_WITHIN).await;

    shared.note(OPERATOR, Kind::Client, format!("{} drops every packet", lost.agent.host));
    let mesh_ports = (0..PORTS_PER_NODE).map(|slot| lost.port(PortRange::Mesh, slot));
    shared.workload_record().discovery.dropped_ports.extend(mesh_ports.chain(dead_ports));
    set_partitioned(shared, &lost.agent.host, true);
    // The agent can no longer report the deregistration.
    drop(lease);

    let upstreams = survivor.upstreams(PortRange::Upstream);
    let web = upstreams.iter().find(|upstream| upstream.target.to_string() == WEB).expect("no upstream is for web");
    let until = Instant::now() + VANISHED_FOR;

    while Instant::now() < until {
        let response = timeout(dead_hosts_are_bypassed::CONNECTED_WITHIN, instances::read_name(web.listen)).await;
        dead_hosts_are_bypassed::check(&survivor.agent.name, response.ok())?;
        sleep(CONNECT_INTERVAL).await;
    }
    Ok((lost.agent.name.clone(), lost.steady_service().name))
}
