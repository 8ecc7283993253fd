//! Invariant: watchers and the in-memory Raft log are within fixed bounds once the system is idle at the end of a run.
//! The only remaining watchers belong to background tasks and to queries that clients left open. The log is within the
//! size that the snapshot settings allow.

use crate::{
    invariants::{Invariant, InvariantContext, view::ServerView},
    scenario::Scenario,
};

const NAME: &str = "queues_bounded";
/// The maximum number of watchers on an idle server: 64 for the clients' last blocking queries, and 96 for the tables
/// that background tasks and the requests of secondaries watch.
const WATCHERS_MAX: usize = 160;
/// The number of Raft log entries allowed above the snapshot threshold, for appends while a snapshot is written.
const SLACK_ENTRIES: u64 = 2000;

pub(crate) struct QueuesBounded;

impl Invariant for QueuesBounded {
    fn on_run_end(&mut self, context: &InvariantContext<'_>) {
        for (host, view) in context.views {
            if let Some(text) = find_excess(view, &context.shared.scenario) {
                context.shared.violate(NAME, format!("{host} has {text}"));
            }
        }
    }
}

fn find_excess(view: &ServerView, scenario: &Scenario) -> Option<String> {
    if view.watchers > WATCHERS_MAX {
        return Some(format!("{} watchers, expected at most {WATCHERS_MAX}", view.watchers));
    }
    let entries = view.last_log.unwrap_or(0).saturating_sub(view.purged.unwrap_or(0));
    let entries_max = scenario.raft.snapshot_threshold + scenario.raft.trailing_logs + SLACK_ENTRIES;
    (entries > entries_max).then(|| {
        format!("{entries} log entries ({} bytes in memory), expected at most {entries_max}", view.log_bytes_in_memory)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::follower;

    #[test]
    fn detects_a_long_log_and_too_many_watchers() {
        let scenario = Scenario::derive(1);
        assert_eq!(find_excess(&follower(1, 1, 100), &scenario), None);
        assert!(find_excess(&follower(1, 1, 10_000), &scenario).is_some());
        assert!(find_excess(&ServerView { watchers: 1000, ..follower(1, 1, 1) }, &scenario).is_some());
    }
}
