//! Sends a local client's request to the agent's current server, and returns the server's response unchanged.

use std::time::Duration;

use axum::http::Method;
use carrack_agent::{server_connection::ServerLink, state_cache::StateCache};
use carrack_base::grpc_client::failure_reason;
use carrack_proto::{
    agent::calls_client::CallsClient,
    convert::agent::{call_response_from_wire, call_to_wire},
};
use carrack_server::federation::{
    forwarding::{ForwardedRequest, ForwardedResponse, response_from_wire, to_wire},
    wan::WAN_MESSAGE_BYTES_MAX,
};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::http::error::{HttpError, RETRY_AFTER};

/// How long a request waits while the agent has no server connection. It is long enough for a failover to another
/// server.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends `request` to the agent's current server, and returns the response. Times out after `duration`.
pub(crate) async fn send_to_server(
    link: &ServerLink,
    state_cache: &StateCache,
    request: ForwardedRequest,
    duration: Duration,
) -> Result<ForwardedResponse, HttpError> {
    let is_write = request.method != Method::GET;
    let channel = link.channel(CONNECTION_TIMEOUT).await.ok_or_else(|| {
        let last_error =
            state_cache.last_contact().last_error.unwrap_or_else(|| "no server has been contacted yet".into());
        HttpError::NoServerReachable(last_error)
    })?;

    let client = CallsClient::new(channel).max_decoding_message_size(WAN_MESSAGE_BYTES_MAX);
    let mut client = client.max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);
    let call = async {
        let mut responses = client.call(call_to_wire(&to_wire(request))).await?.into_inner();
        responses.message().await?.ok_or_else(|| Status::unavailable("the server closed the stream without a response"))
    };
    let result = timeout(duration, call).await;
    let result = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("the server did not respond in time")));

    let response = result.map_err(|status| match status.code() {
        Code::Unimplemented => HttpError::NotOffered(
            "the servers of this agent run an older release that does not accept forwarded requests; send the \
             request directly to a server"
                .into(),
        ),
        Code::ResourceExhausted => HttpError::RateLimited { retry_after: RETRY_AFTER },
        Code::InvalidArgument | Code::OutOfRange => HttpError::BadRequest(status.message().into()),
        _ if is_write => HttpError::OutcomeUnknown(failure_reason(&status)),
        _ => HttpError::Unavailable(failure_reason(&status)),
    })?;

    let decoded = call_response_from_wire(&response).and_then(response_from_wire);
    decoded.map_err(|error| HttpError::Internal(format!("the server's response cannot be read: {error}")))
}
