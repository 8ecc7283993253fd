//! Records the events of a simulation run. Two runs of the same seed produce byte-identical traces, which can be
//! verified by comparing their digests.

use std::{collections::VecDeque, fmt, sync::Arc};

use carrack_raft::Role;
use sha2::{Digest, Sha256};

/// The number of most recent events that are printed for a failing seed.
pub const LAST_EVENTS: usize = 200;

/// The category of a trace event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A server process started, exited or refused to start.
    Process,
    /// A server's view of the leadership changed.
    Leader,
    /// The Raft membership, roots, issuers or tokens changed.
    State,
    /// A server applied a log entry.
    Applied,
    /// An event on a simulated disk.
    Disk,
    /// A fault began.
    Fault,
    /// A fault ended.
    Heal,
    /// A client request and its outcome.
    Client,
    /// A client received a leaf certificate.
    Issued,
    /// Two workloads attempted a TLS handshake.
    Handshake,
    /// The run reached a coverage point.
    Mark,
    /// An invariant was violated.
    Violation,
}

impl Kind {
    /// Returns the name that is printed in the trace.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::Leader => "leader",
            Self::State => "state",
            Self::Applied => "applied",
            Self::Disk => "disk",
            Self::Fault => "fault",
            Self::Heal => "heal",
            Self::Client => "client",
            Self::Issued => "issued",
            Self::Handshake => "handshake",
            Self::Mark => "mark",
            Self::Violation => "violation",
        }
    }
}

/// Structured data about a trace event, so that the timeline does not have to parse the event's text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum EventDetail {
    /// The event has no structured data.
    #[default]
    None,
    /// The host's process entered this lifecycle state.
    Life(ProcessLifecycle),
    /// The host's new Raft role and term.
    Role(Role, u64),
    /// A fault started.
    Began {
        /// The fault's number in the scenario's fault plan.
        number: usize,
        /// The fault's class, such as `partition`.
        class: &'static str,
        /// The hosts that the fault affects.
        hosts: Vec<String>,
        /// The network links that the fault cuts, as (from, to) pairs.
        links: Vec<(String, String)>,
        /// Whether the fault stays active until a later event ends it. Otherwise it is instantaneous.
        lasts: bool,
    },
    /// The fault with this number ended.
    Ended(usize),
    /// All active faults ended.
    AllEnded,
    /// The host applied the log entry with this index.
    Index(u64),
    /// The host's operation failed, or its outcome is unknown.
    Failed,
}

/// The lifecycle state of a process, as shown on the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessLifecycle {
    /// The process is starting.
    Starting,
    /// The process is serving requests.
    Serving,
    /// The process exited or crashed.
    Gone,
    /// The process refused to start.
    Refused,
}

/// One event in the trace.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Event {
    /// The simulated time of the event, in microseconds.
    pub at: u64,
    /// The host that the event concerns.
    pub subject: Arc<str>,
    /// The event's category.
    pub kind: Kind,
    /// A human-readable description of the event.
    pub text: String,
    /// Structured data for the timeline. It is excluded from the digest because `text` contains the same information.
    #[serde(skip)]
    pub detail: EventDetail,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.at / 1_000_000;
        let micros = self.at % 1_000_000;
        write!(f, "{seconds:>5}.{micros:06} {:<10} {:<9} {}", self.subject, self.kind.name(), self.text)
    }
}

/// The trace's retention mode: keep only the most recent events, or all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceRetention {
    /// Keep the last [`LAST_EVENTS`] events.
    Last,
    /// Keep all events, for a replay or a timeline.
    All,
}

/// The event trace of a simulation run, with its running digest.
pub struct Trace {
    retention: TraceRetention,
    hash: Sha256,
    count: u64,
    kept: VecDeque<Event>,
}

impl Trace {
    /// Creates an empty trace.
    pub fn new(retention: TraceRetention) -> Self {
        Self { retention, hash: Sha256::new(), count: 0, kept: VecDeque::new() }
    }

    /// Adds an event.
    pub fn add(&mut self, event: Event) {
        self.hash.update(event.to_string().as_bytes());
        self.hash.update(b"\n");
        self.count += 1;

        if self.retention == TraceRetention::Last && self.kept.len() == LAST_EVENTS {
            self.kept.pop_front();
        }
        self.kept.push_back(event);
    }

    /// Returns the total number of events, including those that were discarded.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the SHA-256 digest of all events so far, in hexadecimal.
    pub fn digest(&self) -> String {
        hex::encode(self.hash.clone().finalize())
    }

    /// Returns the retained events, oldest first.
    pub fn kept(&self) -> impl DoubleEndedIterator<Item = &Event> + ExactSizeIterator {
        self.kept.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at: u64, text: &str) -> Event {
        Event { at, subject: "dc1-a".into(), kind: Kind::Client, text: text.into(), detail: EventDetail::None }
    }

    #[test]
    fn the_digest_covers_discarded_events() {
        let digest = |first: &str| {
            let mut trace = Trace::new(TraceRetention::Last);
            trace.add(event(0, first));
            (0..1000).for_each(|at| trace.add(event(at, "same")));
            assert_eq!((trace.count(), trace.kept().len()), (1001, LAST_EVENTS));
            trace.digest()
        };

        assert_eq!(digest("one"), digest("one"));
        assert_ne!(digest("one"), digest("other"));
    }

    #[test]
    fn an_event_is_one_line_with_its_time() {
        assert_eq!(event(1_500_000, "asks").to_string(), "    1.500000 dc1-a      client    asks");
    }
}
