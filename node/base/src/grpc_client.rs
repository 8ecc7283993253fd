//! Code shared by all gRPC clients: channels over carrack's own TLS dialers, and request timeouts.

use std::{io, time::Duration};

use carrack_authority::time::format_short_duration;
use carrack_ports::{BoxedStream, error_chain::describe};
use futures::{TryFutureExt, future::BoxFuture};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tonic::{
    Code, Request, Response, Status,
    transport::{Channel, Endpoint, Uri},
};

/// A placeholder URI for tonic. It is never resolved, because the dialer has the real address and verifies the peer.
const PLACEHOLDER_URI: &str = "https://server.carrack.invalid";

/// Opens a gRPC channel over a connection from `dial`. `settings` configures the endpoint.
pub async fn connect<D, F>(
    settings: impl FnOnce(Endpoint) -> Endpoint,
    dial: D,
) -> Result<Channel, tonic::transport::Error>
where
    D: Fn() -> F + Send + 'static,
    F: Future<Output = io::Result<BoxedStream>> + Send + 'static,
{
    connect_boxed(settings(Endpoint::from_static(PLACEHOLDER_URI)), Box::new(move || Box::pin(dial()))).await
}

type Dial = Box<dyn Fn() -> BoxFuture<'static, io::Result<BoxedStream>> + Send>;

/// Opens the channel. This function is not generic, so that tonic's client is not compiled once for each dialer type.
fn connect_boxed(endpoint: Endpoint, dial: Dial) -> BoxFuture<'static, Result<Channel, tonic::transport::Error>> {
    let connect = tower::service_fn(move |_: Uri| dial().map_ok(TokioIo::new));
    Box::pin(async move { endpoint.connect_with_connector(connect).await })
}

/// Sends a gRPC request with a client-side timeout. The timeout in the request metadata only informs the server, and
/// does not abort a partially received response.
pub async fn call_with_timeout<T, R, F>(
    duration: Duration,
    message: T,
    call: impl FnOnce(Request<T>) -> F,
) -> Result<R, Status>
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    let mut request = Request::new(message);
    request.set_timeout(duration);

    match timeout(duration, call(request)).await {
        Ok(result) => result.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("no response within {}", format_short_duration(duration)))),
    }
}

/// Returns a human-readable reason for a failed request. For a connection failure this is the source of the status,
/// because the status message only repeats it.
pub fn failure_reason(status: &Status) -> String {
    // A gRPC server sends this status for a service or a method that it does not know.
    if status.code() == Code::Unimplemented && status.message().is_empty() {
        return "the peer does not support this call, because it runs an older release; upgrade it".into();
    }

    std::error::Error::source(status).map_or_else(|| status.message().into(), describe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unexplained_missing_call_gets_the_advice_to_upgrade() {
        assert!(failure_reason(&Status::unimplemented("")).ends_with("upgrade it"));
        assert_eq!(failure_reason(&Status::unimplemented("the query is unknown")), "the query is unknown");
    }

    #[tokio::test(start_paused = true)]
    async fn request_times_out_without_a_response() {
        let never_responds = |request: Request<()>| {
            assert!(request.metadata().contains_key("grpc-timeout"), "the timeout must be sent to the server");
            std::future::pending::<Result<Response<()>, Status>>()
        };
        let status = call_with_timeout(Duration::from_secs(7), (), never_responds).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::DeadlineExceeded, "no response within 7s"));

        let result = call_with_timeout(Duration::from_secs(7), 3, |request| async move {
            Ok(Response::new(request.into_inner() + 1))
        });
        assert_eq!(result.await.unwrap(), 4);
    }
}
