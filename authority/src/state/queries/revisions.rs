//! Finds the revision that a blocking query waits on.

use crate::{access::intention::Party, id::Revision, outcome::WatchKey, state::State, time::Timestamp};

impl State {
    /// Returns the revision of the last change to the intentions of exactly this destination, or zero if it has none.
    pub fn destination_revision(&self, destination: &Party) -> Revision {
        self.access.destination_revision(&self.revisions, destination)
    }

    /// Returns the revision of the last change to a watched table or record. Tokens and agents store their revision in
    /// their own record. Destinations without intentions share one revision, and so do services without instances.
    // Recursive inlining and loop unrolling grew this function to 155 KB of machine code.
    #[inline(never)]
    pub fn modified(&self, key: &WatchKey) -> Revision {
        match key {
            WatchKey::Token(accessor) => {
                let token = self.access.acl().token(*accessor, Timestamp::EPOCH);
                token.map_or_else(|| self.modified(&WatchKey::Tokens), |token| token.modified)
            }
            WatchKey::Agent(public_key) => {
                let agent = self.cluster.agent_by_key(public_key);
                agent.map_or_else(|| self.modified(&WatchKey::Agents), |agent| agent.modified)
            }
            WatchKey::IntentionsOf(_) => self.revisions.modified_in_any_case(key),
            WatchKey::Service(_) => {
                self.revisions.last_change(key).unwrap_or_else(|| self.modified(&WatchKey::ServicesGone))
            }
            key => self.revisions.last_change(key).unwrap_or_default(),
        }
    }
}
