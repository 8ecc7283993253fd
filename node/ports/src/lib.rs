//! The traits, called ports, through which carrack accesses the clock, randomness, threads, files and connections. The
//! simulator substitutes a deterministic implementation of each. [`error_chain`] formats errors for users and logs.

mod directory;
pub mod error_chain;

use std::io::{self, Read, Write};

use carrack_authority::time::Timestamp;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::directory::Directory;

/// The stable log filter `carrack_raft` covers the messages of this crate.
const LOG_TARGET: &str = "carrack_raft::ports";

/// The machine's wall clock, which may be wrong. It is used only for the leader clock and to validate external
/// certificates.
pub trait WallClock: Send + Sync {
    /// Returns the current wall clock time.
    fn now(&self) -> Timestamp;
}

/// A source of cryptographically secure random bytes.
pub trait Entropy: Send + Sync {
    /// Fills `bytes` with random data.
    fn fill(&self, bytes: &mut [u8]);
}

/// Runs file I/O and long computations outside the async runtime. The work must await nothing but channels.
pub trait Workers: Send + Sync {
    /// Starts `work` in the background. `name` becomes the thread name.
    fn run(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()>;

    /// Lets other threads run first. Long work that no request waits for calls this on its own worker.
    fn lower_priority(&self) {}
}

/// A directory of files that are written atomically. A file appears complete after `replace` or `commit`, and is never
/// partially written.
pub trait Files: Send + Sync {
    /// Returns the content of a file, or `None` if it does not exist.
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>>;
    /// Atomically and durably replaces a file's content with `bytes`.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()>;
    /// Starts writing a new file, which appears under `name` once it is committed.
    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>>;
    /// Opens a file for reading.
    fn open(&self, name: &str) -> io::Result<Box<dyn Read + Send>>;
    /// Returns the file names in sorted order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Deletes a file. Succeeds if the file does not exist.
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// A file that is being written and is not yet visible under its name. Dropping it without a commit deletes it.
pub trait NewFile: Write + Send {
    /// Makes the content durable and renames the file to its final name.
    fn commit(self: Box<Self>) -> io::Result<()>;
}

/// A connection to another server. The dialer has already authenticated and encrypted it.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A boxed [`Stream`].
pub type BoxedStream = Box<dyn Stream>;

/// The `Workers` implementation for a real process. It spawns one named thread per job.
#[derive(Clone, Copy, Debug, Default)]
pub struct NamedThreads;

impl Workers for NamedThreads {
    fn run(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || futures::executor::block_on(work)).map(drop)
    }

    /// Only Linux has a nice value per thread. Other systems would slow down the whole process.
    #[cfg(target_os = "linux")]
    fn lower_priority(&self) {
        /// About a tenth of the CPU share of a normal thread, so the work also finishes under full load.
        const NICE_INCREMENT: i32 = 10;
        if let Err(error) = rustix::process::nice(NICE_INCREMENT) {
            tracing::debug!(target: LOG_TARGET, %error, "cannot lower the priority of a background thread");
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_the_calling_thread_gets_a_lower_priority() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let before = nice();

        let worker = std::thread::spawn(move || {
            NamedThreads.lower_priority();
            nice()
        });

        assert_eq!((worker.join().unwrap(), nice()), ((before + 10).min(19), before));
    }
}
