//! The `ClusterService` gRPC service. It admits a server that has a join token and returns that server's first
//! certificate. It also serves peer addresses to a server that cannot reach its peers, and status reports.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, Outcome, Rejection, State, WatchKey,
    access::acl::token::join_secret_digest,
    audit::Actor,
    cluster::member::{Addresses, AdmitServer},
    id::{FeatureLevel, NodeId, StoreId},
    spiffe::Name,
    x509::csr::{CsrLimits, VerifiedServerCsr},
};
use carrack_base::{keys::recipient::Recipient, log, tls::peer::PeerIdentity};
use carrack_http::implement_rpcs;
use carrack_proto::server::{
    FenceRequest, FenceResponse, FindRequest, FindResponse, JoinRequest, JoinResponse, Peer,
    ReadAgentConfigurationRequest, ReadAgentConfigurationResponse, ReadAuditLogRequest, ReadAuditLogResponse,
    ReportRequest, ReportResponse, TransferLeadershipRequest, TransferLeadershipResponse, cluster_server,
};
use carrack_raft::ProposeError;
use carrack_server::{
    audit::{
        query,
        trail::{AuditAction, RequestTrail},
    },
    cluster::leadership_transfer::transfer_as_leader,
    context::ServerContext,
    leader::fence::handle_fence_request,
    reconciler::PROPOSE_TIMEOUT,
    service::agent_settings,
    status::reports::{has_recorded_key, server_report},
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::audited_rpc;

/// How long a join waits for the leader to sign the new server's certificate.
const SIGN_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const SERVER_JOIN: AuditAction = AuditAction::Always("server.join");

/// Checks that the connection presents a key that is recorded for the member `node`.
pub(super) fn authenticate_member<T>(context: &ServerContext, request: &Request<T>, node: u64) -> Result<(), Status> {
    let key = request.extensions().get::<PeerIdentity>().and_then(|peer| peer.agent_key);
    let applied = context.replica.state();
    let member = applied.state.cluster().member(NodeId(node));

    if !member.zip(key).is_some_and(|(member, key)| has_recorded_key(member, key)) {
        return Err(Status::permission_denied("only the servers of this datacenter may send this request"));
    }
    Ok(())
}

/// The implementation of the `ClusterService` gRPC service.
pub(super) struct ClusterService {
    context: Arc<ServerContext>,
}

impl ClusterService {
    pub(super) fn new(context: Arc<ServerContext>) -> Self {
        Self { context }
    }

    /// Rejects an unknown token before the server verifies or commits anything for the request.
    async fn authenticate(&self, secret: &[u8]) -> Result<(), Status> {
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        let read = self.context.replica.read_linearizable(deadline).await;
        let read = read.map_err(|error| Status::unavailable(error.to_string()))?;

        match read.state.cluster().join_token(&join_secret_digest(secret)) {
            Some(_) => Ok(()),
            None => {
                Err(rejection_status(&Rejection::JoinTokenRefused { reason: "it is unknown or has expired".into() }))
            }
        }
    }

    pub(super) async fn admit(&self, command: Command, trail: &RequestTrail) -> Result<NodeId, Status> {
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        let proposed = trail.propose(&self.context, command, deadline).await;
        let proposed = proposed.map_err(|error| match error {
            ProposeError::Overloaded => Status::resource_exhausted(error.to_string()),
            error => Status::unavailable(format!("{error}; it is safe to retry the join")),
        })?;

        match proposed.outcome.into_result() {
            Ok(Outcome::Admitted { node }) => Ok(node),
            Ok(other) => Err(Status::internal(format!(
                "unexpected result of a join: {}",
                carrack_authority::text::error_text::variant_words(&other)
            ))),
            Err(rejection) => Err(rejection_status(&rejection)),
        }
    }

    pub(super) async fn wait_for_certificate(&self, node: NodeId) -> Result<JoinResponse, Status> {
        let deadline = Instant::now() + SIGN_TIMEOUT;
        loop {
            let applied = self.context.replica.state();
            if let Some(response) = join_response(&applied.state, node) {
                return Ok(response);
            }

            let after = applied.state.modified(&WatchKey::Members);
            let waited = self.context.replica.wait_for(WatchKey::Members, after, deadline).await;
            waited.map_err(|error| Status::resource_exhausted(error.to_string()))?;
            if Instant::now() >= deadline {
                let reason = "the leader has not signed the certificate yet: retry the join with the same token";
                return Err(Status::unavailable(reason));
            }
        }
    }
}

impl cluster_server::Cluster for ClusterService {
    implement_rpcs! {
        ClusterService:
        fence(FenceRequest) -> FenceResponse;
        find(FindRequest) -> FindResponse;
        join(JoinRequest) -> JoinResponse;
        read_agent_configuration(ReadAgentConfigurationRequest) -> ReadAgentConfigurationResponse;
        read_audit_log(ReadAuditLogRequest) -> ReadAuditLogResponse;
        report(ReportRequest) -> ReportResponse;
        transfer_leadership(TransferLeadershipRequest) -> TransferLeadershipResponse;
    }
}

impl ClusterService {
    async fn fence(&self, request: Request<FenceRequest>) -> Result<Response<FenceResponse>, Status> {
        handle_fence_request(&self.context, request.into_inner()).await.map(|()| Response::new(FenceResponse {}))
    }

    async fn find(&self, request: Request<FindRequest>) -> Result<Response<FindResponse>, Status> {
        let presented_key = request.extensions().get::<PeerIdentity>().and_then(|peer| peer.agent_key);
        let applied = self.context.replica.state();
        self.context
            .cluster
            .peer_discovery
            .handle_request(&applied.state, presented_key, request.into_inner())
            .map(Response::new)
    }

    async fn read_agent_configuration(
        &self,
        request: Request<ReadAgentConfigurationRequest>,
    ) -> Result<Response<ReadAgentConfigurationResponse>, Status> {
        authenticate_member(&self.context, &request, request.get_ref().node_id)?;
        Ok(Response::new(agent_settings::serve_peer(&self.context, request.get_ref())))
    }

    async fn read_audit_log(
        &self,
        request: Request<ReadAuditLogRequest>,
    ) -> Result<Response<ReadAuditLogResponse>, Status> {
        authenticate_member(&self.context, &request, request.get_ref().node_id)?;
        query::serve_peer(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn report(&self, request: Request<ReportRequest>) -> Result<Response<ReportResponse>, Status> {
        authenticate_member(&self.context, &request, request.get_ref().node_id)?;
        Ok(Response::new(server_report(&self.context)))
    }

    async fn transfer_leadership(
        &self,
        request: Request<TransferLeadershipRequest>,
    ) -> Result<Response<TransferLeadershipResponse>, Status> {
        authenticate_member(&self.context, &request, request.get_ref().node_id)?;
        let leader = transfer_as_leader(&self.context.replica, request.get_ref().target.map(NodeId)).await?;
        Ok(Response::new(TransferLeadershipResponse { leader: leader.0 }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let trail = audited_rpc::trail(&self.context, &request, SERVER_JOIN);
        audited_rpc::finish(&self.context, &trail, self.admit_with_token(request, &trail).await)
    }

    async fn admit_with_token(
        &self,
        request: Request<JoinRequest>,
        trail: &RequestTrail,
    ) -> Result<Response<JoinResponse>, Status> {
        let request = request.into_inner();
        trail.set_target("server/{name}", Some(request.node_name.clone()));
        self.authenticate(&request.secret).await?;

        let server = verify_join_request(&request)?;
        let name = server.name.clone();
        trail.set_actor(Actor::Server(name.clone()));
        let node = self.admit(Command::AdmitServer(Box::new(server)), trail).await?;
        log::info!(%node, %name, "a server joined");

        Ok(Response::new(self.wait_for_certificate(node).await?))
    }
}

pub(super) fn verify_join_request(request: &JoinRequest) -> Result<AdmitServer, Status> {
    let invalid = |error: &dyn std::error::Error| Status::invalid_argument(error.to_string());
    let csr = VerifiedServerCsr::verify(&request.csr, &CsrLimits::default()).map_err(|error| invalid(&error))?;
    let store = <[u8; 16]>::try_from(&*request.store_id).map_err(|error| invalid(&error))?;
    let recipient = request.sealing_recipient.parse::<Recipient>().map_err(|error| invalid(&error))?;
    let addresses = Addresses {
        raft: request.raft_address.clone(),
        grpc: request.grpc_address.clone(),
        wan: request.wan_address.clone(),
    };

    Ok(AdmitServer {
        secret: join_secret_digest(&request.secret),
        name: Name::parse("node name", &request.node_name).map_err(|error| invalid(&error))?,
        store: StoreId(store),
        addresses,
        sealing_recipient: recipient.to_string(),
        supports: FeatureLevel(request.feature_level),
        public_key: csr.public_key().digest(),
        csr: request.csr.to_vec().into(),
    })
}

/// Returns the join response, or `None` until the server's certificate is in the state.
fn join_response(state: &State, node: NodeId) -> Option<JoinResponse> {
    let cluster = state.cluster().identity()?;
    let certificate = &state.cluster().member(node)?.certificate.as_ref()?.certificate;
    let peer = |member: &Arc<carrack_authority::cluster::member::Member>| Peer {
        node_id: member.node.0,
        node_name: member.name.to_string(),
        raft_address: member.addresses.raft.clone(),
        grpc_address: member.addresses.grpc.clone(),
    };
    let roots = state.roots().server().bundle();

    Some(JoinResponse {
        node_id: node.0,
        cluster_id: cluster.id.as_bytes().to_vec().into(),
        datacenter: cluster.datacenter.to_string(),
        trust_domain: cluster.trust_domain.to_string(),
        certificate: certificate.as_bytes().to_vec().into(),
        server_roots: roots.iter().map(|root| root.material.certificate.as_bytes().to_vec().into()).collect(),
        peers: state.cluster().members().map(peer).collect(),
    })
}

pub(super) fn rejection_status(rejection: &Rejection) -> Status {
    let text = rejection.to_string();
    match rejection {
        Rejection::JoinTokenRefused { .. } | Rejection::Removed { .. } => Status::permission_denied(text),
        Rejection::TooOld { .. } | Rejection::LevelTooLow { .. } | Rejection::LimitReached { .. } => {
            Status::failed_precondition(text)
        }
        Rejection::AlreadyExists { .. } => Status::already_exists(text),
        _ => Status::invalid_argument(text),
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        key::KeyKind,
        x509::request::{RequestedName, build_csr},
    };
    use carrack_base::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};
    use carrack_keys::sealing::{AgeSealer, Sealer};

    use super::*;

    #[test]
    fn join_request_yields_the_servers_addresses_with_an_optional_wan_address() {
        let key = AwsLcKeyFactory.generate(KeyKind::EcP256).unwrap();
        let csr = build_csr(&*AwsLcKeyFactory.signer(&key).unwrap(), &RequestedName::Server).unwrap();
        let mut request = JoinRequest {
            node_name: "b".into(),
            store_id: vec![7; 16].into(),
            raft_address: "10.0.0.2:8300".into(),
            grpc_address: "10.0.0.2:8503".into(),
            sealing_recipient: AgeSealer.generate().unwrap().recipient().to_string(),
            csr: csr.as_bytes().to_vec().into(),
            ..JoinRequest::default()
        };
        let expected = |wan: Option<&str>| Addresses {
            raft: "10.0.0.2:8300".into(),
            grpc: "10.0.0.2:8503".into(),
            wan: wan.map(Into::into),
        };

        assert_eq!(verify_join_request(&request).unwrap().addresses, expected(None));

        request.wan_address = Some("192.0.2.2:8302".into());
        assert_eq!(verify_join_request(&request).unwrap().addresses, expected(Some("192.0.2.2:8302")));
    }
}
