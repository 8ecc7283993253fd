//! The `Reports` service: a secondary sends its status report, and receives the primary's.

use std::sync::Arc;

use carrack_base::tls::wan_port::name_datacenter;
use carrack_daemon::server::{context::Context, monitoring::reports::datacenter_report};
use carrack_proto::server::{DatacenterReport, reports_server};
use tonic::{Request, Response, Status, service::interceptor::InterceptedService};

use super::{Named, REQUEST_BYTES_MAX, WanParts, peer, quotas::Shares};
use crate::{
    http::{self, Edge},
    rpcs::rpcs,
};

/// The `Reports` gRPC service, which exchanges status reports between datacenters.
pub struct Reports {
    context: Arc<Context>,
    shares: Arc<Shares>,
}

/// Returns the service, wrapped in the interceptor that identifies the caller's datacenter.
pub fn reports(edge: &Edge, parts: &WanParts) -> InterceptedService<reports_server::ReportsServer<Reports>, Named> {
    let server =
        reports_server::ReportsServer::new(Reports { context: http::context_of(edge), shares: parts.shares.clone() });
    InterceptedService::new(server.max_decoding_message_size(REQUEST_BYTES_MAX), name_datacenter)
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
        self.shares.of(&peer.datacenter).report()?;
        let (context, applied) = (&self.context, self.context.replica.state());
        let is_primary = applied.state.only_in_primary("a datacenter's report");
        is_primary.map_err(|rejection| Status::failed_precondition(rejection.to_string()))?;
        context.reports().receive(&applied.state, &peer.datacenter, request.into_inner(), context.replica.log_time());
        Ok(Response::new(datacenter_report(context, &applied.state)))
    }
}
