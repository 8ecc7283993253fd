//! Fences the lost servers of a takeover if they return. The leader keeps dialing their addresses.

use std::{collections::BTreeSet, io, sync::Arc};

use carrack_authority::{
    WatchKey,
    id::NodeId,
    plan::renew::RECHECK_INTERVAL,
    recovery::takeover::{GenerationCertificate, LostServers},
};
use carrack_base::{
    grpc_client::{connect, failure_reason},
    log,
    tls::{any_server::confirm_wan_connection, error::TlsFailure},
};
use carrack_federation::{
    ports::PortError,
    takeover::fencing::{FencePort, fence_all, fence_lost_servers, is_superseded},
};
use carrack_ports::error_chain::format_chain;
use carrack_proto::server::{FenceRequest, cluster_client::ClusterClient};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt, ready};
use parking_lot::Mutex;
use tonic::{Code, Status, transport::Channel};

use crate::{
    context::ServerContext,
    federation::roles::send_claim,
    reconciler::{Step, StepError, Task, TaskScope},
};

/// The leader task that fences lost servers.
pub struct FenceTask {
    context: Arc<ServerContext>,
    /// The addresses at which a server was fenced, so that each is logged once.
    fenced: Mutex<BTreeSet<String>>,
}

impl FenceTask {
    pub fn new(context: Arc<ServerContext>) -> Self {
        Self { context, fenced: Mutex::default() }
    }
}

impl Task for FenceTask {
    fn name(&self) -> &'static str {
        "fence lost servers"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Cluster]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let round = fence_lost_servers(&*self.context, &observed.state).await;
            for address in round.fenced {
                if self.fenced.lock().insert(address.clone()) {
                    log::warn!(address, "a lost server has returned, and is now fenced; stop it permanently");
                }
            }
            Ok(Step::Idle(round.next.unwrap_or(RECHECK_INTERVAL)))
        }
        .boxed()
    }
}

impl FencePort for ServerContext {
    fn send_notice<'a>(&'a self, lost: &'a LostServers, address: &'a str) -> BoxFuture<'a, Result<(), PortError>> {
        async move { Ok(send_notice(self, lost, address).await?) }.boxed()
    }

    fn configured_addresses<'a>(&'a self, lost: &'a LostServers) -> BoxFuture<'a, Vec<String>> {
        match lost {
            LostServers::Own(_) => ready(self.cluster.peer_discovery.configured.clone()).boxed(),
            LostServers::Primary(_, cluster) => {
                self.cluster.peer_discovery.unverified_wan_addresses_of(*cluster).boxed()
            }
        }
    }
}

/// The reason why a lost server did not receive or accept the notice of a takeover.
#[derive(Debug, thiserror::Error)]
enum NoticeError {
    #[error("the backup had no succession key")]
    NoSuccessionKey,
    #[error("{}", format_chain(.0))]
    Connect(tonic::transport::Error),
    #[error("{}", failure_reason(.0))]
    Request(Status),
}

async fn send_notice(context: &ServerContext, lost: &LostServers, address: &str) -> Result<(), NoticeError> {
    let (cluster, first_node) = match lost {
        LostServers::Own(None) => return Err(NoticeError::NoSuccessionKey),
        LostServers::Own(Some(certificate)) => (context.identity.cluster, certificate.first_node),
        LostServers::Primary(_, cluster) => (*cluster, NodeId(u64::MAX)),
    };

    let dialer = context.cluster.peer_discovery.dialer.clone();
    let address = address.to_owned();
    let is_wan = matches!(lost, LostServers::Primary(..));
    let dial = move || {
        let dialer = dialer.clone();
        let address = address.clone();
        async move {
            let (stream, server) = dialer.dial_unverified(&address).await?;
            if server.cluster != cluster || server.node >= first_node {
                return Err(io::Error::other(format!("another server, {server}, now has this address")));
            }
            if is_wan { confirm_wan_connection(stream).await } else { Ok(stream) }
        }
    };
    let connected = connect(|endpoint| endpoint, dial).await;

    // Two primaries that have removed each other can exchange no claim, so this rejection is the only sign of them.
    if connected.as_ref().is_err_and(|error| matches!(TlsFailure::find(error), Some(TlsFailure::NotFederated))) {
        context.status.reports.refused_claims.record_sent(lost);
    }
    let channel = connected.map_err(NoticeError::Connect)?;

    let result = match lost {
        LostServers::Own(certificate) => {
            let signature = certificate.iter().flat_map(|certificate| certificate.signature.clone()).collect();
            ClusterClient::new(channel).fence(FenceRequest { first_node_id: first_node.0, signature }).await.map(drop)
        }
        LostServers::Primary(..) => claim_promotion(context, lost, channel).await,
    };
    result.map_err(NoticeError::Request)
}

/// Reports this datacenter's promotion to the old primary, and records a refusal for `carrack status`.
async fn claim_promotion(
    context: &ServerContext,
    former_primary: &LostServers,
    channel: Channel,
) -> Result<(), Status> {
    let claims = &context.status.reports.refused_claims;

    let result = send_claim(context, channel, true).await;
    if result.as_ref().is_err_and(|refusal| refusal.code() == Code::PermissionDenied) {
        claims.record_sent(former_primary);
    }

    result.map(|()| claims.clear_sent(former_primary))
}

/// Excludes this server if `request` proves that its datacenter was recovered on other servers. The server passes the
/// proof on to its peers, because the backup may not list all of them.
pub async fn handle_fence_request(context: &ServerContext, request: FenceRequest) -> Result<(), Status> {
    let applied = context.replica.state();
    let first_node = NodeId(request.first_node_id);
    let certificate = GenerationCertificate { first_node, signature: request.signature.to_vec() };
    if !is_superseded(&applied.state, context.identity.node, &certificate) {
        return Err(Status::permission_denied(
            "the generation certificate is not signed by this server's succession key, or is not newer than this server",
        ));
    }

    if context.replica.exclusion_reason().is_some() {
        return Ok(());
    }

    let reason = format!(
        "this server is fenced: its datacenter was recovered from a backup on other servers, starting with server \
         {first_node}. Its data may include changes that the backup lacks, and can be read with `--stale`. Afterwards, \
         stop this server and delete its data directory (docs/runbooks/retire-lost-servers.md)"
    );
    context.replica.exclude(reason).await;

    let peers = applied.state.cluster().members().filter(|member| member.node != context.identity.node);
    let lost = LostServers::Own(Some(certificate));
    fence_all(context, &lost, peers.map(|member| &member.addresses.grpc).collect()).await;
    Ok(())
}
