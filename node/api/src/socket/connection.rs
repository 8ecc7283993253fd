//! Accepts connections on the agent's socket, enforces the connection limits, and records each peer's credentials.

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::Duration,
};

use async_stream::stream;
use carrack_base::{
    local_sockets::{Caller, ListenLocally, LocalSockets},
    log,
    open_files::Share,
    telemetry::metrics::Metrics,
};
use carrack_daemon::agent::log_limiter::LogLimiter;
use carrack_raft::ports::BoxedStream;
use futures::Stream;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::sleep,
};
use tonic::transport::server::Connected;

use super::authority_header::Authority;

/// Maximum number of connections per Unix user, so that one user cannot starve the others.
const CONNECTIONS_OF_USER_MAX: usize = 1024;
/// Maximum total number of connections.
const CONNECTIONS_MAX: usize = 8192;
/// The delay after `accept` fails, which usually means that the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The listening socket.
pub(super) struct Listener {
    listener: Box<dyn ListenLocally>,
    open: Arc<Open>,
    metrics: Arc<Metrics>,
}

impl Listener {
    pub(super) fn open(
        sockets: &dyn LocalSockets,
        path: &Path,
        share: Share,
        metrics: Arc<Metrics>,
    ) -> io::Result<Self> {
        let open = Arc::new(Open { by_user: Mutex::default(), share });
        Ok(Self { listener: sockets.listen(path)?, open, metrics })
    }
}

/// The number of open connections of each Unix user.
struct Open {
    by_user: Mutex<BTreeMap<u32, usize>>,
    share: Share,
}

impl Open {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, usize>> {
        self.by_user.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acquires a permit for one more connection of this user. Returns `None` if a limit is reached.
    fn enter(self: &Arc<Self>, user: u32) -> Option<Place> {
        let mut by_user = self.lock();
        let all: usize = by_user.values().sum();
        let own = by_user.get(&user).copied().unwrap_or_default();
        if all >= CONNECTIONS_MAX || own >= CONNECTIONS_OF_USER_MAX || !self.share.take(all) {
            return None;
        }
        by_user.insert(user, own + 1);
        drop(by_user);
        Some(Place { open: self.clone(), user })
    }
}

struct Place {
    open: Arc<Open>,
    user: u32,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut by_user = self.open.lock();
        self.open.share.give_back(by_user.values().sum());
        if let Some(own) = by_user.get_mut(&self.user) {
            *own -= 1;
            if *own == 0 {
                by_user.remove(&self.user);
            }
        }
    }
}

/// An accepted connection, with its peer credentials.
pub(super) struct Called {
    stream: BoxedStream,
    caller: Caller,
    authority: Authority,
    _place: Place,
}

impl Connected for Called {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for Called {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.authority.read(&mut buffer.filled_mut()[before..]);
        read
    }
}

impl AsyncWrite for Called {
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
pub(super) fn accept(mut listener: Listener) -> impl Stream<Item = io::Result<Called>> {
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
            match listener.open.enter(caller.uid) {
                Some(place) => {
                    yield Ok(Called { stream, caller, authority: Authority::new(), _place: place });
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
    fn one_user_leaves_places_for_others() {
        let open = Arc::new(Open { by_user: Mutex::default(), share: Share::unlimited() });
        let places: Vec<_> = (0..CONNECTIONS_OF_USER_MAX).map(|_| open.enter(1000).unwrap()).collect();
        assert!(open.enter(1000).is_none() && open.enter(1001).is_some());
        drop(places);
        assert!(open.enter(1000).is_some() && open.lock().is_empty());
    }
}
