//! The port of sockets within one host: who is at the other end, the kernel says. The simulator has its own.

use std::{
    fmt, fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
};

use carrack_raft::ports::BoxedStream;
use futures::future::{BoxFuture, FutureExt};
use tokio::net::{UnixListener, UnixStream, unix::UCred};

use crate::{log, os};

/// Whoever reaches the file may connect: who he is decides what he gets.
const FOR_EVERYBODY: u32 = 0o666;

/// A program as the kernel knows it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    /// The user that it runs as.
    pub uid: u32,
    /// The group that it runs as.
    pub gid: u32,
    /// The file that it runs; empty: whoever asks may not know it.
    pub path: String,
}

impl Caller {
    fn of(known: &UCred) -> Self {
        let path = known.pid().and_then(os::executable_path);
        let path = path.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or_default();
        Self { uid: known.uid(), gid: known.gid(), path }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "user {}, {}", self.uid, if self.path.is_empty() { "program unknown" } else { &self.path })
    }
}

/// Opens sockets of this host, and connects to them.
pub trait LocalSockets: Send + Sync {
    /// Opens a socket at this path. What a former process has left there makes room; the socket of one that runs does not.
    fn listen(&self, path: &Path) -> io::Result<Box<dyn ListenLocally>>;

    /// Connects to the socket at this path.
    fn connect(&self, path: &Path) -> BoxFuture<'static, io::Result<BoxedStream>>;
}

/// An opened socket. It is gone when this is dropped.
pub trait ListenLocally: Send {
    /// The next connection, and who has made it.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedStream, Caller)>>;
}

/// The machine's Unix sockets.
#[derive(Clone, Copy, Debug, Default)]
pub struct UnixSockets;

struct Opened {
    listener: UnixListener,
    path: PathBuf,
}

impl LocalSockets for UnixSockets {
    fn listen(&self, path: &Path) -> io::Result<Box<dyn ListenLocally>> {
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        remove_left(path)?;
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(FOR_EVERYBODY))?;
        if cfg!(not(target_os = "linux")) {
            log::warn!(
                "cannot identify the executable of a caller on this operating system; `unix.path` is always empty"
            );
        }
        Ok(Box::new(Opened { listener, path: path.to_owned() }))
    }

    fn connect(&self, path: &Path) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let path = path.to_owned();
        async move { Ok(Box::new(UnixStream::connect(path).await?) as BoxedStream) }.boxed()
    }
}

impl ListenLocally for Opened {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedStream, Caller)>> {
        async {
            loop {
                let (stream, _) = self.listener.accept().await?;
                match stream.peer_cred() {
                    Ok(known) => return Ok((Box::new(stream) as BoxedStream, Caller::of(&known))),
                    Err(error) => {
                        log::debug!(%error, "a connection to a socket was gone before it was known whose it is");
                    }
                }
            }
        }
        .boxed()
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        // A file that stays is removed by the next start.
        drop(fs::remove_file(&self.path));
    }
}

/// Removes the socket of a process that has ended. Anything else stays, and the name is refused.
fn remove_left(path: &Path) -> io::Result<()> {
    let found = match fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if !found.file_type().is_socket() {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "there is a file of this name that is no socket"));
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => Err(io::Error::new(io::ErrorKind::AddrInUse, "another process answers there")),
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
        assert_eq!(busy.to_string(), "another process answers there");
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
