//! The `Reports` service: a secondary sends its status report, and receives the primary's.

use std::sync::Arc;

use carrack_base::tls::wan_port::attach_peer_datacenter;
use carrack_daemon::server::{context::ServerContext, monitoring::reports::datacenter_report};
use carrack_proto::server::{DatacenterReport, reports_server};
use tonic::{Request, Response, Status, service::interceptor::InterceptedService};

use super::{PeerInterceptor, REQUEST_BYTES_MAX, WanParts, peer, quotas::DatacenterQuotas};
use crate::{
    http::{self, ApiState},
    rpcs::rpcs,
};

/// The `Reports` gRPC service, which exchanges status reports between datacenters.
pub struct Reports {
    context: Arc<ServerContext>,
    shares: Arc<DatacenterQuotas>,
}

/// Returns the service, wrapped in the interceptor that identifies the caller's datacenter.
pub fn reports(
    api_state: &ApiState,
    parts: &WanParts,
) -> InterceptedService<reports_server::ReportsServer<Reports>, PeerInterceptor> {
    let server = reports_server::ReportsServer::new(Reports {
        context: http::server_context(api_state),
        shares: parts.shares.clone(),
    });
    InterceptedService::new(server.max_decoding_message_size(REQUEST_BYTES_MAX), attach_peer_datacenter)
}

impl reports_server::Reports for Reports {
    rpcs! {
        Reports:
        exchange(DatacenterReport) -> DatacenterReport;
    }
}

impl Reports {
    async fn exchange(&self, request: Request<DatacenterReport>) -> Result<Response<DatacenterReport>, Status> {
        let peer = peer(&request)?;
        self.shares.for_datacenter(&peer.datacenter).admit_report()?;
        let (context, applied) = (&self.context, self.context.replica.state());
        let is_primary = applied.state.require_primary("a datacenter's report");
        is_primary.map_err(|rejection| Status::failed_precondition(rejection.to_string()))?;
        context.reports().receive(
            &applied.state,
            &peer.datacenter,
            request.into_inner(),
            context.replica.cluster_time(),
        );
        Ok(Response::new(datacenter_report(context, &applied.state)))
    }
}
