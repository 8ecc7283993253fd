//! Applies the commands that publish and activate roots, and that reseal their keys when the set of servers changes.

use std::sync::Arc;

use super::{ApplyContext, State, check, federation::check_server_roots_bytes};
use crate::{
    id::{KeyId, Revision},
    key::CERTIFICATE_BYTES_MAX,
    levels::EXPIRED_SERVER_CA,
    outcome::{Outcome, Rejection, WatchKey},
    root::{
        Ca, NewRoot, PROVIDER_BYTES_MAX, ROOT_CHAIN_MAX, ROOTS_MAX, Root, RootPhase, SEALED_KEY_BYTES_MAX, SealedKey,
    },
};

impl State {
    pub(super) fn publish_root(
        &mut self,
        change: &mut ApplyContext,
        ca: Ca,
        made: &NewRoot,
    ) -> Result<Outcome, Rejection> {
        if let Some(found) = self.roots(ca).find(&made.id) {
            let is_duplicate = found.made.certificate == made.certificate;
            return if is_duplicate {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::AlreadyExists { what: format!("the root {}", made.id) })
            };
        }
        self.require_root_ownership(ca)?;
        if ca == Ca::Mesh && self.mesh.active().is_some() {
            let reason = "an active root already exists; run `carrack ca rotate` to replace it".into();
            return Err(Rejection::Invalid { what: format!("the root {}", made.id), reason });
        }
        self.add_prepared_root(change, ca, made)?;
        Ok(Outcome::Done)
    }

    /// Validates a new root and adds it to a CA's trust bundle in the prepared phase.
    pub(super) fn add_prepared_root(
        &mut self,
        change: &mut ApplyContext,
        ca: Ca,
        made: &NewRoot,
    ) -> Result<(), Rejection> {
        if self.roots(ca).find(&made.id).is_some() {
            return Err(Rejection::AlreadyExists { what: format!("the root {}", made.id) });
        }
        check::has_capacity("roots", self.roots(ca).roots.len(), ROOTS_MAX)?;
        if self.roots(ca).roots.values().any(|root| root.phase == RootPhase::Prepared) {
            return Err(Rejection::AlreadyExists { what: "a prepared root".into() });
        }
        check_root(change, made)?;
        if ca == Ca::Mesh {
            self.check_not_banned(made)?;
        }
        if ca == Ca::Server {
            check_server_roots_bytes(self.server_trust_anchors().iter().chain([&made.certificate]))?;
        }
        if let Some(sealed) = &made.sealed_key {
            self.check_recipients(sealed)?;
        }
        self.put_root(change, ca, change.new_root(made, RootPhase::Prepared));
        Ok(())
    }

    /// Returns `false` if the root is already active.
    fn activate_prepared_root(
        &mut self,
        change: &mut ApplyContext,
        (ca, id): (Ca, &KeyId),
        expected: Revision,
        expected_active: Option<&KeyId>,
    ) -> Result<bool, Rejection> {
        let root = self.require_root(ca, id)?;
        if root.phase == RootPhase::Active {
            return Ok(false);
        }
        self.require_root_ownership(ca)?;
        check::unchanged(format!("root {id}"), expected, root.modified)?;
        let active = self.roots(ca).active().cloned();
        if active.as_ref().map(|active| &active.made.id) != expected_active {
            let found = active.map_or_else(Revision::default, |active| active.modified);
            return Err(Rejection::Conflict { what: "the active root".into(), expected, found });
        }
        if root.phase != RootPhase::Prepared {
            let reason = "only a prepared root can be activated".into();
            return Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason });
        }
        if ca == Ca::Mesh {
            self.check_rotation_activates(&root)?;
            self.carry_over_linkerd_anchors();
        }
        let activation = self.next_activation(ca);
        self.switch_active_root(change, ca, &root, activation);
        if ca == Ca::Mesh {
            self.note_activation(change, id);
        }
        Ok(true)
    }

    /// Replaces the server CA's root with a new one and activates it immediately.
    pub(super) fn replace_server_root(
        &mut self,
        change: &mut ApplyContext,
        expected_active: &KeyId,
        made: &NewRoot,
    ) -> Result<Outcome, Rejection> {
        let active = self.server.active().cloned().ok_or_else(|| check::not_found("an active server CA root"))?;
        if active.made.id == made.id && active.made.certificate == made.certificate {
            return Ok(Outcome::Done);
        }
        if active.made.id != *expected_active {
            let (what, expected, found) = ("the server CA root".into(), Revision::default(), active.modified);
            return Err(Rejection::Conflict { what, expected, found });
        }
        // A server CA expires only if the servers are down for years. A time jump is therefore expected just before an
        // operator replaces an expired one.
        let is_expired =
            self.supports(EXPIRED_SERVER_CA) && active.made.not_after <= change.now && !self.clock().is_too_far_ahead();
        if self.clock().is_unreliable(change.now) && !is_expired {
            let reason = "cluster time has jumped forward by more than a day, so other datacenters might not trust a root \
                 created now; run `carrack clock status` to see whether the time is wrong and how to set it back, or \
                 wait an hour if it is correct";
            return Err(Rejection::WrongPhase { root: active.made.id, phase: "active".into(), reason: reason.into() });
        }
        self.add_prepared_root(change, Ca::Server, made)?;
        let root = self.require_root(Ca::Server, &made.id)?;
        self.switch_active_root(change, Ca::Server, &root, self.server.activation + 1);
        // A compromised server could have installed a succession key of its own.
        if self.has_own_compromised_server() {
            self.discard_succession_key(change);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn prune_server_root(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        expected: Revision,
    ) -> Result<Outcome, Rejection> {
        let root = self.require_root(Ca::Server, id)?;
        check::unchanged(format!("root {id}"), expected, root.modified)?;
        if root.phase != RootPhase::Retired {
            let reason = "only a retired root can be removed from the trust bundle".into();
            return Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason });
        }
        self.server.roots.remove(id);
        self.remember_server_root(*id);
        change.touch(WatchKey::Roots(Ca::Server));
        Ok(Outcome::Done)
    }

    pub(super) fn reseal_root(
        &mut self,
        change: &mut ApplyContext,
        ca: Ca,
        id: &KeyId,
        expected: Revision,
        sealed: &SealedKey,
    ) -> Result<Outcome, Rejection> {
        let root = self.require_root(ca, id)?;
        if root.made.sealed_key.is_none() {
            return Err(check::not_found(format!("the sealed key of root {id}")));
        }
        if root.made.sealed_key.as_ref() == Some(sealed) {
            return Ok(Outcome::Done);
        }
        check::unchanged(format!("root {id}"), expected, root.modified)?;
        check_sealed_key(sealed)?;
        self.check_recipients(sealed)?;
        let mut root = Root::clone(&root);
        root.made.sealed_key = Some(sealed.clone());
        self.put_root(change, ca, root);
        Ok(Outcome::Done)
    }

    /// Rejects changes to mesh CA roots in a secondary. Server CA roots can be changed anywhere, because each
    /// datacenter has its own server CA.
    fn require_root_ownership(&self, ca: Ca) -> Result<(), Rejection> {
        if ca == Ca::Mesh { self.require_primary("the mesh CA's roots") } else { Ok(()) }
    }

    pub(super) fn check_recipients(&self, sealed: &SealedKey) -> Result<(), Rejection> {
        let recovery = self.cluster.as_ref().and_then(|cluster| cluster.recovery.as_ref());
        let is_exact = sealed.slots == self.sealing_slots() && sealed.recovery.as_ref() == recovery;
        if is_exact { Ok(()) } else { Err(Rejection::WrongRecipients) }
    }

    pub(super) fn require_root(&self, ca: Ca, id: &KeyId) -> Result<Arc<Root>, Rejection> {
        self.roots(ca).find(id).cloned().ok_or_else(|| check::not_found(format!("root {id}")))
    }

    pub(super) fn put_root(&mut self, change: &mut ApplyContext, ca: Ca, mut root: Root) {
        root.modified = change.revision();
        if ca == Ca::Mesh {
            self.record_cross_signature(&root);
        }
        self.roots_mut(ca).roots.insert(root.made.id, Arc::new(root));
        change.touch(WatchKey::Roots(ca));
    }

    pub(super) fn activate_root(
        &mut self,
        change: &mut ApplyContext,
        ca: Ca,
        id: &KeyId,
        expected: Revision,
        expected_active: Option<&KeyId>,
    ) -> Result<Outcome, Rejection> {
        let has_switched = self.activate_prepared_root(change, (ca, id), expected, expected_active)?;

        if has_switched && ca == Ca::Mesh {
            self.release_issuers_under(change, id);
        }
        Ok(Outcome::Done)
    }
}

/// Validates a new root from any provider.
pub(super) fn check_root(change: &ApplyContext, made: &NewRoot) -> Result<(), Rejection> {
    let (not_before, not_after) = (made.not_before, made.not_after);
    let refused = |reason: &str| Err(Rejection::DatesRefused { not_before, not_after, reason: reason.into() });
    if not_after <= change.now {
        return refused("the root has expired");
    }
    if not_after <= not_before {
        return refused("the root expires before it becomes valid");
    }
    check_root_form(made)
}

/// Checks a root's size limits. These checks do not depend on the current time.
pub(super) fn check_root_form(made: &NewRoot) -> Result<(), Rejection> {
    check::text("CA provider ID", &made.provider, PROVIDER_BYTES_MAX)?;
    check::der("the root's certificate", &made.certificate, CERTIFICATE_BYTES_MAX)?;
    check::at_most("certificates in a root's parent chain", made.chain.len(), ROOT_CHAIN_MAX)?;
    for above in &made.chain {
        check::der("a certificate in the root's parent chain", above, CERTIFICATE_BYTES_MAX)?;
    }
    made.sealed_key.as_ref().map_or(Ok(()), check_sealed_key)
}

pub(super) fn check_sealed_key(sealed: &SealedKey) -> Result<(), Rejection> {
    check::der("the sealed key", &sealed.ciphertext, SEALED_KEY_BYTES_MAX)
}
