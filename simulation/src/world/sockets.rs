//! Simulated Unix sockets within one host. Connections are in memory, and the simulator chooses each caller's
//! credentials. A listener is closed when its process exits.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use carrack_base::{
    cgroup::{Inspection, Workload},
    local_sockets::{Caller, LocalListener, LocalSockets},
};
use carrack_ports::BoxedStream;
use futures::future::{BoxFuture, FutureExt};
use tokio::{io::duplex, sync::mpsc};

/// How many bytes one end can write before it blocks on the reader.
const BUFFER_BYTES: usize = 64 * 1024;
/// The listen backlog: the maximum number of connections that wait to be accepted.
const BACKLOG: usize = 64;

type Accepted = (BoxedStream, Caller);

/// The Unix sockets of one host, as seen by one program on that host.
#[derive(Clone)]
pub struct HostSockets {
    listeners: Arc<Mutex<BTreeMap<PathBuf, mpsc::Sender<Accepted>>>>,
    caller: Caller,
}

impl Default for HostSockets {
    /// Returns the sockets of a host without listeners, as seen by the root user.
    fn default() -> Self {
        Self { listeners: Arc::default(), caller: Caller { path: "/usr/bin/agent".into(), ..Caller::default() } }
    }
}

impl HostSockets {
    /// Returns the same sockets, as seen by a program that runs as `uid`.
    pub fn for_user(&self, uid: u32) -> Self {
        let caller = Caller { uid, gid: uid, path: "/usr/bin/program".into(), workload: Workload::Process };
        Self { listeners: self.listeners.clone(), caller }
    }

    /// Returns the same sockets, as seen by a program in the cgroup of this pod.
    pub fn for_pod(&self, uid: &str) -> Self {
        let workload = Workload::Pod { uid: uid.into(), container: "container".into() };
        Self { listeners: self.listeners.clone(), caller: Caller { workload, ..self.caller.clone() } }
    }
}

struct SocketListener(mpsc::Receiver<Accepted>);

impl LocalSockets for HostSockets {
    fn listen(&self, path: &Path, _: Inspection) -> io::Result<Box<dyn LocalListener>> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned(), sender);
        Ok(Box::new(SocketListener(receiver)))
    }

    fn connect(&self, path: &Path) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let sender = self.listeners.lock().unwrap_or_else(PoisonError::into_inner).get(path).cloned();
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
        // The host's socket table holds the sender, so the channel normally outlives the listener.
        async { self.0.recv().await.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)) }.boxed()
    }
}
