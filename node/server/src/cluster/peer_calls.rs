//! Forwards a client's HTTP request to another server of the datacenter, for data that only that server has.

use std::time::Duration;

use carrack_authority::member::Member;
use carrack_base::grpc_client::failure_reason;
use carrack_ports::error_chain::format_chain;
use carrack_proto::{
    agent::CallResponse,
    convert::agent::{call_response_from_wire, call_to_wire},
    server::{PeerCallRequest, peer_calls_client::PeerCallsClient},
};
use tokio::time::timeout;
use tonic::Code;

use crate::{
    context::ServerContext,
    federation::forwarding::{ForwardedRequest, ForwardedResponse, response_from_wire, to_wire},
    monitoring::reports::exchange::channel_to,
};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends `request` to `server`. The error is a reason for the operator.
pub async fn call(
    context: &ServerContext,
    server: &Member,
    request: ForwardedRequest,
) -> Result<ForwardedResponse, String> {
    let request =
        PeerCallRequest { node_id: context.identity.node.0, request: call_to_wire(&to_wire(request)).request };
    let call = async {
        let channel = channel_to(context, server).await.map_err(|error| format_chain(&error))?;
        PeerCallsClient::new(channel).call(request).await.map_err(|status| match status.code() {
            Code::Unimplemented => "it runs an older release".into(),
            _ => failure_reason(&status),
        })
    };

    let response = timeout(TIMEOUT, call).await.map_err(|_| "it did not respond in time")??.into_inner().response;
    call_response_from_wire(&CallResponse { response }).and_then(response_from_wire).map_err(|error| error.to_string())
}
