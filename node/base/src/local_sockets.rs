//! Abstraction over Unix domain sockets, whose peers are identified by kernel credentials. The simulator has its own
//! implementation.

use std::{
    fmt, fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
};

use carrack_raft::ports::BoxedStream;
use futures::future::{BoxFuture, FutureExt};
use tokio::net::{UnixListener, UnixStream, unix::UCred};

use crate::{log, os};

/// Socket file mode. Any user who can reach the file may connect, because authorization is based on the peer's
/// credentials.
const SOCKET_MODE: u32 = 0o666;

/// The process at the other end of a Unix socket, as identified by the kernel.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    pub uid: u32,
    pub gid: u32,
    /// The path of the caller's executable. Empty if this process cannot determine it, for example for lack of
    /// permission.
    pub path: String,
}

impl Caller {
    fn from_credentials(known: &UCred) -> Self {
        let path = known.pid().and_then(os::executable_path);
        let path = path.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or_default();
        Self { uid: known.uid(), gid: known.gid(), path }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "user {}, {}", self.uid, if self.path.is_empty() { "unknown executable" } else { &self.path })
    }
}

/// Listens on and connects to Unix domain sockets.
pub trait LocalSockets: Send + Sync {
    /// Listens at `path`. Replaces a stale socket left by an earlier process, but fails if a running process is
    /// listening there.
    fn listen(&self, path: &Path) -> io::Result<Box<dyn LocalListener>>;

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
}

impl LocalSockets for UnixSockets {
    fn listen(&self, path: &Path) -> io::Result<Box<dyn LocalListener>> {
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        remove_stale_socket(path)?;
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE))?;
        if cfg!(not(target_os = "linux")) {
            log::warn!(
                "cannot identify the executable of a Unix socket client on this operating system; `unix.path` is \
                 always empty"
            );
        }
        Ok(Box::new(UnixSocketListener { listener, path: path.to_owned() }))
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
                let (stream, _) = self.listener.accept().await?;
                match stream.peer_cred() {
                    Ok(known) => return Ok((Box::new(stream) as BoxedStream, Caller::from_credentials(&known))),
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

/// Removes a stale socket file left by a process that has exited. Fails if the path is not a socket or is still in use.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let found = match fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if !found.file_type().is_socket() {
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
    async fn a_socket_takes_the_place_of_one_that_is_left_and_of_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run/agent.sock");
        let first = UnixSockets.listen(&path).unwrap();
        let busy = UnixSockets.listen(&path).map(drop).unwrap_err();
        assert_eq!(busy.to_string(), "another process is listening on this socket");
        drop(first);
        assert!(!path.exists());
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists(), "whoever was killed leaves it");
        drop(UnixSockets.listen(&path).unwrap());
        fs::write(&path, "text").unwrap();
        assert!(UnixSockets.listen(&path).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"text");
    }
}
