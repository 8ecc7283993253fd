//! Revocation checks for the leaves that this agent caches, and notifications when the revocation list changes.

use carrack_authority::id::Serial;

use super::{StateCache, Topic, TopicState};

impl StateCache {
    /// Returns whether a leaf is revoked, according to the latest list from a server.
    pub(crate) fn is_revoked(&self, serial: &Serial) -> bool {
        let topics = self.topics.lock();
        let state = topics.slots.get(&Topic::Revoked).map(|slot| slot.state.borrow());
        state.is_some_and(|state| matches!(&*state, TopicState::Revoked(revoked) if revoked.contains(serial)))
    }

    /// Subscribes to the revoked leaves and calls `check` to check the current list. Then waits until the list changes
    /// or the agent stops watching it.
    pub async fn wait_for_revocation_change(&self, check: impl FnOnce()) {
        // Subscribe before checking, so that a change in between wakes this task.
        let mut state = self.subscribe(&Topic::Revoked, None);
        check();
        // An error means that the agent no longer watches the list.
        drop(state.changed().await);
    }
}
