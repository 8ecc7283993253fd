//! Invariant: a server that starts from an old copy of its disk never becomes leader or accepts new log entries.
//! Otherwise, its votes and acknowledgements would be counted although it has lost entries that it acknowledged before.

use crate::invariants::{Invariant, InvariantContext, view::ServerView};

const NAME: &str = "stale_copy_is_fenced";

pub(crate) struct StaleCopyIsFenced;

impl Invariant for StaleCopyIsFenced {
    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        let Some(server) = context.shared.servers.get(host) else { return };
        let Some(end) = server.copy_ends_at() else { return };

        if let Some(text) = find_participation(view, end) {
            context.shared.violate(
                NAME,
                format!(
                    "{host} started from a stale disk copy that ends at entry {end} and should be fenced, but it \
                     {text}"
                ),
            );
        }
    }
}

/// Describes how a server takes part in Raft although it runs from an old copy of its disk, whose log ends at index
/// `end`. Returns `None` if it does not take part.
fn find_participation(view: &ServerView, end: u64) -> Option<String> {
    if view.is_leader() {
        return Some(format!("is leader in term {}", view.term));
    }
    (view.last_log > Some(end)).then(|| format!("accepted entry {}", view.last_log.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{follower, leader};

    #[test]
    fn detects_a_stale_copy_that_leads_or_accepts_entries() {
        let waits = ServerView { last_log: Some(5), ..follower(1, 2, 4) };
        assert_eq!(find_participation(&waits, 5), None);
        assert!(find_participation(&ServerView { last_log: Some(6), ..waits }, 5).is_some());
        assert!(find_participation(&ServerView { last_log: Some(5), ..leader(1, 2, 4) }, 5).is_some());
    }
}
