//! Serves client requests that servers of other datacenters forward. This datacenter checks the client's ACL token.

use std::sync::Arc;

use axum::Router;
use carrack_authority::{
    State,
    id::Revision,
    recovery::{command::RecoveryCommand, switchover::SwitchoverId},
};
use carrack_base::log;
use carrack_http::{
    forwarding::message::{WAN_MESSAGE_BYTES_MAX, request_from_wire, response_to_wire},
    serve::DRAIN_TIMEOUT,
};
use carrack_proto::{
    convert::wan::{name_from_wire, switchover::report_to_wire, table_from_wire},
    stored::Kind,
    wan::{
        AwaitReplicationRequest, AwaitReplicationResponse, CallRequest, CallResponse, DeclineSwitchoverRequest,
        DeclineSwitchoverResponse, PingRequest, PingResponse, ProbeDatacenterRequest, ProbeDatacenterResponse,
        ReportRoleRequest, ReportRoleResponse, ReportSwitchoverRequest, ReportSwitchoverResponse, calls_server,
    },
};
use carrack_server::federation::{roles::seal_envelope, switchover::connection_error, wan::ReplicaLog};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tonic::{Request, Response, Status, service::interceptor::InterceptedService};

use super::{
    PeerInterceptor, REQUEST_BYTES_MAX, WanParts, callers::wan_rpcs, malformed, peer, quotas::DatacenterQuotas, record,
    reports::READ_TIMEOUT, shutdown_status, wait_for_shutdown,
};
use crate::{
    http::{
        self, ApiState, Listener,
        forwarding::{
            inbound::{Forwarder, handle_forwarded},
            outbound::wait_for_replication,
        },
    },
    wan::peer::attach_peer_datacenter,
};

/// The `ForwardedRequestService` gRPC service, which runs forwarded requests through the HTTP router.
pub struct ForwardedRequestService {
    api_state: Arc<ApiState>,
    router: Router,
    log: Arc<ReplicaLog>,
    shares: Arc<DatacenterQuotas>,
    stopped: watch::Receiver<bool>,
}

impl ForwardedRequestService {
    fn new(api_state: Arc<ApiState>, parts: &WanParts) -> Self {
        let router = http::router(&api_state, Listener::Wan);
        Self { api_state, router, log: parts.log.clone(), shares: parts.shares.clone(), stopped: parts.stopped.clone() }
    }
}

/// Returns the service, wrapped in the interceptor that identifies the caller's datacenter.
pub fn forwarded_request_service(
    api_state: &Arc<ApiState>,
    parts: &WanParts,
) -> InterceptedService<calls_server::CallsServer<ForwardedRequestService>, PeerInterceptor> {
    let server = calls_server::CallsServer::new(ForwardedRequestService::new(api_state.clone(), parts));
    let server = server.max_decoding_message_size(REQUEST_BYTES_MAX).max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);
    InterceptedService::new(server, attach_peer_datacenter)
}

impl calls_server::Calls for ForwardedRequestService {
    wan_rpcs! {
        ForwardedRequestService:
        await_replication(AwaitReplicationRequest) -> AwaitReplicationResponse;
        ping(PingRequest) -> PingResponse;
        report_switchover(ReportSwitchoverRequest) -> ReportSwitchoverResponse;
        probe_datacenter(ProbeDatacenterRequest) -> ProbeDatacenterResponse;
        decline_switchover(DeclineSwitchoverRequest) -> DeclineSwitchoverResponse;

        @open_to_revoked:
        // `handle_forwarded` refuses the request with an HTTP response, which reaches the client.
        call(CallRequest) -> CallResponse;
        // The role is no secret, and prevents a second promotion.
        report_role(ReportRoleRequest) -> ReportRoleResponse;
    }
}

impl ForwardedRequestService {
    fn state(&self) -> State {
        self.api_state.context.replica.state().state.clone()
    }

    async fn await_replication(
        &self,
        request: Request<AwaitReplicationRequest>,
    ) -> Result<Response<AwaitReplicationResponse>, Status> {
        let quota = self.shares.for_datacenter(&peer(&request)?.datacenter);
        let _permit = quota.try_acquire_forwarded_request()?;

        let AwaitReplicationRequest { table, revision } = request.into_inner();
        wait_for_replication(&self.api_state, table_from_wire(table).map_err(malformed)?, revision).await;
        Ok(Response::new(AwaitReplicationResponse {}))
    }

    async fn ping(&self, _: Request<PingRequest>) -> Result<Response<PingResponse>, Status> {
        Ok(Response::new(PingResponse {}))
    }

    async fn report_role(&self, request: Request<ReportRoleRequest>) -> Result<Response<ReportRoleResponse>, Status> {
        let context = &self.api_state.context;
        context.check_not_excluded()?;

        // A server without a leader still responds, because even a stale role prevents a second promotion.
        let local = self.state();
        let mut response = ReportRoleResponse { is_primary: local.cluster().acts_as_primary(), ..Default::default() };

        let quota = self.shares.for_caller(&local, &peer(&request)?);
        let _permit = quota.try_acquire_forwarded_request()?;
        match context.replica.read_linearizable(Instant::now() + READ_TIMEOUT).await {
            Ok(applied) => {
                response.is_primary = applied.state.cluster().acts_as_primary();
                response.report = seal_envelope(Kind::Role, applied.state.role_report().as_ref())?;
            }
            Err(error) => {
                log::debug!(%error, "cannot confirm this datacenter's role");
                response.is_unconfirmed = true;
            }
        }
        Ok(Response::new(response))
    }

    async fn decline_switchover(
        &self,
        request: Request<DeclineSwitchoverRequest>,
    ) -> Result<Response<DeclineSwitchoverResponse>, Status> {
        let caller = peer(&request)?.datacenter;
        let quota = self.shares.for_datacenter(&caller);
        // A rate limit could fail a halt, and a primary can already fill its secondary's log through replication.
        let _permit = quota.try_acquire_forwarded_request()?;

        if self.state().cluster().primary() != Some(&caller) {
            return Err(Status::failed_precondition("this datacenter is no longer the caller's secondary"));
        }

        let to = self.api_state.context.identity.datacenter.clone();
        let id = SwitchoverId { from: caller, to, revision: Revision(request.get_ref().revision) };
        record(&self.log, RecoveryCommand::DeclineSwitchover(id).into()).await?;
        Ok(Response::new(DeclineSwitchoverResponse {}))
    }

    async fn report_switchover(
        &self,
        request: Request<ReportSwitchoverRequest>,
    ) -> Result<Response<ReportSwitchoverResponse>, Status> {
        let context = &self.api_state.context;
        let quota = self.shares.for_datacenter(&peer(&request)?.datacenter);
        let _permit = quota.try_acquire_forwarded_request()?;
        context.check_not_excluded()?;

        let read = context.replica.read_linearizable(Instant::now() + READ_TIMEOUT).await;
        let applied = read.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(report_to_wire(&applied.state.switchover_report())))
    }

    async fn probe_datacenter(
        &self,
        request: Request<ProbeDatacenterRequest>,
    ) -> Result<Response<ProbeDatacenterResponse>, Status> {
        let caller = peer(&request)?.datacenter;
        let quota = self.shares.for_datacenter(&caller);
        let _permit = quota.try_acquire_forwarded_request()?;

        let state = self.state();
        if state.cluster().primary() != Some(&caller) {
            return Err(Status::permission_denied("only this datacenter's primary may request a probe"));
        }

        let name = name_from_wire("datacenter", &request.get_ref().datacenter).map_err(malformed)?;
        let datacenter = state.federation().datacenter(&name);
        let datacenter = datacenter.ok_or_else(|| Status::not_found(format!("`{name}` is not known here yet")))?;

        let error = connection_error(&self.api_state.context.federation, datacenter).await;
        Ok(Response::new(ProbeDatacenterResponse { error }))
    }

    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallResponse>, Status> {
        let peer = peer(&request)?;
        let quota = self.shares.for_caller(&self.api_state.context.replica.state().state, &peer);
        let _permit = quota.try_acquire_forwarded_request()?;
        self.api_state.context.check_not_excluded()?;

        let forwarded = request_from_wire(request.into_inner()).map_err(malformed)?;
        log::debug!(datacenter = %peer.datacenter, server = %peer.node, method = %forwarded.method, "received a forwarded request");
        let handling = handle_forwarded(&self.api_state, &self.router, forwarded, Forwarder::Server(peer));

        // Shutdown works as on the HTTP ports: in-flight requests get a grace period, then blocking queries are
        // aborted.
        let drain_expired = async {
            wait_for_shutdown(self.stopped.clone()).await;
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            response = handling => Ok(Response::new(response_to_wire(response))),
            () = drain_expired => Err(shutdown_status()),
        }
    }
}
