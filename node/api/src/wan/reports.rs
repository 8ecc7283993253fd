//! The `Reports` service: a secondary sends its status report, and receives the primary's. The same service
//! carries the messages of a takeover.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    recovery::{
        promotion::{ClaimRefusal, ClaimVerdict},
        takeover::{HandbackPart, NO_MANAGEMENT_TOKEN},
    },
};
use carrack_base::log;
use carrack_federation::Log;
use carrack_proto::{
    server::{
        DatacenterReport, HandbackRequest, HandbackResponse, SupersedeRequest, SupersedeResponse, reports_server,
    },
    stored::{self, Kind},
};
use carrack_server::{
    context::ServerContext,
    federation::{
        roles::{open_envelope, seal_envelope},
        wan::ReplicaLog,
    },
    status::reports::{datacenter_report, refused_claims::OUTDATED_CLAIM},
};
use tonic::{Request, Response, Status, service::interceptor::InterceptedService};

use super::{
    PeerInterceptor, REQUEST_BYTES_MAX, WanParts,
    callers::{is_revoked, wan_rpcs},
    peer,
    quotas::DatacenterQuotas,
    record,
};
use crate::{
    http::{self, ApiState},
    wan::peer::attach_peer_datacenter,
};

/// How long a request waits for the leader to confirm that this server's state is current.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The `Reports` gRPC service, which exchanges status reports between datacenters.
pub struct Reports {
    context: Arc<ServerContext>,
    log: Arc<ReplicaLog>,
    shares: Arc<DatacenterQuotas>,
}

/// Returns the service, wrapped in the interceptor that identifies the caller's datacenter.
pub fn reports(
    api_state: &ApiState,
    parts: &WanParts,
) -> InterceptedService<reports_server::ReportsServer<Reports>, PeerInterceptor> {
    let server = reports_server::ReportsServer::new(Reports {
        context: http::server_context(api_state),
        log: parts.log.clone(),
        shares: parts.shares.clone(),
    });
    InterceptedService::new(server.max_decoding_message_size(REQUEST_BYTES_MAX), attach_peer_datacenter)
}

impl reports_server::Reports for Reports {
    wan_rpcs! {
        Reports:
        hand_back(HandbackRequest) -> HandbackResponse;

        @open_to_revoked:
        // The report is discarded. The response can request a handback, and a revoked leader leaves when that fails.
        exchange(DatacenterReport) -> DatacenterReport;
        // The claim is refused for the whole datacenter, and reported.
        supersede(SupersedeRequest) -> SupersedeResponse;
    }
}

impl Reports {
    fn state(&self) -> State {
        self.log.state()
    }

    async fn exchange(&self, request: Request<DatacenterReport>) -> Result<Response<DatacenterReport>, Status> {
        let peer = peer(&request)?;
        self.shares.for_caller(&self.state(), &peer).admit_report()?;
        self.context.check_not_excluded()?;

        let context = &self.context;
        let applied = self.context.replica.state();
        let is_primary = applied.state.cluster().require_primary("a datacenter's report");
        is_primary.map_err(|rejection| Status::failed_precondition(rejection.to_string()))?;

        // A fenced primary would pass nothing on.
        let awaits_handback =
            applied.state.recovery().awaits_handback(&peer.datacenter) && applied.state.cluster().acts_as_primary();
        if is_revoked(&applied.state, &peer) {
            return Ok(Response::new(DatacenterReport { awaits_handback, ..DatacenterReport::default() }));
        }

        context.status.reports.receive(
            &applied.state,
            &peer.datacenter,
            request.into_inner(),
            context.replica.cluster_time(),
        );

        let state = &applied.state;
        let inheritance = awaits_handback.then(|| state.inheritance());
        let inheritance = seal_envelope(Kind::Inheritance, inheritance.as_ref())?;
        Ok(Response::new(DatacenterReport { awaits_handback, inheritance, ..datacenter_report(context, state) }))
    }

    async fn hand_back(&self, request: Request<HandbackRequest>) -> Result<Response<HandbackResponse>, Status> {
        let peer = peer(&request)?;
        if !self.context.replica.state().state.recovery().awaits_handback(&peer.datacenter) {
            return Err(Status::failed_precondition("the primary has not requested a handback from this datacenter"));
        }

        let part = stored::decode(Kind::Handback, &request.into_inner().part);
        let part = part.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let is_last = matches!(part, HandbackPart::Done(..));
        record(&self.log, Command::MergeHandback { datacenter: peer.datacenter, cluster: peer.cluster, part }).await?;

        // An operator without a token cannot read this in `carrack status`.
        if is_last && self.context.replica.state().state.has_lost_management() {
            log::error!("{NO_MANAGEMENT_TOKEN}");
        }
        Ok(Response::new(HandbackResponse {}))
    }

    async fn supersede(&self, request: Request<SupersedeRequest>) -> Result<Response<SupersedeResponse>, Status> {
        let peer = peer(&request)?;
        self.shares.for_caller(&self.state(), &peer).admit_report()?;
        if self.state().cluster().superseded_by().is_some() {
            return Ok(Response::new(SupersedeResponse {}));
        }

        // A lagging server could miss a revocation. The state machine does not check the claim, because a reattachment
        // proposes the same command on an operator's authority.
        let state = self.log.confirmed_state(READ_TIMEOUT).await;
        let state = state.map_err(|error| Status::unavailable(error.to_string()))?;
        let is_primary = state.cluster().require_primary("a datacenter");
        is_primary.map_err(|rejection| Status::failed_precondition(rejection.to_string()))?;

        let SupersedeRequest { history, needs_later_history } = request.into_inner();
        let history = open_envelope(Kind::PrimaryHistory, &history);
        let history = history.map_err(|error| Status::invalid_argument(error.to_string()))?.unwrap_or_default();
        let claimant = state.federation().datacenter(&peer.datacenter);
        let claimant = claimant.ok_or_else(|| Status::failed_precondition("the datacenter is not a member"))?;

        let refuse = |refusal: Option<ClaimRefusal>| {
            self.context.status.reports.refused_claims.record_received(&state, &peer.datacenter, refusal);
            let reason = refusal.map_or_else(|| OUTDATED_CLAIM.into(), |refusal| refusal.to_string());
            Err(Status::permission_denied(format!("the datacenter's claim is refused, because {reason}")))
        };
        match state.judge_claim(claimant, &history, !needs_later_history) {
            ClaimVerdict::Accepted => {}
            ClaimVerdict::Refused(refusal) => return refuse(Some(refusal)),
            ClaimVerdict::Outdated => return refuse(None),
            // The leader reports the conflict when it queries the claimant.
            ClaimVerdict::Conflicting => return Err(Status::failed_precondition("the histories diverge")),
        }

        record(&self.log, Command::Supersede { datacenter: peer.datacenter.clone(), cluster: peer.cluster }).await?;
        log::error!(promoted = %peer.datacenter, "another datacenter was promoted to primary; this datacenter is \
            fenced and issues no more certificates");
        Ok(Response::new(SupersedeResponse {}))
    }
}
