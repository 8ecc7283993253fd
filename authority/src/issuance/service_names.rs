//! The DNS names of services, which a leaf may contain in addition to its SPIFFE ID for clients that verify host names.
//! Each name belongs to exactly one service across all datacenters. A service can also have one common name, which is
//! owned like the DNS name with the same text. [`LeafName`] lists the other entries of a service's record.

mod host_index;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use self::host_index::HostIndex;
use crate::{
    id::Revision,
    outcome::Rejection,
    spiffe::{Identity, Name, SpiffeId, SpiffePath, service_name},
    time::Timestamp,
    x509::{
        dns_name::DnsName,
        leaf_name::{LeafName, leaf_names, only_dns_names},
    },
};

/// Maximum number of names of one service, and in one leaf.
pub const NAMES_MAX: usize = 32;
/// Maximum number of released names that are retained per service, so that the record fits in one replication update.
/// Above the limit, the names that expire first are dropped.
pub const RELEASED_MAX: usize = 4 * NAMES_MAX;
/// Maximum number of services that have DNS names, or whose released names may still be in unexpired leaves.
pub const NAMED_SERVICES_MAX: usize = 10_000;

/// Returns the service name under which a namespace's DNS suffixes are stored. A suffix grants nothing to a real
/// service with that name.
///
/// # Panics
/// Never panics, because the name is a valid constant.
pub fn delegation_holder(namespace: &Name) -> Name {
    Name::parse("service", "dns-delegation").expect("the name is valid").within(namespace)
}

/// A leaf requests a name that is not assigned to its identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameOwnershipError {
    #[error("{} is not assigned to {identity}; retry the request", .name.describe())]
    CommonName { name: LeafName, identity: Identity },
    #[error(
        "{} is not assigned to service `{service}`; assign it with `carrack service names {service} --ip {}`",
        .name.describe(), .name.value()
    )]
    Address { name: LeafName, service: Name },
    #[error(
        "the DNS name `{name}` is not assigned to service `{service}`; if no other service has it, assign it with \
         `carrack service names {service} --dns {}`",
        quote_for_shell(.name)
    )]
    DnsName { name: LeafName, service: Name },
    #[error("{} is not allowed: only services can have DNS names, and {identity} is not a service", .name.describe())]
    NotAService { name: LeafName, identity: Identity },
    /// The feature level is too low for `localhost` in an agent's certificate.
    #[error(transparent)]
    FeatureLevel(Rejection),
}

fn quote_for_shell(name: &LeafName) -> String {
    if name.is_wildcard() { format!("'{name}'") } else { name.to_string() }
}

/// A fixed-size key for a service's DNS names, used in change histories and replication cursors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename = "NamedKey")]
pub struct ServiceNamesKey(pub Uuid);

impl ServiceNamesKey {
    /// Computes the key for a service: the first 128 bits of the SHA-256 of a domain separation tag and the service
    /// name.
    pub fn new(service: &Name) -> Self {
        let digest: [u8; 32] =
            Sha256::new().chain_update(b"carrack names v1\0").chain_update(service.as_str()).finalize().into();

        let mut half = [0; 16];
        half.copy_from_slice(&digest[..16]);
        Self(Uuid::from_bytes(half))
    }
}

/// The stored form of [`AssignedNames`] without a common name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceNames {
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    pub names: BTreeSet<DnsName>,
    pub released: BTreeMap<DnsName, Timestamp>,
    pub created: Revision,
    pub modified: Revision,
}

impl From<&ServiceNames> for AssignedNames {
    fn from(ServiceNames { service, names, released, created, modified }: &ServiceNames) -> Self {
        let released = released.iter().map(|(name, until)| (name.into(), *until)).collect();
        Self { service: service.clone(), names: leaf_names(names), released, created: *created, modified: *modified }
    }
}

/// Replaces the names of a service. The fields are those of [`Command::PutServiceNames`](crate::Command).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameAssignment {
    pub expected: Revision,
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    pub names: BTreeSet<LeafName>,
    pub takes_over: bool,
}

/// The DNS names and the common name of one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedNames {
    /// The service name, including its namespace.
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    pub names: BTreeSet<LeafName>,
    /// The names that the service has released, each with the time until which its leaves may still contain the name.
    pub released: BTreeMap<LeafName, Timestamp>,
    pub created: Revision,
    /// The revision of the last change. Leaves issued before it may contain different names.
    pub modified: Revision,
}

impl AssignedNames {
    pub fn key(&self) -> ServiceNamesKey {
        ServiceNamesKey::new(&self.service)
    }

    pub fn common_name(&self) -> Option<&LeafName> {
        self.names.iter().find(|name| name.as_common().is_some())
    }

    /// Returns the service's own leaf lifetime.
    pub fn ttl(&self) -> Option<Duration> {
        self.names.iter().find_map(LeafName::as_ttl)
    }

    /// Returns whether the service's certificates may contain a name.
    pub fn permits(&self, name: &LeafName) -> bool {
        self.names.iter().any(|own| own.permits(name))
    }

    /// Returns the record in its released form, or `None` if it has anything but plain DNS names.
    pub fn only_dns_names(&self) -> Option<ServiceNames> {
        let released = self.released.iter().map(|(name, until)| Some((name.to_dns()?, *until)));
        Some(ServiceNames {
            service: self.service.clone(),
            names: only_dns_names(&self.names)?,
            released: released.collect::<Option<_>>()?,
            created: self.created,
            modified: self.modified,
        })
    }

    /// Returns whether the record can be deleted, because it has no names and all its released names have expired.
    pub(crate) fn is_obsolete(&self, now: Timestamp) -> bool {
        self.obsolete_at().is_some_and(|obsolete_at| obsolete_at <= now)
    }

    /// Returns the time from which the record is obsolete, or `None` while it has names.
    fn obsolete_at(&self) -> Option<Timestamp> {
        self.names.is_empty().then(|| self.released.values().copied().max().unwrap_or_default())
    }
}

/// The DNS names of all services. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug, Default)]
pub struct NamedServices {
    pub(crate) by_key: OrdMap<ServiceNamesKey, Arc<AssignedNames>>,
    /// The owner of each [`LeafName::host`].
    owners: OrdMap<String, ServiceNamesKey>,
    by_change: OrdSet<(Revision, ServiceNamesKey)>,
    by_host: HostIndex,
    /// The records without names, by [`AssignedNames::obsolete_at`].
    by_expiry: OrdSet<(Timestamp, ServiceNamesKey)>,
    /// The records that have a DNS suffix.
    delegations: OrdSet<ServiceNamesKey>,
    namespace_counts: OrdMap<String, usize>,
}

impl NamedServices {
    pub(crate) fn put(&mut self, record: Arc<AssignedNames>) {
        let key = record.key();
        self.delete(key);

        for name in record.names.iter().filter(|name| name.is_exclusive()) {
            self.owners.insert(name.host().into(), key);
        }
        if let Some(obsolete_at) = record.obsolete_at() {
            self.by_expiry.insert((obsolete_at, key));
        }
        if record.names.iter().any(|name| name.as_suffix().is_some()) {
            self.delegations.insert(key);
        }

        *self.namespace_counts.entry(record.service.namespace().into()).or_default() += 1;
        self.by_host.insert(key, &record);
        self.by_change.insert((record.modified, key));
        self.by_key.insert(key, record);
    }

    pub(crate) fn delete(&mut self, key: ServiceNamesKey) -> Option<Arc<AssignedNames>> {
        let removed = self.by_key.remove(&key)?;

        for name in &removed.names {
            // During a full sync, another service may already own the name.
            if self.owners.get(name.host()) == Some(&key) {
                self.owners.remove(name.host());
            }
        }
        if let Some(obsolete_at) = removed.obsolete_at() {
            self.by_expiry.remove(&(obsolete_at, key));
        }

        let namespace = removed.service.namespace();
        if let Some(count) = self.namespace_counts.remove(namespace).filter(|count| *count > 1) {
            self.namespace_counts.insert(namespace.into(), count - 1);
        }

        self.delegations.remove(&key);
        self.by_host.remove(key, &removed);
        self.by_change.remove(&(removed.modified, key));

        Some(removed)
    }

    pub fn for_service(&self, service: &Name) -> Option<&Arc<AssignedNames>> {
        // Most datacenters have no records, so each leaf would hash its service's name in vain.
        if self.by_key.is_empty() {
            return None;
        }

        self.find_by_key(ServiceNamesKey::new(service))
    }

    pub fn for_identity(&self, identity: &Identity) -> Option<&Arc<AssignedNames>> {
        match identity {
            Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => self.for_service(service),
            _ => None,
        }
    }

    /// Returns the DNS suffixes that are delegated to a namespace.
    pub fn delegated_suffixes(&self, namespace: &str) -> Vec<LeafName> {
        let record = Name::parse_namespace(namespace).ok().and_then(|name| self.for_service(&delegation_holder(&name)));
        record.iter().flat_map(|record| &record.names).filter(|name| name.as_suffix().is_some()).cloned().collect()
    }

    /// Returns the namespaces that have DNS suffixes.
    pub fn delegated_namespaces(&self) -> impl Iterator<Item = Name> {
        let holders = self.delegations.iter().filter_map(|key| self.by_key.get(key));
        holders.filter_map(|record| Name::parse_namespace(record.service.namespace()).ok())
    }

    /// Returns the current entries that keep `service` from having `name`, each with its service. A suffix does not
    /// conflict with anything in its own namespace.
    pub fn conflicts<'a>(
        &'a self,
        service: &'a Name,
        name: &'a LeafName,
    ) -> impl Iterator<Item = (&'a Name, &'a LeafName)> {
        let others = self.possibly_overlapping(name).filter(move |record| record.service != *service);
        let entries = others.flat_map(|record| record.names.iter().map(move |entry| (&record.service, entry)));

        entries.filter(move |(owner, entry)| {
            let has_suffix = name.as_suffix().or(entry.as_suffix()).is_some();
            entry.overlaps(name) && !(has_suffix && owner.namespace() == service.namespace())
        })
    }

    pub fn find_by_key(&self, key: ServiceNamesKey) -> Option<&Arc<AssignedNames>> {
        self.by_key.get(&key)
    }

    /// Returns the record of the service that owns `name`.
    pub fn owner(&self, name: &LeafName) -> Option<&Arc<AssignedNames>> {
        self.by_key.get(self.owners.get(name.host())?)
    }

    /// Finds a service that has released a name that overlaps `name`, and may still have unexpired leaves with it.
    /// Returns its record and the time until which that is possible.
    pub fn former_owner(
        &self,
        name: &LeafName,
        is_candidate: impl Fn(&Name) -> bool,
        now: Timestamp,
    ) -> Option<(&Arc<AssignedNames>, Timestamp)> {
        let others = self.possibly_overlapping(name).filter(|record| is_candidate(&record.service));
        let released = others.flat_map(|record| {
            let overlapping = record.released.iter().filter(|(other, _)| other.overlaps(name));
            overlapping.map(move |(_, until)| (record, *until))
        });
        released.filter(|(_, until)| *until > now).max_by_key(|(_, until)| *until)
    }

    /// Returns at least the records with a current or released entry that overlaps `name`. They are ordered by key,
    /// because a rejection names the first conflict, and must be the same in every release.
    fn possibly_overlapping<'a>(&'a self, name: &LeafName) -> impl Iterator<Item = &'a Arc<AssignedNames>> + use<'a> {
        self.by_host.candidates(name).into_iter().filter_map(|key| self.by_key.get(&key))
    }

    /// Returns the records that can be deleted, ordered by key.
    pub(crate) fn obsolete(&self, now: Timestamp) -> impl Iterator<Item = &Arc<AssignedNames>> {
        let expired = self.by_expiry.iter().take_while(|(obsolete_at, _)| *obsolete_at <= now);
        let keys: BTreeSet<_> = expired.map(|(_, key)| key).collect();
        keys.into_iter().filter_map(|key| self.by_key.get(key))
    }

    /// Returns the number of records in a namespace, including obsolete ones.
    pub(crate) fn count_in(&self, namespace: &str) -> usize {
        self.namespace_counts.get(namespace).copied().unwrap_or_default()
    }

    /// Returns all records, ordered by key.
    pub fn all(&self) -> impl Iterator<Item = &Arc<AssignedNames>> {
        self.by_key.values()
    }

    /// Returns the records whose keys sort after `key`, in order.
    pub fn after(&self, key: Option<ServiceNamesKey>) -> impl Iterator<Item = &Arc<AssignedNames>> {
        let start = key.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_key.range((start, Bound::Unbounded)).map(|(_, record)| record)
    }

    /// Returns all records, most recently changed first.
    pub fn latest(&self) -> impl Iterator<Item = &Arc<AssignedNames>> {
        self.by_change.iter().rev().filter_map(|(_, key)| self.by_key.get(key))
    }

    pub fn count(&self) -> usize {
        self.by_key.len()
    }
}

#[cfg(test)]
mod tests;
