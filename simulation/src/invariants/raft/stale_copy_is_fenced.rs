//! Invariant: a server that starts from an old copy of its disk never becomes leader or accepts new log entries.
//! Otherwise, its votes and acknowledgements would be counted although it has lost entries that it acknowledged before.

use crate::invariants::{Invariant, InvariantContext, view::ServerView};

/// The invariant's name.
const NAME: &str = "stale_copy_is_fenced";

pub(crate) struct StaleCopyIsFenced;

impl Invariant for StaleCopyIsFenced {
    fn looked(&mut self, scene: &InvariantContext<'_>, host: &str, view: &ServerView) {
        let Some(server) = scene.shared.servers.get(host) else { return };
        let Some(end) = server.copy_ends_at() else { return };
        if let Some(text) = part_taken(view, end) {
            scene.shared.violate(NAME, format!("{host} runs from an old copy, which ends at entry {end}, and {text}"));
        }
    }
}

/// What a server does that its old copy must not, if that ends at entry `end`.
fn part_taken(view: &ServerView, end: u64) -> Option<String> {
    if view.leads() {
        return Some(format!("leads in term {}", view.term));
    }
    (view.last_log > Some(end)).then(|| format!("has taken entry {}", view.last_log.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{follower, leader};

    #[test]
    fn a_copy_that_leads_or_follows_is_found() {
        let waits = ServerView { last_log: Some(5), ..follower(1, 2, 4) };
        assert_eq!(part_taken(&waits, 5), None);
        assert!(part_taken(&ServerView { last_log: Some(6), ..waits }, 5).is_some());
        assert!(part_taken(&ServerView { last_log: Some(5), ..leader(1, 2, 4) }, 5).is_some());
    }
}
