//! Restricts a namespace administrator to the names under the namespace's DNS suffixes.

use std::collections::BTreeSet;

use super::IssuanceState;
use crate::{
    access::acl::namespace::{reserve, share},
    issuance::service_names::{AssignedNames, NAMED_SERVICES_MAX, NameAssignment, RELEASED_MAX},
    outcome::Rejection,
    spiffe::Name,
    state::{ApplyContext, ClusterState, RevocationState, check},
    time::Timestamp,
    x509::leaf_name::LeafName,
};

impl IssuanceState {
    /// Checks the rules that apply in addition to those for an operator's assignment.
    pub(in crate::state) fn check_delegated(
        &self,
        assignment: &NameAssignment,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let NameAssignment { service, names, .. } = assignment;
        let record = self.named_services.for_service(service);
        let current = record.map(|record| record.names.clone()).unwrap_or_default();

        self.check_under_suffix(service.namespace(), names.symmetric_difference(&current))?;
        if names.is_subset(&current) {
            return Ok(());
        }

        for name in names.difference(&current) {
            self.check_not_reserved(service, name, now)?;
        }

        match record.filter(|record| !record.is_obsolete(now)) {
            Some(record) => check_release_capacity(record, names, now),
            None => self.check_namespace_share(service.namespace(), now),
        }
    }

    /// Checks that all names are DNS names or wildcards under one of a namespace's suffixes.
    fn check_under_suffix<'a>(
        &self,
        namespace: &str,
        mut names: impl Iterator<Item = &'a LeafName>,
    ) -> Result<(), Rejection> {
        let suffixes = self.named_services.delegated_suffixes(namespace);
        let Some(name) = names.find(|name| !suffixes.iter().any(|suffix| suffix.delegates(name))) else {
            return Ok(());
        };

        let reason = format!(
            "changing {} needs operator:write; an administrator of `{namespace}` can change only the DNS names under \
             the suffixes that `carrack namespace delegate {namespace}` lists",
            name.describe()
        );
        Err(Rejection::GrantRefused { reason })
    }

    /// An administrator's `--take-over` applies neither to another namespace's names nor to a common name.
    fn check_not_reserved(&self, service: &Name, name: &LeafName, now: Timestamp) -> Result<(), Rejection> {
        let is_foreign = |other: &Name| other.namespace() != service.namespace();

        let mut conflicts = self.named_services.conflicts(service, name);
        if conflicts.any(|(owner, entry)| is_foreign(owner) || entry.as_common().is_some()) {
            return Err(check::invalid(name.describe(), "an operator has assigned it to another service"));
        }

        let Some((_, until)) = self.named_services.former_owner(name, is_foreign, now) else { return Ok(()) };
        let reason = format!(
            "certificates of another namespace may contain the name until {until}; only an operator can assign it \
             before then"
        );
        Err(check::invalid(name.describe(), reason))
    }

    fn check_namespace_share(&self, namespace: &str, now: Timestamp) -> Result<(), Rejection> {
        let obsolete: Vec<_> = self.named_services.obsolete(now).collect();

        let own_obsolete = obsolete.iter().filter(|record| record.service.namespace() == namespace).count();
        let own = self.named_services.count_in(namespace) - own_obsolete;
        check::has_capacity("services with DNS names in one namespace", own, share(NAMED_SERVICES_MAX))?;

        let unreserved = NAMED_SERVICES_MAX - reserve(NAMED_SERVICES_MAX);
        check::has_capacity(
            "services with DNS names (the rest is reserved for operators)",
            self.named_services.count() - obsolete.len(),
            unreserved,
        )
    }

    /// Releases a namespace's names under the `withdrawn` suffixes, unless a remaining suffix covers them.
    pub(in crate::state) fn release_undelegated_names(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        revocation: &RevocationState,
        namespace: &str,
        withdrawn: &[LeafName],
        remote_expiry: Timestamp,
    ) {
        let remaining = self.named_services.delegated_suffixes(namespace);
        let is_under = |suffixes: &[LeafName], name: &LeafName| suffixes.iter().any(|suffix| suffix.delegates(name));
        let is_released = |name: &LeafName| is_under(withdrawn, name) && !is_under(&remaining, name);

        let records = self.named_services.all().filter(|record| record.service.namespace() == namespace);
        let affected: Vec<_> = records.filter(|record| record.names.iter().any(is_released)).cloned().collect();
        for record in affected {
            let names = record.names.iter().filter(|name| !is_released(name)).cloned().collect();
            self.write_names(change, cluster, revocation, &record.service, names, remote_expiry);
        }
    }
}

/// Checks that every name could be released without evicting a reservation. After an eviction, another namespace could
/// get a name that is still in this service's certificates.
fn check_release_capacity(record: &AssignedNames, names: &BTreeSet<LeafName>, now: Timestamp) -> Result<(), Rejection> {
    let reserved = record.released.iter().filter(|(_, until)| **until > now).map(|(name, _)| name);
    let all: BTreeSet<_> = reserved.chain(&record.names).chain(names).collect();

    check::at_most("current and recently removed names of a service", all.len(), RELEASED_MAX)
}
