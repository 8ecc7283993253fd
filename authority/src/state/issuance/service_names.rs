//! Applies commands that assign DNS names to services. They are written in the primary, and secondaries replicate them
//! as part of the policies table.

use std::{collections::BTreeSet, sync::Arc};

use super::IssuanceState;
use crate::{
    access::acl::PolicyId,
    federation::{Page, Table},
    issuance::{
        Grant, Issuance,
        service_names::{
            AssignedNames, NAMED_SERVICES_MAX, NAMES_MAX, NameOwnershipError, NamedServices, RELEASED_MAX,
            ServiceNamesKey,
        },
    },
    outcome::{Rejection, WatchKey},
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    state::{
        ApplyContext, ClusterState, FederationState, RevocationState, check,
        replay::{AGENT_HTTPS, COMMON_NAMES, EXTENDED_NAMES},
    },
    time::Timestamp,
    x509::{
        dns_name::{DnsName, LOCALHOST},
        leaf_name::LeafName,
    },
};

impl IssuanceState {
    /// Returns the DNS names assigned to services.
    pub const fn named_services(&self) -> &NamedServices {
        &self.named_services
    }

    pub(in crate::state) fn check_name_list(
        &self,
        cluster: &ClusterState,
        federation: &FederationState,
        service: &Name,
        names: &BTreeSet<LeafName>,
    ) -> Result<(), Rejection> {
        check::at_most("DNS names of a service", names.len(), NAMES_MAX)?;
        let common = Vec::from_iter(names.iter().filter(|name| name.as_common().is_some()));
        check::at_most("common names of a service", common.len(), 1)?;
        check::at_most("lifetimes of a service", names.iter().filter_map(LeafName::as_ttl).count(), 1)?;

        let former = self.named_services.for_service(service);
        for name in names.iter().filter(|name| former.is_none_or(|former| !former.names.contains(*name))) {
            if name.to_dns().is_none() {
                let level = if name.as_common().is_some() { COMMON_NAMES } else { EXTENDED_NAMES };
                cluster.require(level)?;
                cluster.require_datacenters(federation, level)?;
            }
        }
        Ok(())
    }

    /// Replaces a service's DNS names, and removes them from the other services that have them.
    pub(in crate::state) fn assign_names(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        revocation: &RevocationState,
        service: &Name,
        names: &BTreeSet<LeafName>,
        remote_expiry: Timestamp,
    ) {
        for name in names {
            if let Some(owner) = self.named_services.owner(name).filter(|owner| owner.service != *service).cloned() {
                let remaining = owner.names.iter().filter(|other| other.host() != name.host()).cloned().collect();
                self.write_names(change, cluster, revocation, &owner.service, remaining, remote_expiry);
            }
        }

        self.write_names(change, cluster, revocation, service, names.clone(), remote_expiry);
    }

    /// Checks that a DNS name can be assigned to `service`. A name belongs to one service. Reassigning it requires
    /// `takes_over` while another service owns it or may still have certificates with it.
    pub(in crate::state) fn check_new_name(
        &self,
        change: &ApplyContext,
        service: &Name,
        name: &LeafName,
        takes_over: bool,
    ) -> Result<(), Rejection> {
        let refused = |reason: String| Err(check::invalid(name.describe(), reason));
        if name.host().replace('*', "any").parse().and_then(DnsName::into_linkerd).is_ok() {
            return refused("the name has the form of a Linkerd proxy's identity".into());
        }

        // Only the same name can be taken over. Taking a part of a wildcard or a suffix would remove all of it.
        let is_movable = |entry: &LeafName| name.is_exclusive() && entry.host() == name.host();
        if let Some((owner, entry)) = self.named_services.conflicts(service, name).find(|(_, entry)| !is_movable(entry))
        {
            let owner = match entry.as_suffix() {
                Some(_) => format!("the namespace `{}`", owner.namespace()),
                None => format!("service `{owner}`"),
            };
            return refused(format!("it overlaps {} of {owner}; remove that first", entry.describe()));
        }
        if !name.is_exclusive() {
            return Ok(());
        }

        if let Some(owner) = self.named_services.owner(name) {
            if owner.service == *service {
                return Ok(());
            }
            if !takes_over {
                return refused(format!(
                    "the name belongs to service `{}`; use `--take-over` to move it to `{service}` (existing \
                                 certificates keep the name until they expire)",
                    owner.service
                ));
            }
            if owner.modified == change.revision() {
                return Err(change.same_entry_conflict(format!("the DNS name list of service `{}`", owner.service)));
            }
            return Ok(());
        }

        let former = self.named_services.former_owner(name, |other| other != service, change.expiry_cutoff);
        match former.filter(|_| !takes_over) {
            Some((former, until)) => refused(format!(
                "certificates of service `{}` may contain the name until {until}; use `--take-over` to assign the \
                 name to `{service}` before then",
                former.service
            )),
            None => Ok(()),
        }
    }

    /// Writes a service's DNS names. Removed names are remembered for as long as the service's certificates may contain
    /// them. `remote_expiry` is the latest expiry of a certificate from another datacenter.
    pub(super) fn write_names(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        revocation: &RevocationState,
        service: &Name,
        names: BTreeSet<LeafName>,
        remote_expiry: Timestamp,
    ) {
        let former = self.named_services.for_service(service).cloned();
        let created = former.as_ref().map_or(change.revision(), |former| former.created);
        let mut released = former.as_ref().map(|former| former.released.clone()).unwrap_or_default();

        let removed = former.iter().flat_map(|former| former.names.difference(&names));
        for name in removed.filter(|name| name.is_exclusive()) {
            released.insert(
                name.clone(),
                self.last_expiry_with_name(cluster, revocation, service, name).max(remote_expiry),
            );
        }

        released.retain(|name, until| *until > change.expiry_cutoff && !names.contains(name));
        while released.len() > RELEASED_MAX
            && let Some(first) = released.iter().min_by_key(|(_, until)| **until).map(|(name, _)| name.clone())
        {
            released.remove(&first);
        }

        let record = AssignedNames { service: service.clone(), names, released, created, modified: change.revision() };
        let key = record.key();
        if record.is_obsolete(change.expiry_cutoff) {
            self.remove_service_names(change, key);
            return;
        }

        change.record_for_replication(Table::Policies, key.0);
        self.named_services.put(Arc::new(record));
        change.touch(WatchKey::ServiceNames);
    }

    fn remove_service_names(&mut self, change: &mut ApplyContext, key: ServiceNamesKey) {
        if let Some(deleted) = self.named_services.delete(key) {
            change.note_deletion(key.0, deleted.modified);
            change.record_for_replication(Table::Policies, key.0);
            change.touch(WatchKey::ServiceNames);
        }
    }

    /// Returns the latest time at which one of this datacenter's certificates of the service may contain the name.
    fn last_expiry_with_name(
        &self,
        cluster: &ClusterState,
        revocation: &RevocationState,
        service: &Name,
        name: &LeafName,
    ) -> Timestamp {
        let own = cluster.identity().map(|identity| {
            SpiffeId::service(identity.trust_domain.clone(), identity.datacenter.clone(), service.clone())
        });
        let own = own.map(|id| Arc::new(Identity::Spiffe(id)));

        let records = own.iter().flat_map(|identity| self.issuances.for_identity(identity));
        let named = records.filter(|record| {
            let has_name =
                self.issuances.names_of(record.sequence).is_some_and(|names| names.iter().any(|own| name.permits(own)));
            let revoked = revocation.revoked_leaves().find_by_serial(&record.issuance.serial);
            has_name && revoked.is_none_or(|revoked| revoked.until < record.issuance.not_after)
        });
        named.map(|record| record.issuance.not_after).max().unwrap_or_default()
    }

    /// Deletes the records of services that have no DNS names and no unexpired certificates with released names.
    pub(in crate::state) fn prune_released_names(&mut self, change: &mut ApplyContext) {
        let obsolete = self.named_services.obsolete(change.expiry_cutoff);
        let obsolete: Vec<ServiceNamesKey> = obsolete.map(|record| record.key()).collect();
        for key in obsolete {
            self.remove_service_names(change, key);
        }
    }

    /// Releases the DNS names of all services in a deleted namespace.
    pub(super) fn release_names_in(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        revocation: &RevocationState,
        namespace: &str,
        remote_expiry: Timestamp,
    ) {
        let records = self.named_services.all().filter(|record| record.service.namespace() == namespace);
        let services: Vec<Name> = records.map(|record| record.service.clone()).collect();

        for service in &services {
            self.write_names(change, cluster, revocation, service, BTreeSet::new(), remote_expiry);
        }
    }

    /// Rejects a leaf with a DNS name that is not assigned to its service.
    pub(in crate::state) fn check_names_of_leaf(
        &self,
        cluster: &ClusterState,
        issuance: &Issuance,
        names: &BTreeSet<LeafName>,
    ) -> Result<(), Rejection> {
        check::at_most("DNS names in a certificate", names.len(), NAMES_MAX)?;
        let checked = self.check_names_of(cluster, &issuance.identity, &issuance.grant, names);
        checked.map_err(|error| Rejection::GrantRefused { reason: error.to_string() })
    }

    /// Checks that all of these DNS names are assigned to the identity, or that an agent requests `localhost` for its
    /// own certificate.
    pub fn check_names_of(
        &self,
        cluster: &ClusterState,
        identity: &Identity,
        grant: &Grant,
        names: &BTreeSet<LeafName>,
    ) -> Result<(), NameOwnershipError> {
        if matches!(grant, Grant::Agent(_)) && names.iter().map(LeafName::as_str).eq([LOCALHOST]) {
            return cluster.require(AGENT_HTTPS).map_err(NameOwnershipError::FeatureLevel);
        }

        let service = match identity {
            Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => Some(service),
            _ => None,
        };
        let own = service.and_then(|service| self.named_services.for_service(service));
        let foreign = names.iter().find(|name| !own.is_some_and(|own| own.permits(name)));
        let Some(name) = foreign.cloned() else { return Ok(()) };

        Err(match service.cloned() {
            _ if name.as_common().is_some() => NameOwnershipError::CommonName { name, identity: identity.clone() },
            Some(service) if name.as_dns().is_none() => NameOwnershipError::Address { name, service },
            Some(service) => NameOwnershipError::DnsName { name, service },
            None => NameOwnershipError::NotAService { name, identity: identity.clone() },
        })
    }

    pub(in crate::state) fn check_replicated_names(&self, put: &[AssignedNames]) -> Result<(), Rejection> {
        // Allow twice the limit: during a full resync, records that the primary has deleted may still be present here.
        let new = put.iter().filter(|record| self.named_services.for_service(&record.service).is_none()).count();
        check::at_most("services with DNS names", self.named_services.count() + new, 2 * NAMED_SERVICES_MAX)?;

        put.iter().try_for_each(|record| {
            check::at_most("DNS names of a service", record.names.len(), NAMES_MAX)?;
            check::at_most("released DNS names of a service", record.released.len(), RELEASED_MAX)
        })
    }

    /// Applies replicated changes to services' DNS names. `deleted` also contains the IDs of policies and roles.
    pub(in crate::state) fn replicate_names(
        &mut self,
        change: &mut ApplyContext,
        page: Option<&Page>,
        put: &[AssignedNames],
        deleted: &[PolicyId],
    ) {
        let mut obsolete: Vec<ServiceNamesKey> = deleted.iter().map(|id| ServiceNamesKey(id.0)).collect();
        if let Some(page) = page {
            let stored = self.named_services.after(page.after.map(ServiceNamesKey)).map(|record| record.key());
            let stored = stored.take_while(|key| page.contains(key.0));
            obsolete.extend(stored.filter(|key| put.iter().all(|record| record.key() != *key)));
        }
        for key in obsolete {
            if self.named_services.delete(key).is_some() {
                change.touch(WatchKey::ServiceNames);
            }
        }

        for received in put {
            let found = self.named_services.for_service(&received.service).cloned();
            let created = found.as_ref().map_or(change.revision(), |found| found.created);
            let modified = found.as_ref().map_or(change.revision(), |found| found.modified);
            let mut record = AssignedNames { created, modified, ..received.clone() };
            if found.as_deref() == Some(&record) {
                continue;
            }

            record.modified = change.revision();
            self.named_services.put(Arc::new(record));
            change.touch(WatchKey::ServiceNames);
        }
    }
}
