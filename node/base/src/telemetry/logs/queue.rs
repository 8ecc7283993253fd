//! A bounded queue between the threads that log and the one thread that writes, so that a stalled reader of standard
//! error cannot block the process.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prometheus_client::metrics::counter::Counter;

/// Maximum size of the queued lines, which is about 15,000 typical ones.
const QUEUE_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
struct Lines {
    waiting: VecDeque<Vec<u8>>,
    /// The size of the waiting lines and of the line that is being written.
    bytes: usize,
}

pub(super) struct LogQueue {
    lines: Mutex<Lines>,
    changed: Condvar,
    dropped: Counter,
}

impl LogQueue {
    /// Starts the thread that writes to `sink`. `dropped` counts the lines that do not fit or cannot be written.
    pub(super) fn start(mut sink: impl Write + Send + 'static, dropped: Counter) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self { lines: Mutex::default(), changed: Condvar::new(), dropped });

        let shared = queue.clone();
        std::thread::Builder::new().name("carrack-logs".into()).spawn(move || {
            loop {
                shared.write_next(&mut sink);
            }
        })?;

        Ok(queue)
    }

    fn write_next(&self, sink: &mut impl Write) {
        let lines = self.changed.wait_while(self.lock(), |lines| lines.waiting.is_empty());
        let line = lines.unwrap_or_else(PoisonError::into_inner).waiting.pop_front().unwrap_or_default();

        if sink.write_all(&line).is_err() {
            self.dropped.inc();
        }

        self.lock().bytes -= line.len();
        self.changed.notify_all();
    }

    /// Waits until every queued line is written, for at most `limit`.
    pub(super) fn wait_until_empty(&self, limit: Duration) {
        drop(self.changed.wait_timeout_while(self.lock(), limit, |lines| lines.bytes > 0));
    }

    fn lock(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Write for &LogQueue {
    /// The subscriber writes each event in one call, so a line is queued or dropped as a whole.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut lines = self.lock();
        if lines.bytes + line.len() > QUEUE_BYTES_MAX {
            self.dropped.inc();
        } else {
            lines.bytes += line.len();
            lines.waiting.push_back(line.into());
            self.changed.notify_all();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_stalled_reader_blocks_no_writer_and_loses_only_counted_lines() {
        let (mut reader, writer) = io::pipe().unwrap();
        let dropped = Counter::default();
        let queue = LogQueue::start(writer, dropped.clone()).unwrap();
        let line = [b'x'; 1024];
        let count = 2 * QUEUE_BYTES_MAX / 1024;

        (0..count).for_each(|_| (&*queue).write_all(&line).unwrap());
        let queued = count - usize::try_from(dropped.get()).unwrap();
        assert!((count / 2..count).contains(&queued), "{queued}");

        reader.read_exact(&mut vec![0; queued * line.len()]).unwrap();
        queue.wait_until_empty(Duration::from_secs(60));
        assert_eq!(queue.lock().bytes, 0);
    }
}
