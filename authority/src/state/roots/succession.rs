//! The server CA keys that a recovery needs: the succession key, with which a recovered datacenter authenticates itself
//! to its agents and to other datacenters, and the former roots that have signed backups.

use std::sync::Arc;

use super::{RootsState, root_sets::check_root};
use crate::{
    id::KeyId,
    key::Der,
    outcome::{Outcome, Rejection, WatchKey},
    recovery::restore::FORMER_SERVER_ROOTS_MAX,
    roots::root::{Ca, NewRoot},
    state::{ApplyContext, ClusterState, federation::datacenters::check_server_roots_bytes, replay::BACKUPS},
};

impl RootsState {
    /// Returns the succession key: a server CA root whose private key is sealed only to the recovery recipients.
    pub const fn succession_key(&self) -> Option<&Arc<NewRoot>> {
        self.succession_key.as_ref()
    }

    /// Returns the certificates with which clients, agents and other datacenters authenticate this datacenter's
    /// servers: the server CA's roots, followed by the succession key.
    pub fn server_trust_anchors(&self) -> Vec<Der> {
        let roots = self.server.bundle().into_iter().map(|root| root.material.certificate.clone());
        roots.chain(self.succession_key.iter().map(|key| key.certificate.clone())).collect()
    }

    /// Returns whether this is the key of a current or former root of this datacenter's server CA, which signs backups.
    pub fn is_backup_signer(&self, key: &KeyId) -> bool {
        self.server.find(key).is_some() || self.former_server_roots.contains(key)
    }

    pub(in crate::state) fn set_succession_key(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        key: Option<&NewRoot>,
    ) -> Result<Outcome, Rejection> {
        let Some(key) = key else {
            self.discard_succession_key(change);
            return Ok(Outcome::Done);
        };

        check_root(change, key)?;
        let roots = self.server.roots.values().map(|root| &root.material.certificate);
        check_server_roots_bytes(roots.chain([&key.certificate]))?;

        let recovery = cluster.identity().and_then(|identity| identity.recovery.as_ref());
        let sealed = key.sealed_key.as_ref().filter(|sealed| sealed.slots.is_empty());
        if recovery.is_none() || sealed.and_then(|sealed| sealed.recovery.as_ref()) != recovery {
            return Err(Rejection::WrongRecipients);
        }

        self.succession_key = Some(Arc::new(key.clone()));
        change.touch(WatchKey::Roots(Ca::Server));
        Ok(Outcome::Done)
    }

    /// Withdraws the succession key from all peers. The leader then generates a new one.
    pub(in crate::state) fn discard_succession_key(&mut self, change: &mut ApplyContext) {
        if self.succession_key.take().is_some() {
            change.touch(WatchKey::Roots(Ca::Server));
        }
    }

    /// Records the key of a pruned server CA root, so that the backups that it signed can still be restored.
    pub(super) fn remember_server_root(&mut self, cluster: &ClusterState, key: KeyId) {
        if cluster.supports(BACKUPS) && self.former_server_roots.len() < FORMER_SERVER_ROOTS_MAX {
            self.former_server_roots.insert(key);
        }
    }
}
