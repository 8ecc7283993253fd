//! Computes the next replication update for a table from a secondary's cursor. The computation is pure: the same state
//! and cursor always give the same update.

use std::{iter::Peekable, ops::Bound};

use uuid::Uuid;

use super::{CaTable, Change, ChangeHistory, Cursor, Datacenter, EmergencyControls, KnownDatacenter, Page, Table};
use crate::{
    State,
    access::{
        acl::{AccessorId, Policy, PolicyId, Role, RoleId, ServiceIdentity, Token, token::NodeIdentity},
        intention::{Intention, IntentionKey},
        people::ReplicatedCreator,
    },
    id::Revision,
    issuance::{
        service_names::{AssignedNames, ServiceNamesKey},
        trust::{FederatedBundle, JwtKey},
    },
    outcome::WatchKey,
    parameters::Parameters,
    revocation::{
        Revocation, RevocationKey,
        tombstone::{Tombstone, Withdrawn},
    },
    roots::root::{Ca, Root},
    spiffe::Name,
    time::Timestamp,
};

/// Soft size limit of an update, which may be exceeded by one record. Each update is stored as one value in the
/// secondary's Raft log.
const BYTES_MAX: usize = 128 * 1024;
/// Size limit for the changes of one log entry, which are never split during a full sync. These changes, plus up to
/// [`BYTES_MAX`] before them, must fit in one value in the secondary's Raft log. A larger entry restarts the full sync.
const ENTRY_BYTES_MAX: usize = 256 * 1024;
/// With more secondaries than this, the largest list that they can report leaves too little room for a whole history in
/// one value of a secondary's Raft log.
const LARGE_FEDERATION: usize = 48;
const LARGE_FEDERATION_EPOCHS_MAX: usize = 64;

fn records_max() -> usize {
    Parameters::current().records_per_change
}

/// The next replication update after a cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableUpdate {
    pub change: Change,
    /// The secondary's cursor after the update.
    pub to: Cursor,
    /// Whether this update brings the secondary up to date with the current state.
    pub is_all: bool,
}

/// Returns the watch keys whose changes can affect a replicated table.
pub const fn table_keys(table: Table) -> &'static [WatchKey] {
    match table {
        Table::Ca => &[WatchKey::Roots(Ca::Mesh), WatchKey::CaConfig, WatchKey::Cluster],
        Table::Datacenters => &[WatchKey::Datacenters, WatchKey::Members, WatchKey::Roots(Ca::Server)],
        Table::Policies => &[WatchKey::Policies, WatchKey::ServiceNames, WatchKey::JwtKeys, WatchKey::FederatedBundles],
        Table::Tokens => &[WatchKey::Tokens],
        Table::Intentions => &[WatchKey::Intentions],
        Table::Revocations => &[WatchKey::Revocations, WatchKey::Tombstones],
        Table::RevokedIssuers => &[WatchKey::RevokedIssuers],
    }
}

/// Returns the update that follows the cursor `from` in `table`, or `None` if the cursor is up to date.
pub fn next_update(state: &State, table: Table, from: &Cursor) -> Option<TableUpdate> {
    let cluster = state.cluster().identity()?;
    match table {
        Table::Ca => whole_table_update(state, table, from, || {
            let roots = state.roots().mesh().bundle().iter().map(|root| without_key(root)).collect();
            let activation = state.roots().mesh().activation();
            let trust_domain = cluster.trust_domain.clone();
            let config = state.roots().ca_config().config;
            let tainted = state.roots().tainted_roots().cloned().collect();
            let controls = EmergencyControls { is_halted: cluster.is_halted, tainted };
            let settings = state.roots().rotation_settings(state.cluster());

            Change::ca(CaTable { trust_domain, config, roots, activation }, controls, settings)
        }),
        Table::Datacenters => whole_table_update(state, table, from, || {
            let own = state.own_datacenter().map(|datacenter| (datacenter, Some(state.cluster().own_servers())));
            let others = state
                .federation()
                .datacenters()
                .map(|other| (Datacenter::clone(other), state.federation().servers_of(&other.name).cloned()));

            let all = own.into_iter().chain(others);
            let known = all.map(|(datacenter, servers)| KnownDatacenter { datacenter, servers }).collect();
            let forbidden = state.federation().forbidden_promotions().clone();

            let Some(mut succession) = state.succession() else { return Change::datacenters(known, forbidden) };
            if state.federation().datacenters().count() > LARGE_FEDERATION {
                succession.history.keep_latest(LARGE_FEDERATION_EPOCHS_MAX);
            }
            Change::DatacentersAndSuccession(known, forbidden, Box::new(succession))
        }),
        Table::Policies => record_table_update::<PolicyRecord>(state, from),
        Table::Tokens => record_table_update::<TokenRecord>(state, from),
        Table::Intentions => record_table_update::<Intention>(state, from),
        Table::Revocations => record_table_update::<RevocationRecord>(state, from),
        Table::RevokedIssuers => {
            whole_table_update(state, table, from, || Change::Withdrawals(Box::new(state.withdrawals())))
        }
    }
}

/// Builds the update for a table that is sent whole after every change.
fn whole_table_update(
    state: &State,
    table: Table,
    from: &Cursor,
    change: impl FnOnce() -> Change,
) -> Option<TableUpdate> {
    let revision = table_keys(table).iter().map(|key| state.modified(key)).max()?;
    let to = Cursor { revision, reading: None, after: None };
    (revision > from.revision).then(|| TableUpdate { change: change(), to, is_all: true })
}

fn without_key(root: &Root) -> Root {
    let mut root = root.clone();
    root.material.sealed_key = None;
    root
}

/// A record of a table that is replicated incrementally.
trait Record: Clone {
    fn history(state: &State) -> &ChangeHistory;
    fn find(state: &State, key: Uuid) -> Option<Self>;
    fn after(state: &State, key: Option<Uuid>) -> impl Iterator<Item = (Uuid, Self)>;
    fn bytes(&self) -> usize;
    fn change(page: Option<Page>, put: Vec<Self>, deleted: Vec<Uuid>) -> Change;
}

fn record_table_update<R: Record>(state: &State, from: &Cursor) -> Option<TableUpdate> {
    let history = R::history(state);
    let now = Revision(state.index());

    let Some(sync_revision) = from.reading else {
        // A new secondary needs a full sync, because the history may not reach back to the first change.
        let is_new = from.revision.0 == 0;
        return match history.since(from.revision, from.after).filter(|_| !is_new) {
            None => Some(full_sync_page::<R>(state, Cursor { reading: Some(now), after: None, ..*from })),
            Some(changes) => incremental_update::<R>(state, from, changes),
        };
    };

    // Restart the full sync if the history overflowed during it, or if one entry changed too much to send at once.
    let restart = || Some(full_sync_page::<R>(state, Cursor { reading: Some(now), after: None, ..*from }));
    let Some(changes) = history.since(sync_revision, None) else { return restart() };

    // Send changes to already synced records right away instead of waiting for the full sync to finish.
    let mut missed = changes.filter(|(_, key)| from.after.is_some_and(|after| *key <= after)).peekable();
    if missed.peek().is_some() {
        return changes_during_full_sync::<R>(state, from, missed).or_else(restart);
    }

    Some(full_sync_page::<R>(state, Cursor { reading: Some(now), ..*from }))
}

/// Builds the next page of a full sync. Every change up to the revision at which the sync started (`from.reading`) is
/// either in the earlier pages or will be in the remaining ones.
fn full_sync_page<R: Record>(state: &State, from: Cursor) -> TableUpdate {
    let mut put = Vec::new();
    let mut bytes = 0;
    let mut upto = None;
    for (key, record) in R::after(state, from.after) {
        if put.len() >= records_max() || bytes >= BYTES_MAX {
            // More records remain, so this page's range ends at its last record.
            let page = Page { after: from.after, upto };
            let to = Cursor { after: upto, ..from };
            return TableUpdate { change: R::change(Some(page), put, Vec::new()), to, is_all: false };
        }

        bytes += record.bytes();
        upto = Some(key);
        put.push(record);
    }

    // Equal copies must have equal cursors, or one would seem to have changes that the other lacks. Revision zero would
    // start another full sync.
    let revision = R::history(state).last().max(Revision(1));

    let page = Page { after: from.after, upto: None };
    let to = Cursor { revision, reading: None, after: None };
    TableUpdate { change: R::change(Some(page), put, Vec::new()), to, is_all: true }
}

/// A batch of incremental changes that is being assembled.
struct ChangeBatch<R> {
    put: Vec<R>,
    deleted: Vec<Uuid>,
    bytes: usize,
}

impl<R: Record> ChangeBatch<R> {
    const fn new() -> Self {
        Self { put: Vec::new(), deleted: Vec::new(), bytes: 0 }
    }

    fn is_full(&self) -> bool {
        self.put.len() + self.deleted.len() >= records_max() || self.bytes >= BYTES_MAX
    }

    fn add_record(&mut self, state: &State, key: Uuid) {
        match R::find(state, key) {
            Some(record) => {
                self.bytes += record.bytes();
                self.put.push(record);
            }
            None => {
                self.bytes += UUID_BYTES;
                self.deleted.push(key);
            }
        }
    }

    fn append(&mut self, mut other: Self) {
        self.put.append(&mut other.put);
        self.deleted.append(&mut other.deleted);
        self.bytes += other.bytes;
    }

    fn into_change(self) -> Change {
        R::change(None, self.put, self.deleted)
    }
}

/// Builds the next batch of incremental changes.
fn incremental_update<R: Record>(
    state: &State,
    from: &Cursor,
    changes: impl Iterator<Item = (Revision, Uuid)>,
) -> Option<TableUpdate> {
    let mut batch = ChangeBatch::<R>::new();
    let mut to = *from;
    for (revision, key) in changes {
        if batch.is_full() {
            return Some(TableUpdate { change: batch.into_change(), to, is_all: false });
        }

        to = Cursor { revision, reading: None, after: Some(key) };
        batch.add_record(state, key);
    }

    // All changes of the last revision are included.
    to.after = None;
    let has_changes = !batch.put.is_empty() || !batch.deleted.is_empty();
    has_changes.then(|| TableUpdate { change: batch.into_change(), to, is_all: true })
}

/// Builds a batch of changes to records that a running full sync has already sent. The batch contains only whole
/// revisions, each from one log entry. Returns `None` if the first revision is too large.
fn changes_during_full_sync<R: Record>(
    state: &State,
    from: &Cursor,
    changes: impl Iterator<Item = (Revision, Uuid)>,
) -> Option<TableUpdate> {
    let mut batch = ChangeBatch::<R>::new();
    let mut last_revision = None;
    let mut changes = changes.peekable();

    let to_update = |batch: ChangeBatch<R>, reading: Revision| {
        let to = Cursor { reading: Some(reading), ..*from };
        TableUpdate { change: batch.into_change(), to, is_all: false }
    };

    while let Some((revision, _)) = changes.peek().copied() {
        let entry = if batch.is_full() { None } else { collect_revision(state, revision, &mut changes) };
        // Changes that do not fit go in the next batch. A revision that can never fit restarts the full sync.
        let Some(entry) = entry else { return last_revision.map(|last_revision| to_update(batch, last_revision)) };
        batch.append(entry);
        last_revision = Some(revision);
    }

    Some(to_update(batch, Revision(state.index())))
}

/// Collects the changes of one revision. Returns `None` if they are too large for one update.
fn collect_revision<R: Record>(
    state: &State,
    revision: Revision,
    changes: &mut Peekable<impl Iterator<Item = (Revision, Uuid)>>,
) -> Option<ChangeBatch<R>> {
    let mut batch = ChangeBatch::new();
    while let Some((_, key)) = changes.next_if(|(other, _)| *other == revision) {
        batch.add_record(state, key);
        if batch.bytes > ENTRY_BYTES_MAX {
            return None;
        }
    }
    Some(batch)
}

/// Estimated size of a record's fixed fields: IDs, timestamps and lengths.
const FIXED_BYTES: usize = 128;
/// Size of the length prefix of each string and ID.
const LENGTH_BYTES: usize = 8;
const UUID_BYTES: usize = 16 + LENGTH_BYTES;

fn names_bytes(names: &[Name]) -> usize {
    names.iter().map(|name| LENGTH_BYTES + name.as_str().len()).sum()
}

/// A record of the policies table. All variants share one key space, ordered by ID. They are replicated together
/// because roles link to policies.
#[derive(Clone)]
enum PolicyRecord {
    Policy(Policy),
    Role(Role),
    Names(AssignedNames),
    Key(JwtKey),
    Bundle(FederatedBundle),
}

impl Record for PolicyRecord {
    fn history(state: &State) -> &ChangeHistory {
        &state.revisions().histories().policies
    }

    fn find(state: &State, key: Uuid) -> Option<Self> {
        let policy = state.access().acl().policy(PolicyId(key)).map(|policy| Self::Policy(Policy::clone(policy)));
        let role = || state.access().acl().role(RoleId(key)).map(|role| Self::Role(Role::clone(role)));
        let names = || {
            state
                .issuance()
                .named_services()
                .find_by_key(ServiceNamesKey(key))
                .map(|names| Self::Names(AssignedNames::clone(names)))
        };
        let jwt_key = || state.issuance().jwt_keys_by_key().get(&key).map(|record| Self::Key(JwtKey::clone(record)));
        let bundle = || {
            state
                .federation()
                .federated_bundles_by_key()
                .get(&key)
                .map(|record| Self::Bundle(FederatedBundle::clone(record)))
        };

        policy.or_else(role).or_else(names).or_else(jwt_key).or_else(bundle)
    }

    fn after(state: &State, key: Option<Uuid>) -> impl Iterator<Item = (Uuid, Self)> {
        let policies = state.access().acl().policies_after(key.map(PolicyId));
        let policies = policies.map(|policy| (policy.id.0, Self::Policy(Policy::clone(policy))));
        let roles =
            state.access().acl().roles_after(key.map(RoleId)).map(|role| (role.id.0, Self::Role(Role::clone(role))));
        let names = state.issuance().named_services().after(key.map(ServiceNamesKey));
        let names = names.map(|record| (record.key().0, Self::Names(AssignedNames::clone(record))));

        let start = key.map_or(Bound::Unbounded, Bound::Excluded);
        let keys = state.issuance().jwt_keys_by_key().range((start, Bound::Unbounded));
        let keys = keys.map(|(key, record)| (*key, Self::Key(JwtKey::clone(record))));
        let bundles = state.federation().federated_bundles_by_key().range((start, Bound::Unbounded));
        let bundles = bundles.map(|(key, record)| (*key, Self::Bundle(FederatedBundle::clone(record))));

        merge_sorted(merge_sorted(merge_sorted(policies, roles), names), merge_sorted(keys, bundles))
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Policy(policy) => {
                // The policy's HCL text counts twice, because the parsed rules repeat the names in it.
                let texts = 2 * policy.source.len() + policy.name.len() + policy.description.len();
                FIXED_BYTES + texts + 16 * policy.rules.len() + names_bytes(&policy.datacenters)
            }
            Self::Role(role) => {
                let texts = role.name.len() + role.description.len() + UUID_BYTES * role.policies.len();
                FIXED_BYTES + texts + identities_bytes(&role.service_identities, &role.node_identities)
            }
            Self::Names(record) => {
                let all = record.names.iter().chain(record.released.keys());
                FIXED_BYTES + all.map(|name| 2 * LENGTH_BYTES + name.as_str().len()).sum::<usize>()
            }
            Self::Key(key) => {
                let unconfirmed = key.unconfirmed.iter().map(|name| LENGTH_BYTES + name.as_str().len());
                FIXED_BYTES + key.public_key.spki.as_bytes().len() + unconfirmed.sum::<usize>()
            }
            Self::Bundle(bundle) => {
                let url = bundle.endpoint.as_ref().map_or(0, |endpoint| endpoint.url.len());
                FIXED_BYTES + 2 * bundle.trust_domain.as_str().len() + bundle.document.len() + url
            }
        }
    }

    fn change(page: Option<Page>, put: Vec<Self>, deleted: Vec<Uuid>) -> Change {
        let mut policies = Vec::new();
        let mut roles = Vec::new();
        let mut names = Vec::new();
        let mut keys = Vec::new();
        let mut bundles = Vec::new();
        for record in put {
            match record {
                Self::Policy(policy) => policies.push(policy),
                Self::Role(role) => roles.push(role),
                Self::Names(record) => names.push(record),
                Self::Key(key) => keys.push(key),
                Self::Bundle(bundle) => bundles.push(bundle),
            }
        }

        let put = policies;
        let deleted = deleted.into_iter().map(PolicyId).collect();
        Change::PoliciesAndNames { page, put, roles, names, keys, bundles, deleted }.into_oldest_form()
    }
}

/// Merges two iterators that are each sorted by key.
fn merge_sorted<T>(
    left: impl Iterator<Item = (Uuid, T)>,
    right: impl Iterator<Item = (Uuid, T)>,
) -> impl Iterator<Item = (Uuid, T)> {
    let mut left = left.peekable();
    let mut right = right.peekable();

    std::iter::from_fn(move || match (left.peek(), right.peek()) {
        (Some((first, _)), Some((second, _))) if second < first => right.next(),
        (None, _) => right.next(),
        _ => left.next(),
    })
}

fn identities_bytes(services: &[ServiceIdentity], nodes: &[NodeIdentity]) -> usize {
    let services = services
        .iter()
        .map(|identity| 2 * LENGTH_BYTES + identity.service.as_str().len() + names_bytes(&identity.datacenters));
    let nodes = nodes
        .iter()
        .map(|identity| 2 * LENGTH_BYTES + identity.node.as_str().len() + identity.datacenter.as_str().len());
    services.sum::<usize>() + nodes.sum::<usize>()
}

/// Returns whether a token is replicated to other datacenters.
fn is_replicated(token: &Token) -> bool {
    !token.is_local
}

/// A global token, with the person from whom it descends.
#[derive(Clone)]
struct TokenRecord {
    token: Token,
    creator: Option<ReplicatedCreator>,
}

impl TokenRecord {
    fn new(state: &State, token: &Token) -> Self {
        Self { token: token.clone(), creator: state.access().replicated_creator(token.accessor) }
    }
}

impl Record for TokenRecord {
    fn history(state: &State) -> &ChangeHistory {
        &state.revisions().histories().tokens
    }

    fn find(state: &State, key: Uuid) -> Option<Self> {
        let token = state.access().acl().token(AccessorId(key), Timestamp::EPOCH)?;
        is_replicated(token).then(|| Self::new(state, token))
    }

    fn after(state: &State, key: Option<Uuid>) -> impl Iterator<Item = (Uuid, Self)> {
        let tokens = state.access().acl().tokens_after(key.map(AccessorId)).filter(|token| is_replicated(token));
        tokens.map(|token| (token.accessor.0, Self::new(state, token)))
    }

    fn bytes(&self) -> usize {
        let Self { token, creator } = self;
        let links = UUID_BYTES * (token.policies.len() + token.roles.len());
        let identities = identities_bytes(&token.service_identities, &token.node_identities);

        let creator_bytes = creator.as_ref().map_or(0, |ReplicatedCreator { person, .. }| {
            let texts = person.names().chain([&person.account.issuer, &person.account.subject]);
            FIXED_BYTES + texts.map(|text| LENGTH_BYTES + text.len()).sum::<usize>()
        });
        FIXED_BYTES + token.description.len() + links + identities + creator_bytes
    }

    fn change(page: Option<Page>, records: Vec<Self>, deleted: Vec<Uuid>) -> Change {
        let creators = records.iter().filter_map(|record| record.creator.clone()).collect();
        let put = records.into_iter().map(|record| record.token).collect();
        Change::tokens(page, put, deleted.into_iter().map(AccessorId).collect(), creators)
    }
}

impl Record for Intention {
    fn history(state: &State) -> &ChangeHistory {
        &state.revisions().histories().intentions
    }

    fn find(state: &State, key: Uuid) -> Option<Self> {
        state.access().intentions().find_by_key(IntentionKey(key)).map(|intention| Self::clone(intention))
    }

    fn after(state: &State, key: Option<Uuid>) -> impl Iterator<Item = (Uuid, Self)> {
        let intentions = state.access().intentions().after(key.map(IntentionKey));
        intentions.map(|intention| (intention.key().0, Self::clone(intention)))
    }

    fn bytes(&self) -> usize {
        Self::bytes(self)
    }

    fn change(page: Option<Page>, put: Vec<Self>, deleted: Vec<Uuid>) -> Change {
        Change::Intentions { page, put, deleted: deleted.into_iter().map(IntentionKey).collect() }
    }
}

/// A record of the revocations table. Both variants share one key space.
#[derive(Clone)]
enum RevocationRecord {
    Leaf(Revocation),
    Tombstone(Tombstone),
}

impl Record for RevocationRecord {
    fn history(state: &State) -> &ChangeHistory {
        &state.revisions().histories().revocations
    }

    fn find(state: &State, key: Uuid) -> Option<Self> {
        let leaf = state
            .revocation()
            .revoked_leaves()
            .find_by_key(RevocationKey(key))
            .map(|revocation| Self::Leaf(Revocation::clone(revocation)));
        leaf.or_else(|| {
            state
                .revocation()
                .tombstones()
                .by_key
                .get(&key)
                .map(|tombstone| Self::Tombstone(Tombstone::clone(tombstone)))
        })
    }

    fn after(state: &State, key: Option<Uuid>) -> impl Iterator<Item = (Uuid, Self)> {
        let leaves = state.revocation().revoked_leaves().after(key.map(RevocationKey));
        let tombstones = state
            .revocation()
            .tombstones()
            .after(key)
            .map(|(key, tombstone)| (*key, Self::Tombstone(Tombstone::clone(tombstone))));
        merge_sorted(
            leaves.map(|revocation| (revocation.key().0, Self::Leaf(Revocation::clone(revocation)))),
            tombstones,
        )
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Leaf(revocation) => FIXED_BYTES + revocation.reason.len(),
            Self::Tombstone(tombstone) => match &tombstone.subject {
                Withdrawn::Partner { trust_domain, .. } => FIXED_BYTES + trust_domain.as_str().len(),
                _ => FIXED_BYTES,
            },
        }
    }

    /// Ignores deletions. These records disappear only when they expire, and secondaries do not need to be notified of
    /// that.
    fn change(page: Option<Page>, records: Vec<Self>, _deleted: Vec<Uuid>) -> Change {
        let mut put = Vec::new();
        let mut tombstones = Vec::new();
        for record in records {
            match record {
                Self::Leaf(revocation) => put.push(revocation),
                Self::Tombstone(tombstone) => tombstones.push(tombstone),
            }
        }

        Change::revocations(page, put, tombstones)
    }
}
