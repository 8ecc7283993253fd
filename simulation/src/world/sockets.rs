//! Simulated Unix sockets within one host. Connections are in memory, and the simulator chooses each caller's
//! credentials. A listener is closed when its process exits.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use carrack_base::local_sockets::{Caller, LocalListener, LocalSockets};
use carrack_raft::ports::BoxedStream;
use futures::future::{BoxFuture, FutureExt};
use tokio::{io::duplex, sync::mpsc};

/// What one end may write before the other one reads.
const BUFFER_BYTES: usize = 64 * 1024;
/// Connections that wait to be accepted.
const WAITING_MAX: usize = 64;

type Accepted = (BoxedStream, Caller);

/// The Unix sockets of one host, as seen by one program on that host.
#[derive(Clone)]
pub struct HostSockets {
    opened: Arc<Mutex<BTreeMap<PathBuf, mpsc::Sender<Accepted>>>>,
    caller: Caller,
}

impl Default for HostSockets {
    /// Those of a host on which nobody listens, for its superuser.
    fn default() -> Self {
        Self { opened: Arc::default(), caller: Caller { uid: 0, gid: 0, path: "/usr/bin/agent".into() } }
    }
}

impl HostSockets {
    /// The same sockets for a program of this user.
    pub fn for_user(&self, uid: u32) -> Self {
        Self { opened: self.opened.clone(), caller: Caller { uid, gid: uid, path: "/usr/bin/program".into() } }
    }
}

struct SocketListener(mpsc::Receiver<Accepted>);

impl LocalSockets for HostSockets {
    fn listen(&self, path: &Path) -> io::Result<Box<dyn LocalListener>> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.opened.lock().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned(), sender);
        Ok(Box::new(SocketListener(receiver)))
    }

    fn connect(&self, path: &Path) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let sender = self.opened.lock().unwrap_or_else(PoisonError::into_inner).get(path).cloned();
        let caller = self.caller.clone();
        async move {
            let (near, far) = duplex(BUFFER_BYTES);
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let sender = sender.ok_or_else(refused)?;
            sender.send((Box::new(far), caller)).await.map_err(|_| refused())?;
            Ok(Box::new(near) as BoxedStream)
        }
        .boxed()
    }
}

impl LocalListener for SocketListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        // Whoever listens has the sender's host: it is there as long as he is.
        async { self.0.recv().await.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)) }.boxed()
    }
}
