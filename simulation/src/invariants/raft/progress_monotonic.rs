//! Invariant: a server's term, commit index and applied index never decrease while its process runs (Raft thesis,
//! figure 3.1). Across restarts, only the term and the snapshot index are checked, because they are durable before they
//! become visible. The purge index is visible before it is synced, so it may decrease after a restart.

use std::collections::BTreeMap;

use crate::{
    disk::{DiskEvent, DiskFault},
    invariants::{Invariant, InvariantContext, view::ServerView},
};

const NAME: &str = "progress_monotonic";

#[derive(Default)]
pub(crate) struct ProgressMonotonic {
    last: BTreeMap<String, ServerView>,
}

impl Invariant for ProgressMonotonic {
    fn on_disk_event(&mut self, _context: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        match event {
            DiskEvent::Wiped { .. } | DiskEvent::Restored => drop(self.last.remove(host)),
            // An injected disk fault removed the newest snapshot. The server may fall back to an older snapshot if its
            // log has all later entries.
            DiskEvent::FaultInjected { what: DiskFault::RestoreOldSnapshotFile } => {
                if let Some(last) = self.last.get_mut(host) {
                    last.snapshot = None;
                }
            }
            _ => {}
        }
    }

    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        let Some(former) = self.last.insert(host.to_owned(), view.clone()) else { return };
        if former.node != view.node {
            return;
        }

        let durable = [("term", Some(former.term), Some(view.term)), ("snapshot", former.snapshot, view.snapshot)];
        let volatile = [
            ("purged", former.purged, view.purged),
            ("committed", former.committed, view.committed),
            ("applied", Some(former.applied), Some(view.applied)),
        ];

        let is_same_incarnation = former.start == view.start;
        for (what, before, now) in durable.iter().chain(volatile.iter().filter(|_| is_same_incarnation)) {
            if now < before {
                context.shared.violate(NAME, format!("{host}: `{what}` decreased from {before:?} to {now:?}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, follower};

    fn observe_twice(first: ServerView, second: ServerView) -> InvariantFixture {
        let mut fixture = InvariantFixture::new();
        let mut invariant = ProgressMonotonic::default();
        fixture.send_view(&mut invariant, "a", first);
        fixture.send_view(&mut invariant, "a", second);
        fixture
    }

    #[test]
    fn allows_increases_and_a_reset_of_volatile_indexes_at_restart() {
        observe_twice(follower(1, 1, 5), follower(1, 2, 6)).assert_holds();
        observe_twice(follower(1, 1, 5), ServerView { start: 2, ..follower(1, 1, 3) }).assert_holds();
    }

    #[test]
    fn detects_a_decrease() {
        observe_twice(follower(1, 1, 5), follower(1, 1, 4)).assert_violated(NAME);
        observe_twice(follower(1, 2, 5), ServerView { start: 2, ..follower(1, 1, 5) }).assert_violated(NAME);

        let purged = ServerView { purged: Some(3), snapshot: Some(3), ..follower(1, 1, 5) };
        observe_twice(purged.clone(), ServerView { purged: None, ..purged.clone() }).assert_violated(NAME);
        observe_twice(purged.clone(), ServerView { start: 2, purged: None, ..purged.clone() }).assert_holds();
        observe_twice(purged, ServerView { start: 2, ..follower(1, 1, 5) }).assert_violated(NAME);
    }
}
