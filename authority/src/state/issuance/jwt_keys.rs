//! Publishes, retires and deletes JWT-SVID signing keys. They are written in the primary, and secondaries replicate
//! them as part of the policies table.

use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

use super::IssuanceState;
use crate::{
    access::acl::PolicyId,
    command::Command,
    federation::{Page, Table},
    id::{KeyId, NodeId},
    issuance::trust::{
        JWT_KEY_GRACE_PERIOD, JWT_KEY_SIGNING_PERIOD, JWT_KEYS_MAX, JWT_SVID_TTL_MAX, JwtKey, KEYS_PER_SECONDARY_MAX,
        KEYS_PER_SERVER_MAX, PUBLIC_KEY_BYTES_MAX, ReplicatedRecord, can_sign_jwts,
    },
    outcome::{Outcome, Rejection, WatchKey},
    revocation::tombstone::Withdrawn,
    spiffe::Name,
    state::{
        ApplyContext, ClusterState, FederationState, RevocationState, check,
        replay::{COMPROMISED_JWT_KEYS, TENANT_SHARES},
        replicated_records::replicate_records,
    },
};

impl IssuanceState {
    /// Returns the published JWT-SVID signing keys of all datacenters.
    pub fn jwt_keys(&self) -> impl Iterator<Item = &Arc<JwtKey>> {
        self.jwt_keys.values()
    }

    pub fn jwt_key(&self, id: &KeyId) -> Option<&Arc<JwtKey>> {
        self.jwt_keys.get(&JwtKey::key_of(id))
    }

    /// Returns the JWT-SVID signing keys that this secondary already publishes but has not yet confirmed to the
    /// primary.
    pub fn jwt_keys_to_confirm(&self, cluster: &ClusterState) -> Vec<KeyId> {
        let Some(own) = cluster.identity().map(|identity| &identity.datacenter) else { return Vec::new() };
        let waiting = self.jwt_keys().filter(|key| key.unconfirmed.contains(own));
        waiting.map(|key| key.public_key.id).collect()
    }

    /// Returns the command that records that a datacenter publishes a JWT-SVID signing key, or `None` if no
    /// confirmation is pending.
    pub fn jwt_key_confirmation(&self, id: &KeyId, datacenter: &Name) -> Option<Command> {
        let is_pending = self.jwt_key(id).is_some_and(|key| key.unconfirmed.contains(datacenter));
        is_pending.then(|| Command::ConfirmJwtKey { key: *id, datacenter: datacenter.clone() })
    }

    pub(crate) const fn jwt_keys_by_key(&self) -> &OrdMap<Uuid, Arc<JwtKey>> {
        &self.jwt_keys
    }

    pub(in crate::state) fn publish_jwt_key(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        revocation: &RevocationState,
        proposer: NodeId,
        requested: &JwtKey,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("a JWT-SVID signing key")?;

        let datacenter = &requested.datacenter;
        let node = requested.node;
        let id = requested.public_key.id;
        if let Some(found) = self.jwt_key(&id) {
            let is_same = found.datacenter == *datacenter && found.node == node;
            let taken = || Rejection::AlreadyExists { what: format!("the JWT-SVID signing key {id}") };
            return if is_same { Ok(Outcome::Done) } else { Err(taken()) };
        }
        // A server repeats its request if the response is lost, and the key may have been revoked in between.
        if revocation.tombstones().contains(&Withdrawn::JwtKey(id)) {
            return Err(check::invalid("the key", format!("the JWT-SVID signing key {id} has been revoked")));
        }

        if cluster.identity().is_some_and(|identity| identity.datacenter == *datacenter) {
            check::proposed_by_self(node, proposer)?;
            cluster.require_member(node)?;
        } else if !federation.has_reported_server(datacenter, node) {
            return Err(check::not_found(format!(
                "server {node} in the server list reported by datacenter `{datacenter}`"
            )));
        }
        if cluster.supports(COMPROMISED_JWT_KEYS) {
            revocation.check_may_publish_jwt_key(datacenter, node)?;
        }

        if !can_sign_jwts(requested.public_key.kind) {
            let kind = requested.public_key.kind;
            return Err(check::invalid(
                "the key",
                format!("SPIFFE does not allow JWT-SVIDs to be signed by {kind} keys"),
            ));
        }
        check::der("the public key", &requested.public_key.spki, PUBLIC_KEY_BYTES_MAX)?;
        check::has_capacity("JWT-SVID signing keys", self.jwt_keys.len(), JWT_KEYS_MAX)?;
        let own = self.jwt_keys().filter(|key| key.datacenter == *datacenter && key.node == node).count();
        check::has_capacity("JWT-SVID signing keys of one server", own, KEYS_PER_SERVER_MAX)?;

        if cluster.supports(TENANT_SHARES) && !cluster.is_own_datacenter(datacenter) {
            let of_secondary = self.jwt_keys().filter(|key| key.datacenter == *datacenter).count();
            check::has_capacity("JWT-SVID signing keys of one secondary", of_secondary, KEYS_PER_SECONDARY_MAX)?;
        }

        let signs_until = change.now.plus(JWT_KEY_SIGNING_PERIOD);
        let key = JwtKey {
            signs_until,
            not_after: signs_until.plus(JWT_KEY_GRACE_PERIOD),
            unconfirmed: federation.datacenters().map(|other| other.name.clone()).collect(),
            created: change.revision(),
            ..requested.clone()
        };
        self.write_jwt_key(change, key);
        Ok(Outcome::Done)
    }

    /// Records that another datacenter now publishes this JWT-SVID signing key.
    pub(in crate::state) fn confirm_jwt_key(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        datacenter: &Name,
    ) -> Outcome {
        if let Some(mut key) = self.jwt_key(id).map(|key| JwtKey::clone(key))
            && key.unconfirmed.remove(datacenter)
        {
            self.write_jwt_key(change, key);
        }
        Outcome::Done
    }

    pub(in crate::state) fn delete_jwt_key(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: &KeyId,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("a JWT-SVID signing key")?;
        self.remove_jwt_keys(change, |key| key.public_key.id == *id);
        Ok(Outcome::Done)
    }

    fn write_jwt_key(&mut self, change: &mut ApplyContext, mut key: JwtKey) {
        key.modified = change.revision();
        change.record_for_replication(Table::Policies, key.key());
        self.jwt_keys.insert(key.key(), Arc::new(key));
        change.touch(WatchKey::JwtKeys);
    }

    pub(in crate::state) fn remove_jwt_keys(
        &mut self,
        change: &mut ApplyContext,
        should_remove: impl Fn(&JwtKey) -> bool,
    ) {
        let keys: Vec<Uuid> = self.jwt_keys().filter(|key| should_remove(key)).map(|key| key.key()).collect();
        for key in keys {
            if let Some(removed) = self.jwt_keys.remove(&key) {
                change.add_tombstone((&*removed).into());
            }
            change.record_for_replication(Table::Policies, key);
            change.touch(WatchKey::JwtKeys);
        }
    }

    /// Retires the JWT-SVID signing keys of removed servers. The keys stop signing immediately but stay published until
    /// the JWT-SVIDs that they signed have expired.
    pub(in crate::state) fn retire_jwt_keys(
        &mut self,
        change: &mut ApplyContext,
        should_retire: impl Fn(&JwtKey) -> bool,
    ) {
        let now = change.now;
        let published_until = change.now.plus(JWT_SVID_TTL_MAX);
        let is_live = |key: &JwtKey| key.signs_until > now || key.not_after > published_until;
        let keys: Vec<Arc<JwtKey>> =
            self.jwt_keys().filter(|key| should_retire(key) && is_live(key)).cloned().collect();

        for key in keys {
            let signs_until = key.signs_until.min(now);
            let not_after = key.not_after.min(published_until);
            self.write_jwt_key(change, JwtKey { signs_until, not_after, ..JwtKey::clone(&key) });
        }
    }

    /// Retires the JWT-SVID signing keys of a removed local server if this datacenter is the primary. Removals in other
    /// datacenters are handled when those datacenters report their server lists.
    pub(in crate::state) fn retire_own_jwt_keys(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        node: NodeId,
    ) {
        let own =
            cluster.identity().filter(|_| cluster.primary().is_none()).map(|identity| identity.datacenter.clone());
        if let Some(own) = own {
            self.retire_jwt_keys(change, |key| key.datacenter == own && key.node == node);
        }
    }

    /// Deletes a compromised server's keys immediately, which invalidates every JWT-SVID that they signed. An attacker
    /// with the server's disk could sign with them.
    pub(in crate::state) fn distrust_jwt_keys(&mut self, change: &mut ApplyContext, datacenter: &Name, node: NodeId) {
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
    pub(in crate::state) fn expire_jwt_keys(&mut self, change: &mut ApplyContext, cluster: &ClusterState) {
        if cluster.primary().is_none() && !self.jwt_keys.is_empty() {
            let cutoff = change.expiry_cutoff;
            self.remove_jwt_keys(change, |key| key.not_after < cutoff);
        }
    }

    pub(in crate::state) fn replicate_jwt_keys(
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
}
