//! Applies commands for JWT-SVID signing keys and the bundles of federated trust domains. Both are written in the
//! primary, and secondaries replicate them as part of the policies table.

use std::sync::Arc;

use imbl::OrdMap;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::{ApplyContext, State, check};
use crate::{
    acl::PolicyId,
    command::Command,
    federation::{Page, Table},
    id::{Digest, KeyId, NodeId, Revision},
    levels::{COMPROMISED_JWT_KEYS, POST_QUANTUM, TRUST},
    outcome::{Outcome, Rejection, WatchKey},
    root::Ca,
    spiffe::{Name, SPIFFE_ID_BYTES_MAX, TrustDomain},
    tombstone::{Tombstone, Withdrawn},
    trust::{
        ALL_BUNDLES_BYTES_MAX, BUNDLE_BYTES_MAX, BUNDLES_MAX, BundleProfile, BundleVersion, FederatedBundle,
        JWT_KEY_GRACE_PERIOD, JWT_KEY_SIGNING_PERIOD, JWT_SVID_TTL_MAX, JwtKey, KEYS_PER_SERVER_MAX,
        LEVEL_2_ALL_BUNDLES_BYTES_MAX, LEVEL_2_BUNDLE_BYTES_MAX, PUBLIC_KEY_BYTES_MAX, ReplicatedRecord, URL_BYTES_MAX,
        can_sign_jwts,
    },
};

/// Maximum number of JWT signing keys in total. It allows a current and a next key for every server in the largest
/// federation.
const JWT_KEYS_MAX: usize = 4096;

type Records<T> = OrdMap<Uuid, Arc<T>>;

impl State {
    pub(crate) const fn jwt_keys_by_key(&self) -> &OrdMap<Uuid, Arc<JwtKey>> {
        &self.jwt_keys
    }

    pub(crate) const fn federated_bundles_by_key(&self) -> &OrdMap<Uuid, Arc<FederatedBundle>> {
        &self.federated_bundles
    }

    /// Returns the published JWT-SVID signing keys of all datacenters.
    pub fn jwt_keys(&self) -> impl Iterator<Item = &Arc<JwtKey>> {
        self.jwt_keys.values()
    }

    pub fn jwt_key(&self, id: &KeyId) -> Option<&Arc<JwtKey>> {
        self.jwt_keys.get(&JwtKey::key_of(id))
    }

    /// Returns the bundles of federated trust domains.
    pub fn federated_bundles(&self) -> impl Iterator<Item = &Arc<FederatedBundle>> {
        self.federated_bundles.values()
    }

    pub fn federated_bundle(&self, trust_domain: &TrustDomain) -> Option<&Arc<FederatedBundle>> {
        self.federated_bundles.get(&FederatedBundle::key_of(trust_domain))
    }

    /// Rejects a new JWT-SVID signing key from a compromised server. The server could otherwise replace the keys that
    /// were deleted when it was revoked.
    pub fn check_may_publish_jwt_key(&self, datacenter: &Name, node: NodeId) -> Result<(), Rejection> {
        if self.compromised.contains_key(&(datacenter.clone(), node)) {
            let what = format!("a JWT key for server {node} of {datacenter}");
            return Err(check::invalid(what, "an operator has revoked the server"));
        }
        Ok(())
    }

    pub(super) fn publish_jwt_key(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        wanted: &JwtKey,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("a JWT-SVID signing key")?;
        let (datacenter, node, id) = (&wanted.datacenter, wanted.node, wanted.public_key.id);
        if let Some(found) = self.jwt_key(&id) {
            let is_same = found.datacenter == *datacenter && found.node == node;
            let taken = || Rejection::AlreadyExists { what: format!("the JWT-SVID signing key {id}") };
            return if is_same { Ok(Outcome::Done) } else { Err(taken()) };
        }
        // A server repeats its request if the response is lost, and the key may have been revoked in between.
        if self.tombstones().contains(&Withdrawn::JwtKey(id)) {
            return Err(check::invalid("the key", format!("the JWT-SVID signing key {id} has been revoked")));
        }
        if self.cluster().is_some_and(|cluster| cluster.datacenter == *datacenter) {
            check::proposed_by_self(node, proposer)?;
            self.require_member(node)?;
        } else if !self.has_reported_server(datacenter, node) {
            return Err(check::not_found(format!(
                "server {node} in the server list reported by datacenter `{datacenter}`"
            )));
        }
        if self.supports(COMPROMISED_JWT_KEYS) {
            self.check_may_publish_jwt_key(datacenter, node)?;
        }
        if !can_sign_jwts(wanted.public_key.kind) {
            let kind = wanted.public_key.kind;
            return Err(check::invalid(
                "the key",
                format!("SPIFFE does not allow JWT-SVIDs to be signed by {kind} keys"),
            ));
        }
        check::der("the public key", &wanted.public_key.spki, PUBLIC_KEY_BYTES_MAX)?;
        check::has_capacity("JWT-SVID signing keys", self.jwt_keys.len(), JWT_KEYS_MAX)?;
        let own = self.jwt_keys().filter(|key| key.datacenter == *datacenter && key.node == node).count();
        check::has_capacity("JWT-SVID signing keys of one server", own, KEYS_PER_SERVER_MAX)?;
        let signs_until = change.now.plus(JWT_KEY_SIGNING_PERIOD);
        let key = JwtKey {
            signs_until,
            not_after: signs_until.plus(JWT_KEY_GRACE_PERIOD),
            unconfirmed: self.datacenters().map(|other| other.name.clone()).collect(),
            created: change.revision(),
            ..wanted.clone()
        };
        self.write_jwt_key(change, key);
        Ok(Outcome::Done)
    }

    /// Records that another datacenter now publishes this JWT-SVID signing key.
    pub(super) fn confirm_jwt_key(&mut self, change: &mut ApplyContext, id: &KeyId, datacenter: &Name) -> Outcome {
        if let Some(mut key) = self.jwt_key(id).map(|key| JwtKey::clone(key))
            && key.unconfirmed.remove(datacenter)
        {
            self.write_jwt_key(change, key);
        }
        Outcome::Done
    }

    pub(super) fn delete_jwt_key(&mut self, change: &mut ApplyContext, id: &KeyId) -> Result<Outcome, Rejection> {
        self.require_primary("a JWT-SVID signing key")?;
        self.remove_jwt_keys(change, |key| key.public_key.id == *id);
        Ok(Outcome::Done)
    }

    fn write_jwt_key(&mut self, change: &mut ApplyContext, mut key: JwtKey) {
        key.modified = change.revision();
        change.record_for_replication(Table::Policies, key.key());
        self.jwt_keys.insert(key.key(), Arc::new(key));
        change.touch(WatchKey::JwtKeys);
    }

    pub(super) fn remove_jwt_keys(&mut self, change: &mut ApplyContext, is_gone: impl Fn(&JwtKey) -> bool) {
        let gone: Vec<Uuid> = self.jwt_keys().filter(|key| is_gone(key)).map(|key| key.key()).collect();
        for key in gone {
            if let Some(removed) = self.jwt_keys.remove(&key) {
                change.add_tombstone((&*removed).into());
            }
            change.record_for_replication(Table::Policies, key);
            change.touch(WatchKey::JwtKeys);
        }
    }

    /// Retires the JWT-SVID signing keys of removed servers. The keys stop signing immediately but stay published until
    /// the JWT-SVIDs that they signed have expired.
    pub(super) fn retire_jwt_keys(&mut self, change: &mut ApplyContext, is_gone: impl Fn(&JwtKey) -> bool) {
        let (now, published_until) = (change.now, change.now.plus(JWT_SVID_TTL_MAX));
        let is_live = |key: &JwtKey| key.signs_until > now || key.not_after > published_until;
        let gone: Vec<Arc<JwtKey>> = self.jwt_keys().filter(|key| is_gone(key) && is_live(key)).cloned().collect();
        for key in gone {
            let (signs_until, not_after) = (key.signs_until.min(now), key.not_after.min(published_until));
            self.write_jwt_key(change, JwtKey { signs_until, not_after, ..JwtKey::clone(&key) });
        }
    }

    /// Retires the JWT-SVID signing keys of a removed local server if this datacenter is the primary. Removals in other
    /// datacenters are handled when those datacenters report their server lists.
    pub(super) fn retire_own_jwt_keys(&mut self, change: &mut ApplyContext, node: NodeId) {
        let own = self.cluster().filter(|_| self.primary().is_none()).map(|cluster| cluster.datacenter.clone());
        if let Some(own) = own {
            self.retire_jwt_keys(change, |key| key.datacenter == own && key.node == node);
        }
    }

    /// Deletes a compromised server's keys immediately, which invalidates every JWT-SVID that they signed. An attacker
    /// with the server's disk could sign with them.
    pub(super) fn distrust_jwt_keys(&mut self, change: &mut ApplyContext, datacenter: &Name, node: NodeId) {
        self.remove_jwt_keys(change, |key| key.datacenter == *datacenter && key.node == node);
    }

    /// Retires a removed datacenter's JWT-SVID signing keys, and stops waiting for that datacenter to confirm that it
    /// publishes other keys.
    pub(super) fn remove_jwt_publisher(&mut self, change: &mut ApplyContext, datacenter: &Name) {
        self.retire_jwt_keys(change, |key| key.datacenter == *datacenter);
        let waiting = self.jwt_keys().filter(|key| key.unconfirmed.contains(datacenter));
        let waiting: Vec<KeyId> = waiting.map(|key| key.public_key.id).collect();
        for id in waiting {
            self.confirm_jwt_key(change, &id, datacenter);
        }
    }

    /// Deletes expired JWT-SVID signing keys. Only the primary does this, and secondaries replicate each deletion.
    pub(super) fn expire_jwt_keys(&mut self, change: &mut ApplyContext) {
        if self.primary().is_none() && !self.jwt_keys.is_empty() {
            let now = change.ended_by;
            self.remove_jwt_keys(change, |key| key.not_after < now);
        }
    }

    /// Returns the JWT-SVID signing keys that this secondary already publishes but has not yet confirmed to the
    /// primary.
    pub fn jwt_keys_to_confirm(&self) -> Vec<KeyId> {
        let Some(own) = self.cluster().map(|cluster| &cluster.datacenter) else { return Vec::new() };
        let waiting = self.jwt_keys().filter(|key| key.unconfirmed.contains(own));
        waiting.map(|key| key.public_key.id).collect()
    }

    /// Returns the command that records that a datacenter publishes a JWT-SVID signing key, or `None` if no
    /// confirmation is pending.
    pub fn jwt_key_confirmation(&self, id: &KeyId, datacenter: &Name) -> Option<Command> {
        let is_news = self.jwt_key(id).is_some_and(|key| key.unconfirmed.contains(datacenter));
        is_news.then(|| Command::ConfirmJwtKey { key: *id, datacenter: datacenter.clone() })
    }

    pub(super) fn put_federated_bundle(
        &mut self,
        change: &mut ApplyContext,
        expected: Revision,
        bundle: &FederatedBundle,
    ) -> Result<Outcome, Rejection> {
        let what = || format!("the bundle of the trust domain `{}`", bundle.trust_domain);
        self.require_primary("a bundle of another trust domain")?;
        let former = self.federated_bundle(&bundle.trust_domain).cloned();
        let mut bundle = bundle.clone();
        bundle.created = former.as_ref().map_or(change.revision(), |former| former.created);
        (bundle.modified, bundle.came_at) =
            former.as_ref().map_or_else(Default::default, |former| (former.modified, former.came_at));
        if former.as_deref() == Some(&bundle) {
            return Ok(Outcome::Done);
        }
        check::unchanged(what(), expected, bundle.modified)?;
        if former.as_ref().is_some_and(|former| former.modified == change.revision()) {
            return Err(change.same_entry_conflict(what()));
        }
        if self.cluster().is_some_and(|cluster| cluster.trust_domain == bundle.trust_domain) {
            return Err(check::invalid(
                what(),
                "the trust domain is the local one, whose bundle is built from this CA's roots",
            ));
        }
        if former.is_none() {
            change.check_not_recreated(&what(), bundle.key())?;
            check::has_capacity("bundles of other trust domains", self.federated_bundles.len(), BUNDLES_MAX)?;
        }
        let (bytes_max, total_max) = self.bundle_limits();
        check_bundle(&bundle, bytes_max)?;
        // A secondary below feature level 3 would stop replicating at such a record.
        if bundle.document.len() > LEVEL_2_BUNDLE_BYTES_MAX {
            self.require_readers(POST_QUANTUM)?;
        }
        let others = self.federated_bundles().filter(|other| other.trust_domain != bundle.trust_domain);
        let bytes = others.map(|other| other.document.len()).sum::<usize>() + bundle.document.len();
        check::at_most("bytes in the bundles of other trust domains", bytes, total_max)?;
        if former.is_none_or(|former| former.document != bundle.document) {
            bundle.came_at = change.now;
        }
        bundle.modified = change.revision();
        change.record_for_replication(Table::Policies, bundle.key());
        self.federated_bundles.insert(bundle.key(), Arc::new(bundle));
        change.touch(WatchKey::FederatedBundles);
        Ok(Outcome::Done)
    }

    /// Returns the size limits of one federated bundle and of all of them.
    fn bundle_limits(&self) -> (usize, usize) {
        if self.supports(POST_QUANTUM) {
            (BUNDLE_BYTES_MAX, ALL_BUNDLES_BYTES_MAX)
        } else {
            (LEVEL_2_BUNDLE_BYTES_MAX, LEVEL_2_ALL_BUNDLES_BYTES_MAX)
        }
    }

    pub(super) fn delete_federated_bundle(
        &mut self,
        change: &mut ApplyContext,
        trust_domain: &TrustDomain,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("a bundle of another trust domain")?;
        let key = FederatedBundle::key_of(trust_domain);
        if let Some(gone) = self.federated_bundles.remove(&key) {
            change.note_deletion(key, gone.modified);
            change.add_tombstone((&*gone).into());
            change.record_for_replication(Table::Policies, key);
            change.touch(WatchKey::FederatedBundles);
        }
        Ok(Outcome::Done)
    }

    /// Checks the size limits of keys and bundles that are replicated from the primary.
    pub(super) fn check_replicated_trust(&self, keys: &[JwtKey], bundles: &[FederatedBundle]) -> Result<(), Rejection> {
        // Allow twice the limit: during a full resync, records that the primary has deleted may still be present here.
        check::at_most("JWT-SVID signing keys", self.jwt_keys_by_key().len() + keys.len(), 2 * JWT_KEYS_MAX)?;
        check::at_most(
            "bundles of other trust domains",
            self.federated_bundles_by_key().len() + bundles.len(),
            2 * BUNDLES_MAX,
        )?;
        keys.iter().try_for_each(|key| check::der("a public key", &key.public_key.spki, PUBLIC_KEY_BYTES_MAX))?;
        bundles.iter().try_for_each(|bundle| check_bundle(bundle, self.bundle_limits().0))
    }

    /// Applies replicated changes to JWT signing keys and federated bundles. `deleted` also contains the IDs of
    /// policies, roles and DNS name records.
    pub(super) fn replicate_trust(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        (keys, bundles): (&[JwtKey], &[FederatedBundle]),
        deleted: &[PolicyId],
    ) {
        // The primary's tombstones arrive on another stream, which may lag.
        let tombstone_of = |PolicyId(key): &PolicyId| {
            let of_key = self.jwt_keys_by_key().get(key).map(|it| Tombstone::from(&**it));
            of_key.or_else(|| self.federated_bundles_by_key().get(key).map(|it| Tombstone::from(&**it)))
        };
        change.add_tombstones(deleted.iter().filter_map(tombstone_of));

        self.replicate_jwt_keys(change, page, keys, deleted);
        self.replicate_federated_bundles(change, page, bundles, deleted);
    }

    /// Returns the sequence number of this trust domain's bundle. It increases exactly when the set of roots or JWT
    /// keys changes.
    pub fn bundle_sequence(&self) -> u64 {
        self.bundle_version.map_or(1, |version| version.sequence)
    }

    pub(super) fn update_bundle_sequence(&mut self, change: &ApplyContext) {
        let is_touched = change.has_touched(&WatchKey::Roots(Ca::Mesh)) || change.has_touched(&WatchKey::JwtKeys);
        if !is_touched || !self.supports(TRUST) {
            return;
        }
        let roots = self.mesh.roots.keys().map(|id| id.0);
        let keys = self.jwt_keys().map(|key| key.public_key.id.0);
        let hash = roots.chain([[0; 20]]).chain(keys).fold(Sha256::new(), |hash, id| hash.chain_update(id));
        let (content, former) = (Digest(hash.finalize().into()), self.bundle_version);
        if former.is_none_or(|former| former.content != content) {
            let next = former.map_or(1, |former| former.sequence.saturating_add(1));
            self.bundle_version = Some(BundleVersion { content, sequence: next.max(self.now().0 / 1000) });
        }
    }

    fn replicate_jwt_keys(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[JwtKey],
        deleted: &[PolicyId],
    ) {
        if replicate_records(&mut self.jwt_keys, change.revision(), page, put, deleted) {
            change.touch(WatchKey::JwtKeys);
        }
    }

    fn replicate_federated_bundles(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[FederatedBundle],
        deleted: &[PolicyId],
    ) {
        if replicate_records(&mut self.federated_bundles, change.revision(), page, put, deleted) {
            change.touch(WatchKey::FederatedBundles);
        }
    }
}

fn check_bundle(bundle: &FederatedBundle, bytes_max: usize) -> Result<(), Rejection> {
    check::text("the bundle", &bundle.document, bytes_max)?;
    let Some(endpoint) = &bundle.endpoint else { return Ok(()) };
    check::text("the bundle endpoint URL", &endpoint.url, URL_BYTES_MAX)?;
    match &endpoint.profile {
        BundleProfile::Web => Ok(()),
        BundleProfile::Spiffe(id) => check::text("the SPIFFE ID of the bundle endpoint", id, SPIFFE_ID_BYTES_MAX),
    }
}

/// Applies the primary's writes and deletions to the local JWT signing keys or federated bundles. Returns whether
/// anything changed.
fn replicate_records<T: ReplicatedRecord>(
    here: &mut Records<T>,
    revision: Revision,
    page: Option<&Page>,
    put: &[T],
    deleted: &[PolicyId],
) -> bool {
    let mut gone: Vec<Uuid> = deleted.iter().map(|id| id.0).collect();
    if let Some(page) = page {
        let missing = here.keys().filter(|key| page.contains(**key) && put.iter().all(|record| record.key() != **key));
        gone.extend(missing);
    }
    let mut has_changed = gone.iter().filter(|key| here.remove(*key).is_some()).count() > 0;
    for heard in put {
        let (key, mut record) = (heard.key(), heard.clone());
        let found = here.get(&key).map(|found| T::clone(found));
        let (created, modified) = record.revisions();
        (*created, *modified) = (revision, revision);
        if let Some(mut found) = found {
            let (first, last) = found.revisions();
            (*created, *modified) = (*first, *last);
            if found == record {
                continue;
            }
            *record.revisions().1 = revision;
        }
        here.insert(key, Arc::new(record));
        has_changed = true;
    }
    has_changed
}
