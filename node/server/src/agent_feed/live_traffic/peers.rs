//! Reads the traffic that each server of the datacenter has in memory.

use std::time::Duration;

use carrack_authority::{State, cluster::member::Member, spiffe::Name};
use carrack_proto::{
    convert::{agent::traffic_to_wire, mesh::encode},
    traffic::{
        PeerQuery, PeerResponse, PendingFlowsResponse, peer_query::Query, peer_traffic_client::PeerTrafficClient,
    },
};
use futures::future::join_all;
use tokio::time::timeout;

use super::proxy_reports;
use crate::{cluster::peer_calls::PeerCallError, context::ServerContext, status::reports::exchange::channel_to};

/// A server that hangs delays every read by this much.
const PEER_TIMEOUT: Duration = Duration::from_millis(1500);
/// It fits a full store.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The responses of the servers, and the reason for each missing one.
#[derive(Default)]
pub(crate) struct Responses {
    pub(crate) received: Vec<(Name, PeerResponse)>,
    pub(crate) missing: Vec<(Member, PeerCallError)>,
}

/// Responds with this server's own data.
pub fn respond(context: &ServerContext, query: &Query) -> PeerResponse {
    let mut response = PeerResponse::default();

    match query {
        Query::Series(query) => {
            response.series = Some(context.agent_feed.live_traffic.read(query, &context.identity.trust_domain));
        }
        Query::Reports(query) => response.reports = Some(proxy_reports::read(context, query)),
        Query::PendingFlows(_) => {
            let traffic = encode(&traffic_to_wire(&context.agent_feed.traffic.pending()));
            response.pending_flows = Some(PendingFlowsResponse { traffic });
        }
    }
    response
}

pub(crate) async fn read_from_all(context: &ServerContext, state: &State, query: Query) -> Responses {
    let revoked = state.revoked_servers_of(&context.identity.datacenter);
    let mut others = Vec::from_iter(state.cluster().members());
    others.retain(|member| member.node != context.identity.node && !revoked.contains(&member.node));
    let results = join_all(others.iter().map(|member| read_from_peer(context, member, query.clone()))).await;

    let mut responses = Responses::default();
    responses.received.push((context.identity.name.clone(), respond(context, &query)));
    for (member, result) in others.into_iter().zip(results) {
        match result {
            Ok(response) => responses.received.push((member.name.clone(), response)),
            Err(error) => responses.missing.push((Member::clone(member), error)),
        }
    }
    responses
}

async fn read_from_peer(context: &ServerContext, member: &Member, query: Query) -> Result<PeerResponse, PeerCallError> {
    let read = async {
        let channel = channel_to(context, member).await.map_err(PeerCallError::Connect)?;
        let mut client = PeerTrafficClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);

        let response = client.read(PeerQuery { node_id: context.identity.node.0, query: Some(query) }).await;
        response.map(tonic::Response::into_inner).map_err(PeerCallError::Request)
    };
    timeout(PEER_TIMEOUT, read).await.map_err(|_| PeerCallError::Timeout)?
}
