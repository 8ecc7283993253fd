//! Forwards a client's HTTP request to another server of the datacenter, for data that only that server has.

use std::time::Duration;

use carrack_authority::cluster::member::Member;
use carrack_base::grpc_client::failure_reason;
use carrack_http::forwarding::message::{ForwardedRequest, ForwardedResponse, response_from_wire, to_wire};
use carrack_ports::error_chain::format_chain;
use carrack_proto::{
    agent::CallResponse,
    convert::{
        agent::{call_response_from_wire, call_to_wire},
        wan::MalformedMessage,
    },
    server::{PeerCallRequest, peer_calls_client::PeerCallsClient},
};
use tokio::time::timeout;
use tonic::Status;

use crate::{context::ServerContext, status::reports::exchange::channel_to};

const TIMEOUT: Duration = Duration::from_secs(5);

/// A failed call to another server. In the messages, "it" is that server.
#[derive(Debug, thiserror::Error)]
pub enum PeerCallError {
    #[error("{}", format_chain(.0))]
    Connect(tonic::transport::Error),
    #[error("{}", failure_reason(.0))]
    Request(Status),
    #[error("it did not respond in time")]
    Timeout,
    #[error(transparent)]
    Malformed(MalformedMessage),
}

/// Sends `request` to `server`.
pub async fn call(
    context: &ServerContext,
    server: &Member,
    request: ForwardedRequest,
) -> Result<ForwardedResponse, PeerCallError> {
    let request =
        PeerCallRequest { node_id: context.identity.node.0, request: call_to_wire(&to_wire(request)).request };
    let call = async {
        let channel = channel_to(context, server).await.map_err(PeerCallError::Connect)?;
        PeerCallsClient::new(channel).call(request).await.map_err(PeerCallError::Request)
    };

    let response = timeout(TIMEOUT, call).await.map_err(|_| PeerCallError::Timeout)??.into_inner().response;
    call_response_from_wire(&CallResponse { response }).and_then(response_from_wire).map_err(PeerCallError::Malformed)
}
