//! Applies the commands that request and record issuers. A server submits a CSR, and the certificate that the leader
//! signs is recorded if it matches the request and the root.

use std::sync::Arc;

use super::IssuanceState;
use crate::{
    id::{KeyId, NodeId},
    issuance::issuer::{ISSUERS_MAX, ISSUERS_PER_SERVER_MAX, Issuer, IssuerPhase, IssuerRequest, SignedIssuer},
    key::{CERTIFICATE_BYTES_MAX, REQUEST_BYTES_MAX},
    outcome::{Outcome, Rejection, WatchKey},
    revocation::exposure::IssuerSummary,
    roots::root::Root,
    state::{ApplyContext, ClusterState, RevocationState, RootsState, check},
    time::Timestamp,
};

impl IssuanceState {
    pub fn issuer(&self, id: &KeyId) -> Option<&Arc<Issuer>> {
        self.issuers.get(id)
    }

    /// Returns all unexpired issuers, ordered by ID.
    pub fn issuers(&self) -> impl Iterator<Item = &Arc<Issuer>> {
        self.issuers.values()
    }

    /// Returns the pending requests for issuers, ordered by node ID.
    pub fn issuer_requests(&self) -> impl Iterator<Item = &Arc<IssuerRequest>> {
        self.issuer_requests.values()
    }

    /// Returns whether a server has a live, unexpired issuer under a root.
    pub fn has_issuer(&self, cluster: &ClusterState, node: NodeId, root: &KeyId) -> bool {
        self.issuers.values().any(|issuer| {
            issuer.node == node
                && issuer.root == *root
                && issuer.phase == IssuerPhase::Live
                && issuer.not_after > cluster.now()
        })
    }

    pub(in crate::state) fn current_issuers<'a>(
        &'a self,
        cluster: &'a ClusterState,
    ) -> impl Iterator<Item = IssuerSummary> {
        let own = cluster.identity().into_iter().flat_map(|identity| {
            self.issuers().map(|issuer| (issuer.id, issuer.root, &identity.datacenter, issuer.node, issuer.not_after))
        });
        let remote = self
            .remote_issuers()
            .map(|issuer| (issuer.id, issuer.root, &issuer.datacenter, issuer.node, issuer.not_after));

        own.chain(remote).map(|(id, root, datacenter, node, not_after)| IssuerSummary {
            id,
            root,
            datacenter: datacenter.clone(),
            node,
            not_after,
        })
    }

    pub(in crate::state) fn request_issuer(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        revocation: &RevocationState,
        proposer: NodeId,
        request: &IssuerRequest,
    ) -> Result<Outcome, Rejection> {
        check::proposed_by_self(request.node, proposer)?;
        cluster.require_member(request.node)?;
        if let Some(own) = cluster.identity() {
            revocation.check_may_have_issuer(&own.datacenter, request.node)?;
        }
        check::der("the CSR for an issuer", &request.csr, REQUEST_BYTES_MAX)?;
        roots.signing_root(&request.root)?;

        if self.issuer_requests.get(&request.node).is_some_and(|found| found.csr == request.csr) {
            return Ok(Outcome::Done);
        }

        let mut others = self.issuer_requests.values().filter(|other| other.node != request.node);
        if self.issuers.contains_key(&request.key) || others.any(|other| other.key == request.key) {
            return Err(Rejection::AlreadyExists { what: format!("an issuer with the key {}", request.key) });
        }
        let own = self.issuers.values().filter(|issuer| issuer.node == request.node).count();
        check::has_capacity("unexpired issuers of one server", own, ISSUERS_PER_SERVER_MAX)?;

        let request = IssuerRequest { revision: change.revision(), ..request.clone() };
        self.issuer_requests.insert(request.node, Arc::new(request));
        change.touch(WatchKey::Issuers);
        Ok(Outcome::Done)
    }

    /// Stores the issuer that a server has requested. Returns its ID, or `None` if it is already stored.
    pub(in crate::state) fn add_issuer(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        roots: &RootsState,
        revocation: &RevocationState,
        signed: &SignedIssuer,
    ) -> Result<Option<KeyId>, Rejection> {
        let is_duplicate =
            |issuer: &&Arc<Issuer>| issuer.node == signed.node && issuer.certificate == signed.certificate;
        if self.issuers.values().find(is_duplicate).is_some() {
            return Ok(None);
        }
        if cluster.is_halted() {
            return Err(Rejection::Halted);
        }

        let request = self.issuer_requests.get(&signed.node).cloned();
        let request =
            request.ok_or_else(|| check::not_found(format!("the issuer request of server {}", signed.node)))?;
        check::unchanged(format!("the issuer request of server {}", signed.node), signed.expected, request.revision)?;
        check::has_capacity("issuers", self.issuers.len(), ISSUERS_MAX)?;
        check::der("the issuer's certificate", &signed.certificate, CERTIFICATE_BYTES_MAX)?;

        let root = roots.signing_root(&request.root)?;
        let not_before = signed.not_before;
        let not_after = signed.not_after;
        self.check_issuer_dates(change, &root, not_before, not_after)?;

        self.replace_issuers(change, cluster, revocation, &request);
        let issuer = Issuer {
            id: request.key,
            node: signed.node,
            root: request.root,
            certificate: signed.certificate.clone(),
            key_kind: request.key_kind,
            not_before,
            not_after,
            phase: IssuerPhase::Live,
            created: change.revision(),
            modified: change.revision(),
        };
        self.issuers.insert(issuer.id, Arc::new(issuer));
        self.issuer_requests.remove(&signed.node);
        change.touch(WatchKey::Issuers);
        Ok(Some(request.key))
    }

    pub(super) fn check_issuer_dates(
        &self,
        change: &ApplyContext,
        root: &Root,
        not_before: Timestamp,
        not_after: Timestamp,
    ) -> Result<(), Rejection> {
        let is_within = not_before >= root.material.not_before && not_after <= root.material.not_after;
        if is_within && not_before <= not_after && not_after > change.now {
            return Ok(());
        }
        let reason = "it is not within the root's validity period, or the certificate has expired".into();
        Err(Rejection::DatesRefused { not_before, not_after, reason })
    }

    /// Retires the issuers that the requested one replaces. If verifiers enforce CRLs, the new issuer is pending, and
    /// the current one keeps signing until they have the new CRL.
    fn replace_issuers(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        revocation: &RevocationState,
        request: &IssuerRequest,
    ) {
        let must_wait = revocation.has_crl_subscribers(cluster);
        let crls = revocation.crls().clone();

        self.retire_issuers(change, |old| {
            (old.node, old.root) == (request.node, request.root) && (!must_wait || crls.is_pending(&old.id))
        });
    }

    pub(in crate::state) fn retire_issuers_of(&mut self, change: &mut ApplyContext, node: NodeId) {
        if self.issuer_requests.remove(&node).is_some() {
            change.touch(WatchKey::Issuers);
        }
        self.retire_issuers(change, |issuer| issuer.node == node);
    }

    /// Retires a revoked issuer. The issuer stops signing, and its server requests a new one.
    pub(in crate::state) fn retire_issuer(&mut self, change: &mut ApplyContext, id: &KeyId) {
        self.retire_issuers(change, |issuer| issuer.id == *id);
    }

    pub(in crate::state) fn retire_issuers(
        &mut self,
        change: &mut ApplyContext,
        should_retire: impl Fn(&Issuer) -> bool,
    ) {
        let live = self.issuers.values().filter(|issuer| issuer.phase == IssuerPhase::Live && should_retire(issuer));
        let live: Vec<_> = live.cloned().collect();

        for issuer in live {
            let mut issuer = Issuer::clone(&issuer);
            issuer.phase = IssuerPhase::Retired;
            issuer.modified = change.revision();
            self.issuers.insert(issuer.id, Arc::new(issuer));
            change.touch(WatchKey::Issuers);
        }
    }

    /// Removes the issuers and issuer requests under a root that is leaving the trust bundle.
    pub(in crate::state) fn remove_issuers_under(&mut self, change: &mut ApplyContext, root: &KeyId) {
        let issuers: Vec<KeyId> =
            self.issuers.values().filter(|issuer| issuer.root == *root).map(|issuer| issuer.id).collect();
        let requests: Vec<NodeId> =
            self.issuer_requests.values().filter(|request| request.root == *root).map(|request| request.node).collect();
        if !issuers.is_empty() || !requests.is_empty() {
            change.touch(WatchKey::Issuers);
        }

        for id in &issuers {
            self.issuers.remove(id);
        }
        for node in &requests {
            self.issuer_requests.remove(node);
        }
    }

    pub(in crate::state) fn expire_issuers(&mut self, change: &mut ApplyContext) {
        let cutoff = change.expiry_cutoff;
        let expired: Vec<KeyId> =
            self.issuers.values().filter(|issuer| issuer.not_after < cutoff).map(|issuer| issuer.id).collect();
        for id in expired {
            self.issuers.remove(&id);
            change.touch(WatchKey::Issuers);
        }
    }
}
