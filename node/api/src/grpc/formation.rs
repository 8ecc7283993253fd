//! The `Formation` gRPC service, for servers that know the shared join secret. A member admits them, and an empty server
//! reports its progress in forming a datacenter.

use std::{path::PathBuf, sync::Arc};

use carrack_authority::{
    Command,
    audit::Actor,
    cluster::{formation::EmptyServer, member::AdmitServer},
    spiffe::Name,
};
use carrack_base::log;
use carrack_http::implement_rpcs;
use carrack_ports::error_chain::describe;
use carrack_proto::server::{
    JoinResponse, ProbeResponse, SecretJoinRequest, SecretJoinResponse, SecretProof,
    formation_server::{self, FormationServer},
};
use carrack_server::{
    audit::trail::RequestTrail,
    context::ServerContext,
    enroll::{
        formation_client::empty_server_to_wire,
        join_secret::{SecretHolder, authenticate},
        replacement::remove_former_member,
    },
    reconciler::PROPOSE_TIMEOUT,
};
use tokio::{sync::watch, time::Instant};
use tonic::{Request, Response, Status, service::Routes};

use super::{
    MESSAGE_BYTES_MAX,
    cluster::{ClusterService, SERVER_JOIN, rejection_status, verify_join_request},
};
use crate::audited_rpc;

pub(super) struct FormationService {
    secret_file: Option<PathBuf>,
    datacenter: Name,
    server: Responder,
}

enum Responder {
    Member(Arc<ServerContext>),
    Empty(watch::Receiver<EmptyServer>),
}

/// Returns the gRPC services of a server that belongs to no datacenter yet.
pub fn routes_of_empty_server(secret_file: PathBuf, datacenter: Name, report: watch::Receiver<EmptyServer>) -> Routes {
    let service = FormationService { secret_file: Some(secret_file), datacenter, server: Responder::Empty(report) };
    Routes::new(FormationServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX))
}

impl formation_server::Formation for FormationService {
    implement_rpcs! {
        FormationService:
        probe(SecretProof) -> ProbeResponse;
        join(SecretJoinRequest) -> SecretJoinResponse;
    }
}

impl FormationService {
    pub(super) fn for_member(context: Arc<ServerContext>) -> Self {
        let secret_file = context.settings.join_secret_file.clone();
        let datacenter = context.identity.datacenter.clone();
        Self { secret_file, datacenter, server: Responder::Member(context) }
    }

    async fn authenticate<T: Sync>(&self, request: &Request<T>, proof: &SecretProof) -> Result<SecretHolder, Status> {
        let holder =
            authenticate(self.secret_file.as_deref(), &self.datacenter, request.extensions().get(), proof).await;
        match &self.server {
            Responder::Member(context) => {
                audited_rpc::finish(context, &audited_rpc::trail(context, request, SERVER_JOIN), holder)
            }
            Responder::Empty(_) => holder,
        }
    }

    async fn probe(&self, request: Request<SecretProof>) -> Result<Response<ProbeResponse>, Status> {
        let caller = self.authenticate(&request, request.get_ref()).await?;

        let empty = match &self.server {
            Responder::Member(_) => None,
            // A connection can outlive the formation, and must not report a member as empty.
            Responder::Empty(report) if report.has_changed().is_err() => {
                return Err(Status::unavailable("the server is starting"));
            }
            Responder::Empty(report) => Some(empty_server_to_wire(report.borrow().clone())),
        };
        Ok(Response::new(ProbeResponse { mac: caller.response_mac, empty }))
    }

    async fn join(&self, request: Request<SecretJoinRequest>) -> Result<Response<SecretJoinResponse>, Status> {
        let SecretJoinRequest { proof, server } = request.get_ref().clone();
        let caller = self.authenticate(&request, &proof.unwrap_or_default()).await?;
        let Responder::Member(context) = &self.server else {
            return Err(Status::unavailable("the server belongs to no datacenter"));
        };

        let server = AdmitServer { secret: caller.fingerprint, ..verify_join_request(&server.unwrap_or_default())? };
        let trail = audited_rpc::trail(context, &request, SERVER_JOIN);
        trail.set_actor(Actor::Server(server.name.clone()));
        trail.set_target("server/{name}", Some(server.name.to_string()));

        let admitted = Some(audited_rpc::finish(context, &trail, Self::admit(context, server, &trail).await)?);
        Ok(Response::new(SecretJoinResponse { mac: caller.response_mac, admitted }))
    }

    async fn admit(
        context: &Arc<ServerContext>,
        server: AdmitServer,
        trail: &RequestTrail,
    ) -> Result<JoinResponse, Status> {
        let read = context.replica.read_linearizable(Instant::now() + PROPOSE_TIMEOUT).await;
        let state = &read.map_err(|error| Status::unavailable(error.to_string()))?.state;
        state.cluster().check_join_secret(&server.secret).map_err(|rejection| rejection_status(&rejection))?;
        trail.admit(context).await.map_err(|error| Status::unavailable(error.to_string()))?;

        if let Some(former) =
            state.cluster().members().find(|member| member.name == server.name && member.store != server.store)
        {
            let removed = remove_former_member(&context.replica, former).await;
            removed.map_err(|error| Status::failed_precondition(describe(&*error)))?;
        }

        let name = server.name.clone();
        let cluster = ClusterService::new(context.clone());
        let node = cluster.admit(Command::AdmitServerWithSecret(Box::new(server)), trail).await?;
        log::warn!(%node, %name, "a server joined with the join secret, and will receive the CA's keys");
        cluster.wait_for_certificate(node).await
    }
}
