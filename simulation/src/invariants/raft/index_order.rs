//! Invariant: each server's log indexes satisfy purged <= snapshot <= applied <= committed <= last. An entry is
//! therefore never applied before it is committed, and never purged before it is in a snapshot. Sources: openraft's own
//! state invariant; Raft thesis, sections 3.5 and 5.1.

use crate::invariants::{Invariant, InvariantContext, view::ServerView};

/// The invariant's name.
const NAME: &str = "index_order";

pub(crate) struct IndexOrder;

impl Invariant for IndexOrder {
    fn looked(&mut self, scene: &InvariantContext<'_>, host: &str, view: &ServerView) {
        let ServerView { purged, snapshot, committed, last_log, .. } = view;
        let applied = Some(view.applied).filter(|applied| *applied > 0);
        let is_ordered = purged <= snapshot && *snapshot <= applied && applied <= *committed && committed <= last_log;
        if !is_ordered {
            let text = format!(
                "{host}: purged {purged:?}, snapshot {snapshot:?}, applied {applied:?}, committed {committed:?}, last {last_log:?}"
            );
            scene.shared.violate(NAME, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, follower};

    fn look(change: impl FnOnce(&mut ServerView)) -> InvariantFixture {
        let mut trial = InvariantFixture::new();
        let mut view =
            ServerView { purged: Some(2), snapshot: Some(3), applied: 4, committed: Some(5), ..follower(1, 1, 6) };
        change(&mut view);
        trial.look(&mut IndexOrder, "a", view);
        trial
    }

    #[test]
    fn numbers_in_their_order_are_good() {
        look(|_| {}).expect_good();
    }

    #[test]
    fn each_number_out_of_order_is_found() {
        look(|view| view.purged = Some(4)).expect_broken(NAME);
        look(|view| view.snapshot = Some(5)).expect_broken(NAME);
        look(|view| view.applied = 6).expect_broken(NAME);
        look(|view| view.committed = Some(7)).expect_broken(NAME);
    }
}
