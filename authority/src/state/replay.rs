//! The released feature levels, which only the state machine can name.

use super::State;
use crate::{
    WatchKey,
    id::Revision,
    levels::{AUDIT, AUDIT_ACTORS, AUDITED_FORCE, CATALOG, SELECTOR_ESCAPES},
};

/// Queries for the readers of old data: the audit log sees replayed entries, and a backup can have any level.
impl State {
    /// Returns whether the next entry names the request that caused each command. If not, a command from a request
    /// looks like one from a background task.
    pub fn entries_have_origins(&self) -> bool {
        self.cluster.supports(AUDIT)
    }

    /// Returns whether the next entry shows which revocations and withdrawals were forced.
    pub fn entries_show_force(&self) -> bool {
        self.cluster.supports(AUDITED_FORCE)
    }

    /// Returns whether the audit records of operators are archived.
    pub fn has_audit_archive(&self) -> bool {
        self.cluster.supports(AUDIT_ACTORS)
    }

    /// Returns whether this state could contain prepared queries.
    pub fn can_store_queries(&self) -> bool {
        self.cluster.supports(CATALOG)
    }

    /// Returns whether a login selector that was written at `written_at` may predate escapes. Its author then expected
    /// a backslash in double quotes to be dropped.
    pub fn selector_predates_escapes(&self, written_at: Revision) -> bool {
        !self.cluster.supports(SELECTOR_ESCAPES)
            || written_at < self.modified(&WatchKey::FeatureLevel(SELECTOR_ESCAPES))
    }
}
