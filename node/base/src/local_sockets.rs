//! Abstraction over Unix domain sockets, whose peers are identified by kernel credentials. The simulator has its own
//! implementation.

mod inspector;

use std::{
    fmt, fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_ports::BoxedStream;
use futures::future::{BoxFuture, FutureExt};
use tokio::{
    net::{UnixListener, UnixStream, unix::UCred},
    task::coop::unconstrained,
    time::sleep,
};

use self::inspector::Inspector;
pub(crate) use self::inspector::process_age;
use crate::{
    cgroup::{Inspection, Workload},
    file_worker, log, os,
};

/// The metadata with which an agent's socket responds to a registration. It has the IP address under which the catalog
/// lists the caller.
pub const REGISTERED_ADDRESS_KEY: &str = "carrack-registered-address";

/// Interval at which an idle listener checks that its socket file still exists.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Socket file mode. Any user who can reach the file may connect, because authorization is based on the peer's
/// credentials.
const SOCKET_MODE: u32 = 0o666;

/// The process at the other end of a Unix socket, as identified by the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    pub uid: u32,
    pub gid: u32,
    /// The path of the caller's executable. Empty if this process cannot determine it, for example for lack of
    /// permission.
    pub path: String,
    pub workload: Workload,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "user {}, {}", self.uid, if self.path.is_empty() { "unknown executable" } else { &self.path })?;
        if self.workload == Workload::Process { Ok(()) } else { write!(f, ", {}", self.workload) }
    }
}

/// Listens on and connects to Unix domain sockets.
pub trait LocalSockets: Send + Sync {
    /// Listens at `path`. Replaces a stale socket left by an earlier process, but fails if a running process is
    /// listening there.
    fn listen(&self, path: &Path, inspection: Inspection) -> io::Result<Box<dyn LocalListener>>;

    fn connect(&self, path: &Path) -> BoxFuture<'static, io::Result<BoxedStream>>;
}

/// A listening Unix socket. The socket file is removed on drop.
pub trait LocalListener: Send {
    /// Accepts the next connection, and returns it with the identity of the connecting process.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedStream, Caller)>>;
}

/// The production implementation, which uses the operating system's Unix sockets.
#[derive(Clone, Copy, Debug, Default)]
pub struct UnixSockets;

struct UnixSocketListener {
    listener: UnixListener,
    path: PathBuf,
    inspector: Option<Inspector>,
    /// When the listener last stopped waiting for a connection, in clock ticks since boot.
    woke_at: u64,
}

impl UnixSocketListener {
    /// Connections in the backlog keep the earlier `woke_at`, so a client that fills the backlog gains no time for its
    /// process ID to be reused.
    async fn next_stream(&mut self) -> io::Result<UnixStream> {
        if let Some(queued) = unconstrained(self.listener.accept()).now_or_never() {
            // The unconstrained call does not yield to other tasks.
            tokio::task::coop::consume_budget().await;
            return Ok(queued?.0);
        }

        let accepted = loop {
            tokio::select! {
                accepted = self.listener.accept() => break accepted,
                () = wait_for_deletion(&self.path) => self.restore_socket_file(),
            }
        };
        self.woke_at = os::ticks_since_boot();
        Ok(accepted?.0)
    }

    fn restore_socket_file(&mut self) {
        let path = self.path.display();

        match bind(&self.path) {
            Ok(listener) => {
                self.listener = listener;
                log::warn!(%path, "the Unix socket was deleted, and has been created again");
            }
            Err(error) => log::error!(%path, %error, "the Unix socket was deleted, and cannot be created again"),
        }
    }

    /// Returns `None` if the peer's process ID may have been reused.
    fn identify(&self, peer: &UCred) -> Option<Caller> {
        let path = peer.pid().and_then(os::executable_path);
        let path = path.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or_default();

        let workload = match &self.inspector {
            Some(inspector) => inspector.workload(peer.pid(), peer.uid(), self.woke_at)?,
            None => Workload::Process,
        };

        Some(Caller { uid: peer.uid(), gid: peer.gid(), path, workload })
    }
}

impl LocalSockets for UnixSockets {
    fn listen(&self, path: &Path, inspection: Inspection) -> io::Result<Box<dyn LocalListener>> {
        let inspector = (inspection != Inspection::default()).then(|| Inspector::new(inspection)).transpose()?;
        let listener = bind(path)?;

        if cfg!(not(target_os = "linux")) {
            log::warn!(
                "cannot identify the executable of a Unix socket client on this operating system; `unix.path` is \
                 always empty"
            );
        }

        Ok(Box::new(UnixSocketListener { listener, path: path.to_owned(), inspector, woke_at: os::ticks_since_boot() }))
    }

    fn connect(&self, path: &Path) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let path = path.to_owned();
        async move { Ok(Box::new(UnixStream::connect(path).await?) as BoxedStream) }.boxed()
    }
}

impl LocalListener for UnixSocketListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedStream, Caller)>> {
        async {
            loop {
                let stream = self.next_stream().await?;
                match stream.peer_cred().map(|peer| self.identify(&peer)) {
                    Ok(Some(caller)) => return Ok((Box::new(stream) as BoxedStream, caller)),
                    Ok(None) => log::debug!("closed a connection to the Unix socket: its process may have been replaced"),
                    Err(error) => {
                        log::debug!(%error, "a connection to the Unix socket closed before its peer credentials could be read");
                    }
                }
            }
        }
        .boxed()
    }
}

impl Drop for UnixSocketListener {
    fn drop(&mut self) {
        // Ignore the error: the next start removes a stale socket file.
        drop(fs::remove_file(&self.path));
    }
}

fn bind(path: &Path) -> io::Result<UnixListener> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    remove_stale_socket(path)?;

    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE))?;
    Ok(listener)
}

async fn wait_for_deletion(path: &Path) {
    loop {
        sleep(FILE_CHECK_INTERVAL).await;
        if matches!(file_worker::run(path, Path::try_exists).await, Ok(false)) {
            return;
        }
    }
}

/// Removes a stale socket file left by a process that has exited. Fails if the path is not a socket or is still in use.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if !metadata.file_type().is_socket() {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path already exists and is not a socket"));
    }

    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => Err(io::Error::new(io::ErrorKind::AddrInUse, "another process is listening on this socket")),
        Err(_) => fs::remove_file(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn listener_replaces_a_stale_socket_but_no_live_socket_or_regular_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run/agent.sock");

        let first = UnixSockets.listen(&path, Inspection::default()).unwrap();
        let busy = UnixSockets.listen(&path, Inspection::default()).map(drop).unwrap_err();
        assert_eq!(busy.to_string(), "another process is listening on this socket");
        drop(first);
        assert!(!path.exists());

        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists(), "a killed process leaves its socket file behind");
        drop(UnixSockets.listen(&path, Inspection::default()).unwrap());

        fs::write(&path, "text").unwrap();
        assert!(UnixSockets.listen(&path, Inspection::default()).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"text");
    }
}
