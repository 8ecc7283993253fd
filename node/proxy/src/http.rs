//! Serves a port that is declared as HTTP. The proxy authorizes each request, counts it, and forwards it on the client's
//! own connection to the application. It keeps no pool, and never changes the HTTP version.
//!
//! Start at [`HttpPort::serve`]. `http1` and `http2` drive hyper's two connections, and pass each request to `exchange`.
//! `head` decides what the application receives. `session` has the state of one connection, and enforces changed rules
//! and deadlines. Everything for one connection runs in one task, so dropping it resets both sides.

mod body;
mod exchange;
mod head;
mod http1;
mod http2;
mod rejection;
mod report;
mod session;
mod transport;

use std::{future::poll_fn, io, sync::Arc, task::Poll, time::Duration};

use carrack_base::{address::Address, log};
use tokio::{
    io::{AsyncWriteExt, copy, sink},
    time::timeout,
};

pub(crate) use self::report::RequestReport;
use self::session::Session;
use crate::{
    health::Health,
    inbound::{Ending, OpenConnection},
    metrics::ProxyMetrics,
    network::{BoxedRelayStream, RelayStream},
    relay::DRAIN_TIMEOUT,
    transparent::ClientReport,
};

/// Size limit of the request line and headers, and of those of a response.
const HEAD_BYTES_MAX: u32 = 64 * 1024;
const HEADERS_MAX: usize = 256;
/// The first bytes of every HTTP/2 connection (RFC 9113 section 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// How long the proxy discards a client's data after it has closed the connection. Unread data would cause a reset,
/// which can destroy the last response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The ports on which a proxy parses HTTP.
#[derive(Clone, Debug, Default)]
pub struct HttpOptions {
    /// The application's ports that serve HTTP/1 or HTTP/2 without TLS.
    pub ports: Vec<u16>,
    /// The age at which a client must reconnect. Zero is unlimited.
    pub connection_age: Duration,
}

impl HttpOptions {
    /// Returns the port of `host:port`, if it is declared.
    pub fn declared_port(&self, address: &str) -> Option<u16> {
        Address::split(address).port().filter(|port| self.ports.contains(port))
    }
}

/// The state that the connections to one HTTP port share.
pub(crate) struct HttpPort {
    pub(crate) port: u16,
    pub(crate) connection_age: Duration,
    pub(crate) health: Arc<Health>,
    pub(crate) metrics: Arc<ProxyMetrics>,
    pub(crate) report: Arc<RequestReport>,
    /// `None` for the registered port. An intercepted port does not share that port's health.
    pub(crate) intercepted: Option<Arc<ClientReport>>,
}

/// The reason why an HTTP connection cannot continue.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The application has failed during a request. `is_clean` is set if it closed its connection before it responded.
    #[error("the application failed during a request: {reason}")]
    Application { reason: String, is_clean: bool },
}

impl HttpPort {
    /// `connection` is `None` for a plaintext client. No rules apply to it, but it must not forge an identity header.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        client: BoxedRelayStream,
        application: BoxedRelayStream,
        connection: Option<Arc<OpenConnection>>,
    ) -> io::Result<Ending> {
        let session = Arc::new(Session::new(self.clone(), client, application, connection)?);

        tokio::select! {
            // A changed rule must be enforced before any more data is forwarded.
            biased;
            ending = session.supervise() => ending,
            result = serve_until_closed(&session) => result.map(|()| Ending::Closed),
        }
    }
}

async fn serve_until_closed(session: &Arc<Session>) -> io::Result<()> {
    let result = match detect_http2(session).await? {
        Some(true) => http2::serve(session).await,
        Some(false) => http1::serve(session).await,
        None => Ok(()),
    };

    let (reason, is_clean) = match result {
        Ok(()) => return close(session).await,
        Err(Failure::Io(error)) => return Err(error),
        Err(Failure::Application { reason, is_clean }) => (reason, is_clean),
    };
    let protocol = if session.is_http2() { "HTTP/2" } else { "HTTP/1" };
    log::info!(
        client = &*session.peer,
        protocol,
        reason,
        "closing a connection because the application failed during a request, or does not support the client's protocol"
    );

    // The client reconnects immediately. If the application is down, that connection must go to another instance.
    if session.port.intercepted.is_none() {
        session.port.health.application.next_probe_succeeds().await;
    }
    if is_clean {
        return close(session).await;
    }

    let mut client = session.client.clone();
    let deliver_response = async {
        client.flush().await?;
        client.wait_until_sent().await
    };
    timeout(DRAIN_TIMEOUT, deliver_response).await?
}

/// Waits for the client's first bytes. Returns `None` if the connection must be closed before that.
async fn detect_http2(session: &Session) -> io::Result<Option<bool>> {
    poll_fn(|context| {
        if let Poll::Ready(has_preface) = session.client.poll_starts_with(context, HTTP2_PREFACE) {
            return Poll::Ready(has_preface.map(Some));
        }

        // An HTTP/2 server sends its settings first, so only the end of its stream matters here.
        if session.application.poll_end_of_stream(context).is_ready() || session.must_close_idle() {
            return Poll::Ready(Ok(None));
        }
        Poll::Pending
    })
    .await
}

/// Closes both connections without a reset.
async fn close(session: &Session) -> io::Result<()> {
    // The application may already have closed its end.
    let _ = session.application.clone().shutdown().await;

    let mut client = session.client.clone();
    client.shutdown().await?;

    // The response is complete, so neither an error nor a timeout affects the client.
    let _ = timeout(LINGER_TIMEOUT, copy(&mut client, &mut sink())).await;
    Ok(())
}
