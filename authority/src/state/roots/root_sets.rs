//! Adds and removes the roots of both CAs, and reseals their keys when the set of servers changes.

use std::sync::Arc;

use super::{RootsState, banned_keys::root_key_id};
use crate::{
    cluster::member::ServerCertificate,
    command::Bootstrap,
    id::{KeyId, Revision},
    key::{CERTIFICATE_BYTES_MAX, KeyKind},
    outcome::{Outcome, Rejection, WatchKey},
    roots::{
        ca_config::StoredCaConfig,
        root::{Ca, NewRoot, PROVIDER_BYTES_MAX, ROOT_CHAIN_MAX, ROOTS_MAX, Root, RootPhase, RootSet, SealedKey},
    },
    state::{
        ApplyContext, ClusterState, check, cluster::recipients::check_sealed_key,
        federation::datacenters::check_server_roots_bytes,
    },
};

impl RootsState {
    pub const fn for_ca(&self, ca: Ca) -> &RootSet {
        match ca {
            Ca::Mesh => &self.mesh,
            Ca::Server => &self.server,
        }
    }

    /// Returns the root in the trust bundle that has this public key.
    pub fn root_with_key(&self, key: &KeyId) -> Option<&Arc<Root>> {
        self.mesh.roots.values().find(|root| root_key_id(&root.material) == *key)
    }

    /// Returns the roots of the mesh CA, which form the trust bundle of workloads.
    pub const fn mesh(&self) -> &RootSet {
        &self.mesh
    }

    /// Returns the roots of this datacenter's server CA.
    pub const fn server(&self) -> &RootSet {
        &self.server
    }

    pub(super) const fn for_ca_mut(&mut self, ca: Ca) -> &mut RootSet {
        match ca {
            Ca::Mesh => &mut self.mesh,
            Ca::Server => &mut self.server,
        }
    }

    pub(in crate::state) fn is_active(&self, root: &KeyId) -> bool {
        self.mesh.active().is_some_and(|active| active.material.id == *root)
    }

    /// Returns the key type for a new issuer under `root`. During a rotation, the configuration already has the next
    /// root's type, but an issuer must neither add ML-DSA to a classical chain nor weaken an ML-DSA chain.
    pub fn issuer_key_kind(&self, root: &KeyId) -> KeyKind {
        let configured = self.config.config.key_kind;
        let of_root = self.mesh.find(root).map(|root| root.material.key_kind);
        of_root.filter(|kind| kind.is_post_quantum() || configured.is_post_quantum()).unwrap_or(configured)
    }

    /// Returns the root if it may sign issuers, which requires it to be prepared or active.
    pub(in crate::state) fn signing_root(&self, id: &KeyId) -> Result<Arc<Root>, Rejection> {
        let root = self.mesh.find(id).cloned().ok_or_else(|| check::not_found(format!("root {id}")))?;
        match root.phase {
            RootPhase::Prepared | RootPhase::Active => Ok(root),
            RootPhase::Retired => {
                let reason = "it can no longer sign issuers".into();
                Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason })
            }
        }
    }

    pub(in crate::state) fn check_server_certificate(
        &self,
        change: &ApplyContext,
        signed: &ServerCertificate,
    ) -> Result<(), Rejection> {
        check::der("the server certificate", &signed.certificate, CERTIFICATE_BYTES_MAX)?;

        let root = self.server.find(&signed.root);
        let root = root.ok_or_else(|| check::not_found(format!("the server CA root {}", signed.root)))?;
        if root.phase == RootPhase::Retired {
            let phase = root.phase.as_str().into();
            return Err(Rejection::WrongPhase {
                root: signed.root,
                phase,
                reason: "the root can no longer sign certificates".into(),
            });
        }

        let not_before = signed.not_before;
        let not_after = signed.not_after;
        let is_within = not_before >= root.material.not_before && not_after <= root.material.not_after;
        if is_within && not_before < not_after && not_after > change.now {
            return Ok(());
        }
        let reason = "it is not within the root's validity period, or the certificate has expired".into();
        Err(Rejection::DatesRefused { not_before, not_after, reason })
    }

    pub(in crate::state) fn publish_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        ca: Ca,
        material: &NewRoot,
    ) -> Result<Outcome, Rejection> {
        if let Some(found) = self.for_ca(ca).find(&material.id) {
            let is_duplicate = found.material.certificate == material.certificate;
            return if is_duplicate {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::AlreadyExists { what: format!("the root {}", material.id) })
            };
        }

        self.require_root_ownership(cluster, ca)?;
        if ca == Ca::Mesh && self.mesh.active().is_some() {
            let reason = "an active root already exists; run `carrack ca rotate` to replace it".into();
            return Err(Rejection::Invalid { what: format!("the root {}", material.id), reason });
        }

        self.add_prepared_root(change, cluster, ca, material)?;
        Ok(Outcome::Done)
    }

    /// Validates a new root and adds it to a CA's trust bundle in the prepared phase.
    pub(super) fn add_prepared_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        ca: Ca,
        material: &NewRoot,
    ) -> Result<(), Rejection> {
        if self.for_ca(ca).find(&material.id).is_some() {
            return Err(Rejection::AlreadyExists { what: format!("the root {}", material.id) });
        }
        check::has_capacity("roots", self.for_ca(ca).roots.len(), ROOTS_MAX)?;
        if self.for_ca(ca).roots.values().any(|root| root.phase == RootPhase::Prepared) {
            return Err(Rejection::AlreadyExists { what: "a prepared root".into() });
        }

        check_root(change, material)?;
        if ca == Ca::Mesh {
            self.check_not_banned(cluster, material)?;
        }
        if ca == Ca::Server {
            check_server_roots_bytes(self.server_trust_anchors().iter().chain([&material.certificate]))?;
        }
        if let Some(sealed) = &material.sealed_key {
            cluster.check_recipients(sealed)?;
        }

        self.put_root(change, cluster, ca, change.new_root(material, RootPhase::Prepared));
        Ok(())
    }

    pub(in crate::state) fn prune_server_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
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
        self.remember_server_root(cluster, *id);
        change.touch(WatchKey::Roots(Ca::Server));
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn reseal_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        ca: Ca,
        id: &KeyId,
        expected: Revision,
        sealed: &SealedKey,
    ) -> Result<Outcome, Rejection> {
        let root = self.require_root(ca, id)?;
        if root.material.sealed_key.is_none() {
            return Err(check::not_found(format!("the sealed key of root {id}")));
        }
        if root.material.sealed_key.as_ref() == Some(sealed) {
            return Ok(Outcome::Done);
        }

        check::unchanged(format!("root {id}"), expected, root.modified)?;
        check_sealed_key(sealed)?;
        cluster.check_recipients(sealed)?;

        let mut root = Root::clone(&root);
        root.material.sealed_key = Some(sealed.clone());
        self.put_root(change, cluster, ca, root);
        Ok(Outcome::Done)
    }

    /// Rejects changes to mesh CA roots in a secondary. Server CA roots can be changed anywhere, because each
    /// datacenter has its own server CA.
    pub(super) fn require_root_ownership(&self, cluster: &ClusterState, ca: Ca) -> Result<(), Rejection> {
        if ca == Ca::Mesh { cluster.require_primary("the mesh CA's roots") } else { Ok(()) }
    }

    pub(in crate::state) fn require_root(&self, ca: Ca, id: &KeyId) -> Result<Arc<Root>, Rejection> {
        self.for_ca(ca).find(id).cloned().ok_or_else(|| check::not_found(format!("root {id}")))
    }

    pub(super) fn put_root(&mut self, change: &mut ApplyContext, cluster: &ClusterState, ca: Ca, mut root: Root) {
        root.modified = change.revision();
        if ca == Ca::Mesh {
            self.record_cross_signature(cluster, &root);
        }
        self.for_ca_mut(ca).roots.insert(root.material.id, Arc::new(root));
        change.touch(WatchKey::Roots(ca));
    }

    /// Stores the first server CA root and the CA configuration of a new datacenter.
    pub(in crate::state) fn create_server_ca(&mut self, change: &mut ApplyContext, bootstrap: &Bootstrap) {
        let root = Root { activation: 1, ..change.new_root(&bootstrap.server_root, RootPhase::Active) };
        self.server.activation = 1;
        self.server.roots.insert(root.material.id, Arc::new(root));
        change.touch(WatchKey::Roots(Ca::Server));

        let revision = change.revision();
        self.config = StoredCaConfig { config: bootstrap.config, created: revision, modified: revision };
        change.touch(WatchKey::CaConfig);
    }

    /// Deletes a mesh CA root, with its fence, its taint and a provider that no other root uses.
    pub(in crate::state) fn remove_mesh_root(&mut self, change: &mut ApplyContext, id: &KeyId) {
        self.mesh.roots.remove(id);
        change.touch(WatchKey::Roots(Ca::Mesh));

        self.unlogged_roots.remove(id);
        self.fences.remove(id);
        self.pending_activation.take_if(|pending| pending.root == *id);
        self.untaint(change, id);
        self.remove_unused_providers(change);
    }
}

/// Validates a new root from any provider.
pub(in crate::state) fn check_root(change: &ApplyContext, material: &NewRoot) -> Result<(), Rejection> {
    let not_before = material.not_before;
    let not_after = material.not_after;
    let refused = |reason: &str| Err(Rejection::DatesRefused { not_before, not_after, reason: reason.into() });

    if not_after <= change.now {
        return refused("the root has expired");
    }
    if not_after <= not_before {
        return refused("the root expires before it becomes valid");
    }

    check_root_form(material)
}

/// Checks a root's size limits. These checks do not depend on the current time.
pub(super) fn check_root_form(material: &NewRoot) -> Result<(), Rejection> {
    check::text("CA provider ID", &material.provider, PROVIDER_BYTES_MAX)?;
    check::der("the root's certificate", &material.certificate, CERTIFICATE_BYTES_MAX)?;
    check::at_most("certificates in a root's parent chain", material.chain.len(), ROOT_CHAIN_MAX)?;
    for parent in &material.chain {
        check::der("a certificate in the root's parent chain", parent, CERTIFICATE_BYTES_MAX)?;
    }
    material.sealed_key.as_ref().map_or(Ok(()), check_sealed_key)
}
