//! Sends a local client's request to a server, and returns the server's response unchanged.
//!
//! The agent has no current server while the datacenter has no leader. A read then goes to any server that responds,
//! because servers serve stale reads and their status without a quorum.

use std::time::Duration;

use carrack_agent::{server_connection::ServerLink, state_cache::StateCache};
use carrack_base::grpc_client::failure_reason;
use carrack_http::{
    error::{ERROR_CODE, HttpError, RETRY_AFTER},
    forwarding::{
        buffered::forward_timeout,
        message::{ForwardedRequest, ForwardedResponse, WAN_MESSAGE_BYTES_MAX, is_read, response_from_wire, to_wire},
    },
    request::parameters::{Consistency, Parameters},
};
use carrack_proto::{
    agent::{CallResponse, calls_client::CallsClient},
    convert::agent::{call_response_from_wire, call_to_wire},
};
use tokio::time::timeout;
use tonic::{Code, Status, transport::Channel};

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
    let is_write = !is_read(&request);
    let channel = link.channel(CONNECTION_TIMEOUT).await.ok_or_else(|| no_server_error(state_cache))?;

    decode(&call(channel, request, duration).await.map_err(|status| map_status(&status, is_write))?)
}

/// Sends the request of an HTTP client. A stale read tries the other servers if one fails, and so does any read while
/// the agent has no current server.
pub(super) async fn send_for_client(
    link: &ServerLink,
    state_cache: &StateCache,
    request: ForwardedRequest,
    parameters: &Parameters,
) -> Result<ForwardedResponse, HttpError> {
    let is_write = !is_read(&request);
    let is_stale = !is_write && parameters.consistency == Consistency::Stale;

    let current = link.current_server(if is_stale { Duration::ZERO } else { CONNECTION_TIMEOUT }).await;
    let servers = match current {
        Some(current) if !is_stale => vec![current],
        None if is_write => Vec::new(),
        current => link.servers_for_read(current),
    };

    let mut last_failure = None;
    for server in servers {
        // The link logs a failure to connect.
        let Some(lease) = link.lease_channel(&server, parameters.is_blocking()).await else { continue };

        match call(lease.channel(), request.clone(), forward_timeout(parameters)).await {
            Ok(response) => {
                let response = decode(&response)?;
                // This server has not caught up since its start, or exceeds `max_stale`. Another one may do better.
                if is_stale && parameters.other_datacenter.is_none() && lacks_leader(&response) {
                    last_failure = Some(Ok(response));
                    continue;
                }

                link.prefer_for_reads(&server);
                return Ok(response);
            }
            Err(status) if is_final(&status) => return Err(map_status(&status, is_write)),
            Err(status) => last_failure = Some(Err(map_status(&status, is_write))),
        }
    }

    last_failure.unwrap_or_else(|| Err(no_server_error(state_cache)))
}

fn lacks_leader(response: &ForwardedResponse) -> bool {
    let (_, no_leader) = HttpError::NoLeader.status_and_code();
    response.headers.iter().any(|(name, value)| *name == ERROR_CODE && value == no_leader)
}

/// Returns whether trying another server is pointless, or would add to an overload.
fn is_final(status: &Status) -> bool {
    matches!(status.code(), Code::ResourceExhausted | Code::InvalidArgument | Code::OutOfRange | Code::DeadlineExceeded)
}

async fn call(channel: Channel, request: ForwardedRequest, duration: Duration) -> Result<CallResponse, Status> {
    let client = CallsClient::new(channel).max_decoding_message_size(WAN_MESSAGE_BYTES_MAX);
    let mut client = client.max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);
    let call = async {
        let mut responses = client.call(call_to_wire(&to_wire(request))).await?.into_inner();
        responses.message().await?.ok_or_else(|| Status::unavailable("the server closed the stream without a response"))
    };

    let result = timeout(duration, call).await;
    result.unwrap_or_else(|_| Err(Status::deadline_exceeded("the server did not respond in time")))
}

fn decode(response: &CallResponse) -> Result<ForwardedResponse, HttpError> {
    let decoded = call_response_from_wire(response).and_then(response_from_wire);
    decoded.map_err(|error| HttpError::Internal(format!("the server's response cannot be read: {error}")))
}

fn no_server_error(state_cache: &StateCache) -> HttpError {
    let last_error = state_cache.last_contact().last_error;
    HttpError::NoServerReachable(last_error.unwrap_or_else(|| "no server has accepted a connection yet".into()))
}

fn map_status(status: &Status, is_write: bool) -> HttpError {
    match status.code() {
        Code::ResourceExhausted => HttpError::RateLimited { retry_after: RETRY_AFTER },
        Code::InvalidArgument | Code::OutOfRange => HttpError::BadRequest(status.message().into()),
        _ if is_write => HttpError::OutcomeUnknown(failure_reason(status)),
        _ => HttpError::Unavailable(failure_reason(status)),
    }
}
