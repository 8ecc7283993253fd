//! Records signed leaves and issuers, and assigns DNS names to services.

use std::collections::BTreeSet;

use crate::{
    id::{NodeId, Revision},
    issuance::{
        Issuance,
        issuer::SignedIssuer,
        service_names::{NAMED_SERVICES_MAX, NameAssignment, ServiceNamesKey},
    },
    outcome::{Outcome, Rejection},
    spiffe::Name,
    state::{ApplyContext, State, check, replay::SERVICE_NAMES},
    x509::leaf_name::LeafName,
};

impl State {
    pub(super) fn record_issuance(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        issuance: &Issuance,
        names: &BTreeSet<LeafName>,
    ) -> Result<Outcome, Rejection> {
        if let Some(found) = self.issuance.log().find(&issuance.serial) {
            let is_duplicate = found.issuance.certificate == issuance.certificate;
            let taken = Rejection::SerialTaken { serial: issuance.serial };
            return if is_duplicate { Ok(Outcome::Recorded { sequence: found.sequence }) } else { Err(taken) };
        }

        self.issuance.check_leaf(change, &self.cluster, &self.roots, &self.revocation, proposer, issuance)?;
        self.check_grant(issuance)?;
        self.issuance.check_names_of_leaf(&self.cluster, issuance, names)?;
        self.issuance.check_quota(&self.cluster, &issuance.grant)?;

        let sequence = self.issuance.append_leaf(change, &self.revocation, issuance, names);
        self.access.extend_login_token(change, &self.cluster, &self.roots, &self.revisions, &issuance.grant);
        Ok(Outcome::Recorded { sequence })
    }

    pub(super) fn put_service_names(
        &mut self,
        change: &mut ApplyContext,
        expected: Revision,
        service: &Name,
        names: &BTreeSet<LeafName>,
        takes_over: bool,
    ) -> Result<Outcome, Rejection> {
        let what = || format!("the DNS name list of service `{service}`");
        self.cluster.require_primary("a service's DNS names")?;
        self.cluster.require_readers(&self.federation, SERVICE_NAMES)?;

        let former = self.issuance.named_services().for_service(service).cloned();
        let current = former.as_ref().map(|former| &former.names);
        if current == Some(names) || (current.is_none() && names.is_empty()) {
            return Ok(Outcome::Done);
        }

        let found = former.as_ref().filter(|former| !former.names.is_empty());
        check::unchanged(what(), expected, found.map_or_else(Revision::default, |found| found.modified))?;
        if former.as_ref().is_some_and(|former| former.modified == change.revision()) {
            return Err(change.same_entry_conflict(what()));
        }
        if former.is_none() {
            change.check_not_recreated(&what(), ServiceNamesKey::new(service).0)?;
        }

        self.issuance.check_name_list(&self.cluster, &self.federation, service, names)?;
        if !names.is_empty() {
            self.access.check_namespace(service.namespace())?;
        }

        let new: Vec<&LeafName> =
            names.iter().filter(|name| !current.is_some_and(|current| current.contains(*name))).collect();
        for name in &new {
            self.issuance.check_new_name(change, service, name, takes_over)?;
        }
        if let Some(ttl) = new.iter().find_map(|name| name.as_ttl()) {
            self.roots.ca_config().config.check_shorter_ttl("the service's lifetime", ttl)?;
        }

        // This must be the last check, so that a rejected command changes nothing. If the cleanup removes any record,
        // the limit check passes.
        if former.is_none() {
            self.issuance.prune_released_names(change);
            check::has_capacity("services with DNS names", self.issuance.named_services().count(), NAMED_SERVICES_MAX)?;
        }

        let remote_expiry = self.federation.remote_leaf_expiry(&self.cluster, &self.roots);
        self.issuance.assign_names(change, &self.cluster, &self.revocation, service, names, remote_expiry);

        let removed = former.iter().flat_map(|former| former.names.difference(names));
        let withdrawn: Vec<_> = removed.filter(|name| name.as_suffix().is_some()).cloned().collect();
        if !withdrawn.is_empty() {
            self.issuance.release_undelegated_names(
                change,
                &self.cluster,
                &self.revocation,
                service.namespace(),
                &withdrawn,
                remote_expiry,
            );
        }
        Ok(Outcome::Done)
    }

    pub(super) fn assign_delegated_names(
        &mut self,
        change: &mut ApplyContext,
        assignment: &NameAssignment,
    ) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("a service's DNS names")?;

        // A stale list would look like a change of the names that an operator has just assigned.
        let record = self.issuance.named_services().for_service(&assignment.service);
        if let Some(record) = record.filter(|record| !record.names.is_empty() && record.names != assignment.names) {
            check::unchanged("the service's DNS name list", assignment.expected, record.modified)?;
        }
        self.issuance.check_delegated(assignment, change.expiry_cutoff)?;

        self.put_service_names(
            change,
            assignment.expected,
            &assignment.service,
            &assignment.names,
            assignment.takes_over,
        )
    }

    /// Writes a service's DNS names from a backup. The caller must discard the state if this fails.
    pub(super) fn restore_service_names(
        &mut self,
        change: &mut ApplyContext,
        service: &Name,
        names: &BTreeSet<LeafName>,
    ) -> Result<(), Rejection> {
        self.cluster.require_primary("a service's DNS names")?;
        self.cluster.require_readers(&self.federation, SERVICE_NAMES)?;
        self.access.check_namespace(service.namespace())?;
        self.issuance.check_name_list(&self.cluster, &self.federation, service, names)?;

        let remote_expiry = self.federation.remote_leaf_expiry(&self.cluster, &self.roots);
        self.issuance.assign_names(change, &self.cluster, &self.revocation, service, names, remote_expiry);
        check::at_most("services with DNS names", self.issuance.named_services().count(), NAMED_SERVICES_MAX)
    }

    pub(super) fn record_issuer(
        &mut self,
        change: &mut ApplyContext,
        signed: &SignedIssuer,
    ) -> Result<Outcome, Rejection> {
        if let Some(issuer) = self.issuance.add_issuer(change, &self.cluster, &self.roots, &self.revocation, signed)? {
            self.revocation.begin_wait_for_crl(change, &self.cluster, issuer);
        }
        Ok(Outcome::Done)
    }
}
