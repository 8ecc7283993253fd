//! Runs a proxy on each agent's host, with an echo server behind it and a client that connects through it to another
//! host's echo server. Each echoed message proves that the connection was still open. `deny_takes_effect` checks that
//! this was allowed, with the same rules as for an agent's authorization response.

use std::{io, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::network::Network;
use carrack_daemon::proxy::{self, ProxyOptions, ProxyPorts, Upstream, UpstreamTarget};
use carrack_raft::ports::BoxedStream;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use super::{AgentWorker, programs::programs, revoked_upstream};
use crate::{
    coverage::CoveragePoint,
    invariants::{
        decision::IntentionModel,
        observations::{ClientEvent, ConnectionQuery, Observation},
    },
    trace::Kind,
    world::{
        agent::{AgentHost, SOCKET},
        network::{SimulatedNetwork, SimulatedRelayNetwork},
        shared::RunContext,
    },
};

/// Where a proxy answers other hosts.
const MESH_PORT: u16 = 8443;
/// Where the program behind it answers.
const PROGRAM_PORT: u16 = 8080;
/// Where programs reach the other service.
const UPSTREAM_PORT: u16 = 5400;
/// How long an answer through two proxies may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);
/// A proxy asks its agent again within this after something has changed: the agent may have to log it in anew.
pub(super) const ASKED_AGAIN_MICROS: u64 = 2_000_000;

/// The source and destination services of a proxied connection.
struct ProxyRoute {
    source: String,
    /// The user that the proxy runs as.
    user: u32,
    destination: String,
    other: Arc<AgentHost>,
    /// The service and user of the upstream whose leaf is revoked. Revoking the proxy's own leaf would close its other
    /// connections.
    revoked: (String, u32),
}

impl ProxyRoute {
    /// Each host's service reaches that of the next host; a host that is alone reaches itself.
    fn for_agent(shared: &RunContext, agent: &AgentHost) -> Option<Self> {
        let (hosts, programs) = (shared.agents.values().cloned().collect::<Vec<_>>(), programs(shared));
        let own = hosts.iter().position(|host| host.host == agent.host)?;
        let other = (own + 1) % hosts.len();
        let (source, user) = programs.get(own % programs.len().max(1))?.clone();
        let destination = programs.get(other % programs.len())?.0.clone();
        let revoked = programs.get((own + 1) % programs.len())?.clone();
        Some(Self { source, user, destination, other: hosts[other].clone(), revoked })
    }

    fn options(&self, agent: &AgentHost) -> ProxyOptions {
        let remote = if self.other.host == agent.host { "127.0.0.1" } else { &self.other.host };
        let name = |text: &str| Name::parse("service", text).expect("the names of services are in the grammar");
        let upstream = Upstream {
            target: UpstreamTarget::Service(name(&self.destination)),
            listen: ([127, 0, 0, 1], UPSTREAM_PORT).into(),
            remotes: vec![format!("{remote}:{MESH_PORT}")],
        };
        let revoked = Upstream {
            target: UpstreamTarget::Service(name(&self.revoked.0)),
            listen: ([127, 0, 0, 1], revoked_upstream::LISTEN_PORT).into(),
            remotes: vec![format!("127.0.0.1:{}", revoked_upstream::REMOTE_PORT)],
        };
        ProxyOptions {
            service: Some(name(&self.source)),
            inbound: Some((([0, 0, 0, 0], MESH_PORT).into(), format!("127.0.0.1:{PROGRAM_PORT}"))),
            upstreams: vec![upstream, revoked],
            socket: SOCKET.into(),
            metrics: None,
        }
    }
}

pub(super) async fn run(mut beside: AgentWorker) {
    let (shared, agent) = (beside.shared.clone(), beside.agent.clone());
    let Some(pair) = ProxyRoute::for_agent(&shared, &agent) else { return };
    let ports = ProxyPorts {
        wall_clock: Arc::new(agent.clock.clone()),
        network: Arc::new(SimulatedRelayNetwork),
        sockets: Arc::new(agent.sockets.for_user(pair.user)),
    };
    let options = pair.options(&agent);
    tokio::task::spawn_local(async move {
        proxy::run(options, ports, Box::new(|_| ())).await.expect("nobody else listens there");
    });
    tokio::task::spawn_local(repeat());
    tokio::task::spawn_local(revoked_upstream::run(
        AgentWorker::new(&shared, &agent, "revoked upstream"),
        pair.revoked.1,
    ));
    while beside.goes_on().await {
        let connected = SimulatedNetwork.connect(&format!("127.0.0.1:{UPSTREAM_PORT}")).await;
        let Ok(mut connection) = connected else { continue };
        let heard = talk(&mut beside, &pair, &mut connection).await;
        shared.count_operation("connection through proxies", heard > 0);
        if heard > 0 && is_denied(&shared, &pair) {
            shared.mark(CoveragePoint::OpenConnectionDenied);
        }
    }
}

/// Says something again and again until nothing comes back; how often it did.
async fn talk(beside: &mut AgentWorker, pair: &ProxyRoute, connection: &mut BoxedStream) -> u64 {
    let (shared, hosts) = (beside.shared.clone(), [beside.agent.clone(), pair.other.clone()]);
    let mut heard = 0;
    loop {
        let (asked_at, woke_at) = (shared.clock.micros(), hosts.each_ref().map(|host| host.woke_at()));
        let answered = timeout(ANSWER_WITHIN, exchange(connection, asked_at)).await;
        if !matches!(answered, Ok(Ok(()))) {
            return heard;
        }
        heard += 1;
        let has_slept =
            hosts.iter().any(|host| host.is_asleep()) || hosts.each_ref().map(|host| host.woke_at()) != woke_at;
        if !has_slept {
            let question =
                ConnectionQuery { source: pair.source.clone(), destination: pair.destination.clone(), serial: None };
            let text = format!("{} to {} through proxies: it is repeated", pair.source, pair.destination);
            shared.note(&beside.agent.host, Kind::Client, text);
            shared.saw(Observation::Told(ClientEvent::Authorized {
                datacenter: pair.other.datacenter,
                host: pair.other.host.clone(),
                question,
                is_allowed: true,
                reason: "it lets an open connection be".into(),
                asked_at: asked_at.saturating_sub(ASKED_AGAIN_MICROS),
            }));
        }
        if !beside.goes_on().await {
            return heard;
        }
    }
}

async fn exchange(connection: &mut BoxedStream, said: u64) -> io::Result<()> {
    connection.write_all(&said.to_be_bytes()).await?;
    match connection.read_u64().await? == said {
        true => Ok(()),
        false => Err(io::Error::other("something else came back")),
    }
}

/// The program behind a proxy.
async fn repeat() {
    let listening = SimulatedNetwork.listen(([127, 0, 0, 1], PROGRAM_PORT).into()).await;
    let mut listener = listening.expect("nobody else listens there");
    while let Ok((mut connection, _)) = listener.accept().await {
        tokio::task::spawn_local(async move {
            while let Ok(heard) = connection.read_u64().await {
                if connection.write_u64(heard).await.is_err() {
                    return;
                }
            }
        });
    }
}

fn is_denied(shared: &RunContext, pair: &ProxyRoute) -> bool {
    let context = shared.servers_of(pair.other.datacenter).find_map(|server| server.context());
    let state = context.map(|context| context.replica.state().state.clone());
    let by_default = shared.scenario.mesh.allows_by_default;
    state.is_some_and(|state| !IntentionModel::from_state(&state).allows(&pair.source, &pair.destination, by_default))
}
