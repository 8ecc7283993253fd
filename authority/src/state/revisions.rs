//! Records when each table and each replicated record last changed. Blocking queries and secondaries read these
//! revisions. Rules never write them directly: they report their changes to the `ApplyContext`.

mod records;

use imbl::OrdMap;

use super::{AccessState, ApplyContext, CatalogState, ClusterState, apply_context::ChangedDestination};
use crate::{
    federation::{ChangeHistory, Table, table_keys},
    id::Revision,
    outcome::WatchKey,
    roots::root::Ca,
};

/// The revisions at which tables and replicated records last changed.
#[derive(Clone, Debug, Default)]
pub struct Revisions {
    histories: Histories,
    modified: OrdMap<WatchKey, Revision>,
    /// The last revision of each destination whose name contains uppercase letters, indexed by its case-insensitive
    /// watch key. It never affects how an entry is applied, and it is not included in snapshots.
    modified_in_capitals: OrdMap<WatchKey, Revision>,
}

/// The change histories of the tables that other datacenters replicate incrementally.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histories {
    pub(crate) policies: ChangeHistory,
    pub(crate) tokens: ChangeHistory,
    pub(crate) intentions: ChangeHistory,
    pub(crate) revocations: ChangeHistory,
}

impl Histories {
    fn for_table_mut(&mut self, table: Table) -> Option<&mut ChangeHistory> {
        match table {
            Table::Policies => Some(&mut self.policies),
            Table::Tokens => Some(&mut self.tokens),
            Table::Intentions => Some(&mut self.intentions),
            Table::Revocations => Some(&mut self.revocations),
            Table::Ca | Table::Datacenters | Table::RevokedIssuers => None,
        }
    }

    fn all(&self) -> [(Table, &ChangeHistory); 4] {
        [
            (Table::Policies, &self.policies),
            (Table::Tokens, &self.tokens),
            (Table::Intentions, &self.intentions),
            (Table::Revocations, &self.revocations),
        ]
    }
}

/// The tables that make up the trust bundle.
pub(super) const BUNDLE: [WatchKey; 3] =
    [WatchKey::Roots(Ca::Mesh), WatchKey::Roots(Ca::Server), WatchKey::RevokedIssuers];

impl Revisions {
    /// Returns the revision of the trust bundle: the last change to a mesh CA root, a server CA root or a revoked
    /// issuer.
    pub fn bundle_revision(&self) -> Revision {
        self.last_change_of_any(&BUNDLE)
    }

    /// Returns the revision of the last change to the set of CRLs.
    pub fn crl_revision(&self) -> Revision {
        self.last_change(&WatchKey::Crls).unwrap_or_default()
    }

    pub(crate) const fn histories(&self) -> &Histories {
        &self.histories
    }

    /// Returns the revision of the last change to a table that is replicated to other datacenters.
    pub fn table_revision(&self, table: Table) -> Revision {
        match table {
            Table::Policies => self.histories.policies.last(),
            Table::Tokens => self.histories.tokens.last(),
            Table::Intentions => self.histories.intentions.last(),
            Table::Revocations => self.histories.revocations.last(),
            Table::Ca | Table::Datacenters | Table::RevokedIssuers => self.last_change_of_any(table_keys(table)),
        }
    }

    /// Returns the revision of the last change to the intentions of the one destination that the watch key names. If it
    /// has none, returns the revision at which any destination last lost all of its intentions.
    pub(super) fn modified_under_name(&self, key: &WatchKey) -> Revision {
        let own = self.modified.get(key).copied();
        own.unwrap_or_else(|| self.modified.get(&WatchKey::IntentionsGone).copied().unwrap_or_default())
    }

    /// Rebuilds the revisions of destinations whose names contain uppercase letters. Snapshots do not store them.
    pub(super) fn rebuild_uppercase_revisions(&mut self, access: &AccessState) {
        for destination in access.intentions().with_capitals() {
            let modified = self.modified_under_name(&WatchKey::for_exact_destination(destination));
            let noted = self.modified_in_capitals.entry(WatchKey::for_destination(destination)).or_default();
            *noted = modified.max(*noted);
        }
    }

    /// Returns the revision of the last log entry that changed a table, or `None` if no entry has changed it.
    pub(super) fn last_change(&self, key: &WatchKey) -> Option<Revision> {
        self.modified.get(key).copied()
    }

    /// Returns the revision of the last log entry that changed any of these tables.
    fn last_change_of_any(&self, keys: &[WatchKey]) -> Revision {
        keys.iter().filter_map(|key| self.last_change(key)).max().unwrap_or_default()
    }

    /// Returns the revision of a destination's intentions, including those of names that differ from it only in case.
    pub(super) fn modified_in_any_case(&self, key: &WatchKey) -> Revision {
        let in_capitals = self.modified_in_capitals.get(key).copied().unwrap_or_default();
        self.modified_under_name(key).max(in_capitals)
    }

    /// Records the revision of each table that a log entry has changed.
    pub(super) fn record_touched(&mut self, change: &ApplyContext, cluster: &ClusterState) {
        for key in &change.touched {
            // The revision of a destination was already set or removed when its intentions changed.
            let has_own = matches!(key, WatchKey::Token(_) | WatchKey::Agent(_) | WatchKey::IntentionsOf(_));
            if !has_own && cluster.supports(key.level()) {
                self.modified.insert(*key, change.revision());
            }
        }
    }

    /// Drops the revision of each service that has lost its last instance, so short-lived names do not leak memory.
    pub(super) fn forget_deleted_services(&mut self, change: &ApplyContext, catalog: &CatalogState) {
        for key in &change.touched {
            if matches!(key, WatchKey::Service(service) if !catalog.has_service(service)) {
                self.modified.remove(key);
            }
        }
    }

    /// Stores the revisions of the replicated records and the destinations that a command has changed.
    pub(super) fn store_changed_records(&mut self, change: &mut ApplyContext) {
        for (table, key) in change.take_replicated_records() {
            if let Some(history) = self.histories.for_table_mut(table) {
                history.record(change.revision(), key);
            }
        }

        for destination in change.take_destinations() {
            self.record_destination(change.revision(), &destination);
        }
    }

    /// A revision is kept only while the destination has intentions, so short-lived names do not leak memory.
    fn record_destination(&mut self, revision: Revision, destination: &ChangedDestination) {
        if destination.has_intentions {
            self.modified.insert(destination.exact_key, revision);
        } else if destination.exact_key != WatchKey::IntentionsOfAny {
            self.modified.remove(&destination.exact_key);
        }

        if !destination.has_intentions_in_any_case {
            self.modified_in_capitals.remove(&destination.any_case_key);
        } else if destination.any_case_key != destination.exact_key {
            self.modified_in_capitals.insert(destination.any_case_key, revision);
        }
    }

    /// Discards the change histories, which makes every secondary resynchronize its tables.
    pub(super) fn reset_histories(&mut self, change: &ApplyContext) {
        self.histories = Histories::default();

        for table in Table::ALL {
            if let Some(history) = self.histories.for_table_mut(table) {
                history.set_forgotten(change.revision());
            }
        }
    }

    /// Marks every table as changed after a recovery, because clients may have seen later revisions than the backup
    /// has.
    pub(super) fn advance_all(&mut self, change: &mut ApplyContext) {
        let tables = self.modified.keys().filter(|key| !matches!(key, WatchKey::FeatureLevel(_)));
        change.touched.extend(tables);

        self.modified.extend(change.touched.iter().map(|key| (*key, change.revision())));
    }
}
