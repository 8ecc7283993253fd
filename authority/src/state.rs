//! The replicated state of a datacenter, and [`State::apply`], the only function that changes it. Every replica applies
//! the same log entries and reaches the same state.
//!
//! Each table belongs to one of eight parts, whose module comment states its invariants. A part's fields are private.
//! Its rules write only its own tables, and borrow the other parts that they read. `commands` and `queries` combine the
//! parts.

mod access;
mod apply_context;
mod catalog;
mod check;
mod cluster;
mod commands;
mod differences;
mod federation;
mod issuance;
mod one_time_tokens;
mod queries;
mod records;
mod recovery;
pub(crate) mod replay;
mod replicated_records;
mod revisions;
mod revocation;
mod roots;

use self::apply_context::ApplyContext;
pub use self::{
    access::AccessState,
    catalog::CatalogState,
    cluster::{ClusterState, identity::Cluster},
    differences::RecordChange,
    federation::FederationState,
    issuance::IssuanceState,
    one_time_tokens::{JoinerKind, UnusedToken},
    queries::draining::RootDependency,
    records::{InvalidSnapshot, StateHead, StateRecord, builder::StateBuilder, survival},
    recovery::RecoveryState,
    revisions::Revisions,
    revocation::RevocationState,
    roots::{RootsState, refusal::RefusedRoots},
};
use crate::{
    audit::Transition,
    command::Entry,
    outcome::{Applied, Outcome},
    time::Timestamp,
};

/// The replicated state. Cloning is cheap, and a clone is a consistent view that later entries do not change.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// The index of the last applied entry.
    index: u64,
    cluster: ClusterState,
    federation: FederationState,
    roots: RootsState,
    issuance: IssuanceState,
    access: AccessState,
    revocation: RevocationState,
    recovery: RecoveryState,
    catalog: CatalogState,
    revisions: Revisions,
}

impl State {
    /// Applies one log entry: advances cluster time, removes expired records, and applies each proposal.
    ///
    /// Servers on different releases apply the same entries, so any change in behavior must be gated on a new feature
    /// level (see [`crate::levels`]).
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Applied {
        self.apply_audited(index, entry, None)
    }

    /// Like [`Self::apply`], and adds each audited command that is accepted to `transitions`.
    pub fn apply_audited(
        &mut self,
        index: u64,
        entry: &Entry,
        mut transitions: Option<&mut Vec<Transition>>,
    ) -> Applied {
        self.index = index;
        let mut change = self.cluster.advance_time(index, entry.stamp);

        self.expire(&mut change);
        self.store_pending(&mut change);

        let mut outcomes = Vec::with_capacity(entry.proposals.len());
        for (position, proposal) in entry.proposals.iter().enumerate() {
            let before = (transitions.is_some() && proposal.command.audit_action().is_some()).then(|| self.clone());

            let decided = self.decide_unless_frozen(&mut change, proposal.proposer, &proposal.command);
            self.store_pending(&mut change);

            if let (Some(transitions), Some(before), Ok(_)) = (&mut transitions, before, &decided) {
                transitions.push(Transition { position, before, after: self.clone() });
            }
            outcomes.push(decided.unwrap_or_else(Outcome::Rejected));
        }

        self.finish_entry(&mut change);
        Applied { outcomes, touched: change.touched }
    }

    /// Returns the index of the last applied entry.
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Updates the tables that are derived from the changes of a whole log entry.
    fn finish_entry(&mut self, change: &mut ApplyContext) {
        self.access.restore_shadowed_tokens(change, &self.cluster, self.revocation.tombstones());
        self.revocation.publish_issuer_changes(change, &self.cluster, &self.roots, &self.issuance);
        self.maintain_crls(change);
        self.access.mark_exposed_acme_credentials(&self.cluster, &self.revocation);
        self.recovery.release_hold_if_synced(change, &self.cluster, &self.federation);
        self.recovery.start_history(change, &self.cluster, &self.federation);
        self.roots.update_bundle_sequence(change, &self.cluster, &self.issuance);

        self.store_pending(change);
        self.revisions.record_touched(change, &self.cluster);
        self.revisions.forget_deleted_services(change, &self.catalog);
    }

    /// Stores the tombstones and revisions that the rules have added to `change`. This runs after every command. A
    /// command calls it earlier only if it reads or resets those tables afterwards.
    fn store_pending(&mut self, change: &mut ApplyContext) {
        for tombstone in change.take_tombstones() {
            self.put_tombstone(change, tombstone);
        }

        self.revisions.store_changed_records(change);
    }

    /// Returns the cluster time of the last applied entry.
    pub const fn now(&self) -> Timestamp {
        self.cluster.now()
    }

    pub const fn cluster(&self) -> &ClusterState {
        &self.cluster
    }

    pub const fn federation(&self) -> &FederationState {
        &self.federation
    }

    pub const fn roots(&self) -> &RootsState {
        &self.roots
    }

    pub const fn issuance(&self) -> &IssuanceState {
        &self.issuance
    }

    pub const fn access(&self) -> &AccessState {
        &self.access
    }

    pub const fn revocation(&self) -> &RevocationState {
        &self.revocation
    }

    pub const fn recovery(&self) -> &RecoveryState {
        &self.recovery
    }

    pub const fn catalog(&self) -> &CatalogState {
        &self.catalog
    }

    pub const fn revisions(&self) -> &Revisions {
        &self.revisions
    }
}
