//! The limits of every gRPC listener.

use std::time::Duration;

use tonic::transport::Server;

/// The maximum number of concurrent requests on one connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256;
/// The maximum number of streams that a client may reset before the server has accepted them (HTTP/2 Rapid Reset,
/// CVE-2023-44487).
pub const PENDING_RESETS_MAX: usize = 32;
/// The HTTP/2 keep-alive interval and timeout.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// Returns a gRPC server without a request timeout, for streams that stay open for as long as the client runs.
pub fn server_without_timeout() -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
}
