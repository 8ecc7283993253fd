//! Invariant: each server's log indexes satisfy purged <= snapshot <= applied <= committed <= last. An entry is
//! therefore never applied before it is committed, and never purged before it is in a snapshot. Sources: openraft's own
//! state invariant; Raft thesis, sections 3.5 and 5.1.

use crate::invariants::{Invariant, InvariantContext, view::ServerView};

const NAME: &str = "index_order";

pub(crate) struct IndexOrder;

impl Invariant for IndexOrder {
    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        let ServerView { purged, snapshot, committed, last_log, .. } = view;
        let applied = Some(view.applied).filter(|applied| *applied > 0);
        let is_ordered = purged <= snapshot && *snapshot <= applied && applied <= *committed && committed <= last_log;
        if !is_ordered {
            let text = format!(
                "{host}: expected purged <= snapshot <= applied <= committed <= last, got purged {purged:?}, snapshot \
                 {snapshot:?}, applied {applied:?}, committed {committed:?}, last {last_log:?}"
            );
            context.shared.violate(NAME, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, follower};

    fn observe(change: impl FnOnce(&mut ServerView)) -> InvariantFixture {
        let mut fixture = InvariantFixture::new();
        let mut view =
            ServerView { purged: Some(2), snapshot: Some(3), applied: 4, committed: Some(5), ..follower(1, 1, 6) };
        change(&mut view);
        fixture.send_view(&mut IndexOrder, "a", view);
        fixture
    }

    #[test]
    fn allows_ordered_indexes() {
        observe(|_| {}).assert_holds();
    }

    #[test]
    fn detects_each_index_that_is_out_of_order() {
        observe(|view| view.purged = Some(4)).assert_violated(NAME);
        observe(|view| view.snapshot = Some(5)).assert_violated(NAME);
        observe(|view| view.applied = 6).assert_violated(NAME);
        observe(|view| view.committed = Some(7)).assert_violated(NAME);
    }
}
