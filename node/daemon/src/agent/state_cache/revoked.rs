//! Whether leaves that this agent keeps are revoked, and when to look.

use carrack_authority::id::Serial;

use super::{Followed, Known, Topic};

impl Followed {
    /// Whether a leaf is revoked, by what a server has told last.
    pub(in crate::agent) fn is_revoked(&self, serial: &Serial) -> bool {
        let topics = self.lock();
        let known = topics.slots.get(&Topic::Revoked).map(|slot| slot.known.borrow());
        known.is_some_and(|known| matches!(&*known, Known::Revoked(revoked) if revoked.contains(serial)))
    }

    /// Follows the revoked leaves from now on, has those of now looked at, and waits until they are others, or are followed no longer.
    pub async fn revocations_change(&self, look: impl FnOnce()) {
        // In this order: what changes in between wakes this task.
        let mut known = self.look_at(&Topic::Revoked, None);
        look();
        // An error means that they are followed no longer.
        drop(known.changed().await);
    }
}
