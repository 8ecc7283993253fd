//! Initializes the mesh CA by publishing and activating the first root. No verifiers exist yet, so activation does not
//! wait for the root to be distributed.

use crate::{
    State,
    id::{KeyId, Revision},
    roots::root::RootPhase,
};

/// The leader's next step in initializing the mesh CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitializeStep {
    /// Generate a root, seal its key, and publish it.
    GenerateRoot,
    /// Activate the first root.
    Activate {
        root: KeyId,
        /// The revision of the root's record, for compare-and-set.
        expected: Revision,
    },
}

/// Returns the next step, or `None` if a root is already active.
pub fn plan(state: &State) -> Option<InitializeStep> {
    // A secondary replicates its roots from the primary.
    if state.cluster().identity().is_none() || state.cluster().primary().is_some() {
        return None;
    }

    let roots = state.roots().mesh().bundle();
    if roots.is_empty() {
        return Some(InitializeStep::GenerateRoot);
    }

    let is_first = roots.iter().all(|root| root.phase == RootPhase::Prepared);
    let first = roots.first().filter(|_| is_first)?;
    Some(InitializeStep::Activate { root: first.material.id, expected: first.modified })
}
