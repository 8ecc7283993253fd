//! Copies audit records to standard output and to syslog. Each copy has its own thread and queue, so a slow reader never
//! delays the files.

use std::{
    io::{self, ErrorKind, Write},
    os::unix::net::UnixDatagram,
    path::Path,
    sync::Arc,
    time::Duration,
};

use carrack_base::{config::AuditSettings, log};
use carrack_ports::Workers;
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// Maximum number of lines that wait for one reader. Further lines are dropped from the copy.
const QUEUE_MAX: usize = 4096;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The syslog priority `authpriv.info` (RFC 5424, section 6.2.1).
const SYSLOG_PRIORITY: u8 = 10 * 8 + 6;

struct Destination {
    name: String,
    queue: mpsc::Sender<Arc<str>>,
    /// The error of the last line.
    error: Arc<Mutex<Option<String>>>,
}

/// The configured copies of the audit log.
pub(super) struct Copies(Vec<Destination>);

impl Copies {
    pub(super) fn start(settings: &AuditSettings, workers: &dyn Workers) -> io::Result<Self> {
        let mut copies = Self(Vec::new());
        if settings.copies_to_stdout {
            copies.add("standard output".into(), workers, |line| writeln!(io::stdout().lock(), "{line}"))?;
        }
        if let Some(path) = settings.syslog.clone() {
            copies.add(format!("the syslog socket {}", path.display()), workers, move |line| {
                send_to_syslog(&path, line)
            })?;
        }
        Ok(copies)
    }

    fn add(
        &mut self,
        name: String,
        workers: &dyn Workers,
        write: impl Fn(&str) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (queue, mut lines) = mpsc::channel::<Arc<str>>(QUEUE_MAX);
        let destination = Destination { name: name.clone(), queue, error: Arc::default() };
        let error = destination.error.clone();
        self.0.push(destination);

        let work = async move {
            while let Some(line) = lines.recv().await {
                loop {
                    let failure = write(&line).err();
                    set_error(&name, &error, failure.as_ref().map(ToString::to_string));
                    if lines.is_closed() || !failure.is_some_and(|error| is_reader_missing(&error)) {
                        break;
                    }
                    // This thread has no async runtime.
                    std::thread::sleep(RETRY_INTERVAL);
                }
            }
        };
        workers.run("audit-copy", Box::pin(work))
    }

    pub(super) fn send(&self, line: &str) {
        for Destination { name, queue, error } in &self.0 {
            if queue.try_send(line.into()).is_err() {
                set_error(name, error, Some("its reader is too slow".into()));
            }
        }
    }

    /// Returns the problem to report if the last record could not be copied.
    pub(super) fn problem(&self) -> Option<String> {
        self.0.iter().find_map(|Destination { name, error, .. }| {
            let error = error.lock().clone()?;
            Some(format!(
                "audit records cannot be copied to {name}: {error}. Check the program that reads them; the audit \
                 log's files have the records that the copy lacks"
            ))
        })
    }
}

/// Returns whether the syslog daemon is not running or not accessible, so that the same line may succeed later.
fn is_reader_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused | ErrorKind::PermissionDenied)
}

fn set_error(name: &str, last: &Mutex<Option<String>>, error: Option<String>) {
    let mut last = last.lock();
    if let Some(error) = error.as_deref().filter(|_| last.is_none()) {
        log::warn!(error, "cannot copy audit records to {name}");
    }
    *last = error;
}

/// Uses a new socket for each line, so that a restart of the syslog daemon needs no reconnection.
fn send_to_syslog(path: &Path, line: &str) -> io::Result<()> {
    let message = format!("<{SYSLOG_PRIORITY}>carrack-audit[{}]: {line}", std::process::id());
    UnixDatagram::unbound()?.send_to(message.as_bytes(), path).map(drop)
}
