//! Records the issuers that the primary has signed for other datacenters.

use std::sync::Arc;

use super::IssuanceState;
use crate::{
    federation::{REMOTE_ISSUERS_MAX, REMOTE_ISSUERS_PER_SERVER_MAX, RemoteIssuer},
    id::KeyId,
    key::CERTIFICATE_BYTES_MAX,
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    state::{ApplyContext, ClusterState, FederationState, RevocationState, RootsState, check},
};

impl IssuanceState {
    /// Returns the unexpired issuers that were signed for other datacenters, ordered by ID.
    pub fn remote_issuers(&self) -> impl Iterator<Item = &Arc<RemoteIssuer>> {
        self.remote_issuers.values()
    }

    pub fn remote_issuer(&self, id: &KeyId) -> Option<&Arc<RemoteIssuer>> {
        self.remote_issuers.get(id)
    }

    /// Removes the records of other datacenters' issuers under a root that is leaving the trust bundle.
    pub(in crate::state) fn remove_remote_issuers_under(&mut self, change: &mut ApplyContext, root: &KeyId) {
        let ids: Vec<KeyId> =
            self.remote_issuers.values().filter(|issuer| issuer.root == *root).map(|issuer| issuer.id).collect();
        if !ids.is_empty() {
            change.touch(WatchKey::RemoteIssuers);
        }

        for id in &ids {
            self.remote_issuers.remove(id);
        }
    }

    pub(in crate::state) fn record_remote_issuer(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        roots: &RootsState,
        revocation: &RevocationState,
        issuer: &RemoteIssuer,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("an issuer for another datacenter")?;
        if let Some(found) = self.remote_issuers.get(&issuer.id) {
            let is_duplicate = found.certificate == issuer.certificate && found.datacenter == issuer.datacenter;
            return if is_duplicate {
                Ok(Outcome::Done)
            } else {
                Err(Rejection::AlreadyExists { what: format!("an issuer with the key {}", issuer.id) })
            };
        }

        if cluster.is_halted() {
            return Err(Rejection::Halted);
        }
        if federation.datacenter(&issuer.datacenter).is_none() {
            return Err(check::not_found(format!("the datacenter `{}`", issuer.datacenter)));
        }
        revocation.check_may_have_issuer(&issuer.datacenter, issuer.node)?;
        if !federation.has_reported_server(&issuer.datacenter, issuer.node) {
            let node = issuer.node;
            let datacenter = &issuer.datacenter;
            return Err(check::not_found(format!(
                "server {node} in the server list reported by datacenter `{datacenter}`"
            )));
        }
        if self.issuers.contains_key(&issuer.id) || self.issuer_requests.values().any(|other| other.key == issuer.id) {
            return Err(Rejection::AlreadyExists { what: format!("an issuer with the key {}", issuer.id) });
        }

        let of_datacenter = || self.remote_issuers.values().filter(|other| other.datacenter == issuer.datacenter);
        let of_server = of_datacenter().filter(|other| other.node == issuer.node);
        check::has_capacity("unexpired issuers of one datacenter", of_datacenter().count(), REMOTE_ISSUERS_MAX)?;
        check::has_capacity(
            "unexpired issuers of one server in another datacenter",
            of_server.count(),
            REMOTE_ISSUERS_PER_SERVER_MAX,
        )?;

        check::der("the issuer's certificate", &issuer.certificate, CERTIFICATE_BYTES_MAX)?;
        let root = roots.signing_root(&issuer.root)?;
        self.check_issuer_dates(change, &root, issuer.not_before, issuer.not_after)?;

        let issuer = RemoteIssuer { created: change.revision(), ..issuer.clone() };
        self.remote_issuers.insert(issuer.id, Arc::new(issuer));
        change.touch(WatchKey::RemoteIssuers);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn merge_issuers(
        &mut self,
        change: &mut ApplyContext,
        roots: &RootsState,
        name: &Name,
        issuers: &[RemoteIssuer],
    ) -> Result<(), Rejection> {
        for issuer in issuers {
            check::der("an issuer's certificate", &issuer.certificate, CERTIFICATE_BYTES_MAX)?;
        }

        let is_new = |id: &KeyId| !self.remote_issuers.contains_key(id) && !self.issuers.contains_key(id);
        let recorded = self.remote_issuers().filter(|issuer| issuer.datacenter == *name).count();
        let capacity = REMOTE_ISSUERS_MAX.saturating_sub(recorded);
        let new = issuers.iter().filter(|issuer| is_new(&issuer.id) && roots.mesh().find(&issuer.root).is_some());

        for issuer in Vec::from_iter(new.take(capacity)) {
            let issuer = RemoteIssuer { datacenter: name.clone(), created: change.revision(), ..issuer.clone() };
            self.remote_issuers.insert(issuer.id, Arc::new(issuer));
            change.touch(WatchKey::RemoteIssuers);
        }
        Ok(())
    }

    pub(in crate::state) fn expire_remote_issuers(&mut self, change: &mut ApplyContext) {
        let expired = self.remote_issuers.values().filter(|issuer| issuer.not_after < change.expiry_cutoff);

        for id in Vec::from_iter(expired.map(|issuer| issuer.id)) {
            self.remote_issuers.remove(&id);
            change.touch(WatchKey::RemoteIssuers);
        }
    }
}
