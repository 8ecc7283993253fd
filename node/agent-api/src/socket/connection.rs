//! Accepts connections on the agent's socket, enforces the connection limits, and records each peer's credentials.

use std::{
    collections::BTreeMap,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use async_stream::stream;
use carrack_base::{
    cgroup::Workload,
    local_sockets::{Caller, LocalListener},
    log,
    log_limiter::LogLimiter,
    open_files::FdQuota,
    telemetry::metrics::Metrics,
};
use carrack_ports::BoxedStream;
use futures::Stream;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::sleep,
};
use tonic::transport::server::Connected;

use super::authority_header::AuthorityRewriter;

/// Maximum number of connections per Unix user or pod, so that one cannot starve the others.
const CONNECTIONS_PER_USER_MAX: usize = 1024;
/// Maximum total number of connections.
const CONNECTIONS_MAX: usize = 8192;
/// The delay after `accept` fails, which usually means that the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The listening socket.
pub(super) struct Listener {
    listener: Box<dyn LocalListener>,
    open: Arc<ConnectionCounts>,
    metrics: Arc<Metrics>,
}

impl Listener {
    pub(super) fn new(listener: Box<dyn LocalListener>, fd_quota: FdQuota, metrics: Arc<Metrics>) -> Self {
        Self { listener, open: Arc::new(ConnectionCounts { by_owner: Mutex::default(), fd_quota }), metrics }
    }
}

/// The unit of the connection limit. Many pods have the same user ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionOwner {
    User(u32),
    Pod(String),
}

impl From<&Caller> for ConnectionOwner {
    fn from(caller: &Caller) -> Self {
        match &caller.workload {
            Workload::Pod { uid, .. } => Self::Pod(uid.clone()),
            _ => Self::User(caller.uid),
        }
    }
}

/// The number of open connections of each owner.
struct ConnectionCounts {
    by_owner: Mutex<BTreeMap<ConnectionOwner, usize>>,
    fd_quota: FdQuota,
}

impl ConnectionCounts {
    /// Acquires a permit for one more connection of this caller. Returns `None` if a limit is reached.
    fn try_acquire(self: &Arc<Self>, caller: &Caller) -> Option<SocketPermit> {
        let mut by_owner = self.by_owner.lock();
        let owner = ConnectionOwner::from(caller);
        let total: usize = by_owner.values().sum();
        let owner_count = by_owner.get(&owner).copied().unwrap_or_default();
        if total >= CONNECTIONS_MAX || owner_count >= CONNECTIONS_PER_USER_MAX || !self.fd_quota.try_acquire(total) {
            return None;
        }

        by_owner.insert(owner.clone(), owner_count + 1);
        drop(by_owner);
        Some(SocketPermit { open: self.clone(), owner })
    }
}

struct SocketPermit {
    open: Arc<ConnectionCounts>,
    owner: ConnectionOwner,
}

impl Drop for SocketPermit {
    fn drop(&mut self) {
        let mut by_owner = self.open.by_owner.lock();
        self.open.fd_quota.release(by_owner.values().sum());
        if let Some(owner_count) = by_owner.get_mut(&self.owner) {
            *owner_count -= 1;
            if *owner_count == 0 {
                by_owner.remove(&self.owner);
            }
        }
    }
}

/// An accepted connection, with its peer credentials.
pub(super) struct SocketConnection {
    stream: BoxedStream,
    caller: Caller,
    authority: AuthorityRewriter,
    _permit: SocketPermit,
}

impl Connected for SocketConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for SocketConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.authority.rewrite(&mut buffer.filled_mut()[before..]);
        read
    }
}

impl AsyncWrite for SocketConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Returns a stream of accepted connections. Connections that exceed a limit are closed.
pub(super) fn accept(mut listener: Listener) -> impl Stream<Item = io::Result<SocketConnection>> {
    let log_limiter = LogLimiter::default();
    stream! {
        loop {
            let (stream, caller) = match listener.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    if let Some(suppressed) = log_limiter.admit("accept") {
                        log::warn!(%error, suppressed, "cannot accept a connection on the agent's socket");
                    }
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            match listener.open.try_acquire(&caller) {
                Some(permit) => {
                    yield Ok(SocketConnection { stream, caller, authority: AuthorityRewriter::new(), _permit: permit });
                }
                None => {
                    listener.metrics.count_refused_socket_connection();
                    if let Some(suppressed) = log_limiter.admit("limit") {
                        log::warn!(
                            user = caller.uid,
                            suppressed,
                            "the agent's socket refused a connection: the total or per-user connection limit is reached"
                        );
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_applies_separately_to_each_user_and_pod() {
        let open = Arc::new(ConnectionCounts { by_owner: Mutex::default(), fd_quota: FdQuota::unlimited() });
        let acquire = |uid, workload| open.try_acquire(&Caller { uid, workload, ..Caller::default() });

        let permits: Vec<_> =
            (0..CONNECTIONS_PER_USER_MAX).map(|_| acquire(1000, Workload::Process).unwrap()).collect();
        assert!(acquire(1000, Workload::Process).is_none() && acquire(1001, Workload::Process).is_some());
        assert!(acquire(1000, Workload::Pod { uid: "a".into(), container: "b".into() }).is_some());

        drop(permits);
        assert!(acquire(1000, Workload::Process).is_some() && open.by_owner.lock().is_empty());
    }
}
