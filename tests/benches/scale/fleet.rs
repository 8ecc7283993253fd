//! Emulates many agents in one process. Each joins with its own token and key, keeps its own TLS connection and stream,
//! and acknowledges trust bundles. The agents cache no certificates.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use anyhow::{Context, Error, ensure};
use carrack_base::{
    network::{Listen, Network, Tcp},
    open_files::OpenFileLimit,
    tls::client::ServerRoots,
};
use carrack_ports::BoxedStream;
use carrack_proto::agent::subscribe::What;
use carrack_tests::{
    cluster::Cluster,
    grpc::{connect_agent_over, join_agent},
    http::runtime,
    wait,
};
use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use serde_json::json;
use tokio::{net::TcpSocket, task::JoinSet, time::timeout};
use tonic::transport::Channel;

use crate::{
    follower::{StreamTracker, follow},
    issuing::{CLIENTS, text},
};

/// The number of distinct destinations whose intentions the agents watch.
const DESTINATIONS: usize = 100;

/// Agents that are connected to the servers of one datacenter.
pub(crate) struct Fleet {
    tracker: Arc<StreamTracker>,
    streams: JoinSet<()>,
    channels: Vec<Channel>,
}

impl Fleet {
    pub(crate) fn connect(cluster: &Cluster, agents: usize, tracker: Arc<StreamTracker>) -> anyhow::Result<Self> {
        Self::connect_with_topics(cluster, agents, tracker, |_| Vec::new())
    }

    /// Like [`Self::connect`]. Each agent also subscribes to the topics that `extra_topics` returns for its number.
    pub(crate) fn connect_with_topics(
        cluster: &Cluster,
        agents: usize,
        tracker: Arc<StreamTracker>,
        extra_topics: impl Fn(usize) -> Vec<What>,
    ) -> anyhow::Result<Self> {
        OpenFileLimit::raise();
        let roots = &ServerRoots::from_pem(&fs::read_to_string(cluster.any().data_directory().join("server-ca.pem"))?)?;
        let operator = &cluster.leader_server().client().with_token(&cluster.token);
        let secret = cluster.token.parse()?;

        let join = |number: usize| async move {
            let body = json!({ "NodeName": format!("host-{number}") });
            let created =
                operator.send_async("PUT", "/v1/carrack/agent-token", Some(&body)).await.map_err(Error::msg)?;
            ensure!(created.status == 200, "cannot create an agent token: {}", created.body);

            let server = cluster.servers[number % cluster.servers.len()].grpc.to_string();
            let credential = join_agent(&server, &text(&created.json(), "/Token")?.parse()?).await?;
            let source = Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + u32::try_from(number)?);
            connect_agent_over(Arc::new(LoopbackHost(source)), &server, roots.clone(), &credential).await
        };

        runtime().block_on(async {
            let mut streams = JoinSet::new();
            let mut channels = Vec::new();
            let mut joining = stream::iter(0..agents).map(join).buffer_unordered(CLIENTS);
            while let Some(channel) = joining.try_next().await? {
                let mut topics = vec![What::Destination(format!("service-{}", streams.len() % DESTINATIONS))];
                topics.extend(extra_topics(streams.len()));

                streams.spawn(follow(channel.clone(), secret, topics, tracker.clone()));
                channels.push(channel);
            }

            timeout(wait::DEFAULT_TIMEOUT, tracker.complete(agents))
                .await
                .context("the agents did not receive their state")??;
            Ok(Self { tracker, streams, channels })
        })
    }

    /// Returns each agent's connection to its server.
    pub(crate) fn channels(&self) -> &[Channel] {
        &self.channels
    }

    /// Closes the agents' streams. Fails if a server has already closed any of them.
    pub(crate) fn disconnect(self) -> anyhow::Result<()> {
        runtime().block_on(self.tracker.open(self.streams.len()))
    }
}

/// Connects one agent from its own loopback address, because a server limits the connections per client address.
struct LoopbackHost(Ipv4Addr);

impl Network for LoopbackHost {
    fn connect_with_local_address(&self, address: &str) -> BoxFuture<'static, io::Result<(BoxedStream, SocketAddr)>> {
        let source = SocketAddr::from((self.0, 0));
        let address = address.parse();
        Box::pin(async move {
            let socket = TcpSocket::new_v4()?;
            socket.bind(source)?;
            socket.set_nodelay(true)?;

            let stream = socket.connect(address.map_err(io::Error::other)?).await?;
            let local_address = stream.local_addr()?;
            Ok((Box::new(stream) as BoxedStream, local_address))
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Listen>>> {
        Tcp.listen(address)
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        Tcp.resolve(address)
    }
}
