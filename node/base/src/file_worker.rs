//! Runs I/O on an operator's paths outside of the async runtime, because any call on a network mount can block forever.
//!
//! A blocked call cannot be cancelled. Its caller receives an error after a timeout, and the thread stays behind. Each
//! path has at most one call in progress, so retries add no threads. Unlike the threads of tokio's blocking pool, these
//! do not delay the exit of the process.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use carrack_authority::parameters::Parameters;
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use crate::log;

/// Timeout for a call, including the wait for earlier calls on the same path.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of paths with a call in progress, and therefore of threads.
const ACTIVE_PATHS_MAX: usize = 4096;

static ACTIVE_PATHS: Mutex<BTreeMap<PathBuf, Weak<PathQueue>>> = Mutex::new(BTreeMap::new());

/// The calls on one path. It exists while any of them is running or waiting.
#[derive(Default)]
struct PathQueue {
    running: Arc<tokio::sync::Mutex<()>>,
    /// Set by a timeout. New calls then fail immediately, until the running call returns.
    is_blocked: AtomicBool,
}

/// Calls `work` with `path` on a worker thread. Fails with [`ErrorKind::TimedOut`] if the path does not respond. The work
/// may still take effect after that.
pub async fn run<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if !Parameters::current().uses_file_workers {
        return work(path);
    }

    let queue = queue_for(path)?;
    if queue.is_blocked.load(Ordering::Relaxed) {
        return Err(timeout_error());
    }

    if let Ok(result) = timeout(CALL_TIMEOUT, run_in_turn(queue.clone(), path.to_owned(), work)).await {
        return result;
    }

    if !queue.is_blocked.swap(true, Ordering::Relaxed) {
        log::warn!(path = %path.display(), error = %timeout_error(), "a file operation is blocked");
    }
    Err(timeout_error())
}

async fn run_in_turn<T: Send + 'static>(
    queue: Arc<PathQueue>,
    path: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let permit = queue.running.clone().lock_owned().await;
    let (sender, receiver) = oneshot::channel();

    thread::Builder::new().name("carrack-files".into()).spawn(move || {
        let result = work(&path);
        queue.is_blocked.store(false, Ordering::Relaxed);
        drop(permit);

        // The caller may have timed out.
        let _ = sender.send(result);
    })?;

    receiver.await.map_err(|_| io::Error::other("the worker thread exited unexpectedly"))?
}

fn queue_for(path: &Path) -> io::Result<Arc<PathQueue>> {
    let mut paths = ACTIVE_PATHS.lock();
    if let Some(queue) = paths.get(path).and_then(Weak::upgrade) {
        return Ok(queue);
    }

    paths.retain(|_, queue| queue.strong_count() > 0);
    if paths.len() >= ACTIVE_PATHS_MAX {
        return Err(io::Error::other(format!("{ACTIVE_PATHS_MAX} other file operations are still in progress")));
    }

    let queue = Arc::default();
    paths.insert(path.to_owned(), Arc::downgrade(&queue));
    Ok(queue)
}

fn timeout_error() -> io::Error {
    let seconds = CALL_TIMEOUT.as_secs();
    io::Error::new(ErrorKind::TimedOut, format!("the file system has not responded for {seconds} s; check its mount"))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocked_file_io_times_out_without_affecting_other_files() {
        let path = Path::new("blocked");
        let (unblock, unblocked) = sync_channel(1);

        let first = run(path, move |_| unblocked.recv().map_err(io::Error::other));
        let queued = run(path, |_| Ok(()));
        let (first, queued) = tokio::join!(first, queued);
        assert_eq!(first.unwrap_err().kind(), ErrorKind::TimedOut);
        assert_eq!(queued.unwrap_err().kind(), ErrorKind::TimedOut);

        tokio::time::resume();
        let retry = run(path, |_| Ok(())).now_or_never().expect("a retry must fail without waiting");
        assert_eq!(retry.unwrap_err().kind(), ErrorKind::TimedOut);
        run(Path::new("other"), |_| Ok(())).await.unwrap();

        let queue = queue_for(path).unwrap();
        unblock.send(()).unwrap();
        drop(queue.running.lock().await);
        run(path, |_| Ok(())).await.unwrap();
    }
}
