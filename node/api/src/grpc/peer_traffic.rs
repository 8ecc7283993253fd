//! Serves this server's live traffic to another server of the datacenter, which merges it for a client.

use std::sync::Arc;

use carrack_http::implement_rpcs;
use carrack_proto::traffic::{PeerQuery, PeerResponse, peer_traffic_server};
use carrack_server::{agent_feed::live_traffic::peers, context::ServerContext};
use tonic::{Request, Response, Status};

use super::cluster::authenticate_member;

pub(super) struct PeerTrafficService(pub(super) Arc<ServerContext>);

impl peer_traffic_server::PeerTraffic for PeerTrafficService {
    implement_rpcs! {
        PeerTrafficService:
        read(PeerQuery) -> PeerResponse;
    }
}

impl PeerTrafficService {
    async fn read(&self, request: Request<PeerQuery>) -> Result<Response<PeerResponse>, Status> {
        authenticate_member(&self.0, &request, request.get_ref().node_id)?;

        let query = request.into_inner().query.ok_or_else(|| Status::unimplemented("the query is unknown"))?;
        Ok(Response::new(peers::respond(&self.0, &query)))
    }
}
