//! Finds the services whose names can overlap a name, so that an assignment does not scan every service.

use std::collections::BTreeSet;

use imbl::OrdSet;
use uuid::Uuid;

use super::{AssignedNames, ServiceNamesKey};
use crate::x509::leaf_name::LeafName;

/// The current and released host names, wildcards and suffixes of each service. Their text is reversed, so that the
/// names below a domain are adjacent.
#[derive(Clone, Debug, Default)]
pub(super) struct HostIndex(OrdSet<(String, ServiceNamesKey)>);

impl HostIndex {
    pub(super) fn insert(&mut self, key: ServiceNamesKey, record: &AssignedNames) {
        self.0.extend(reversed_hosts(record).map(|host| (host, key)));
    }

    pub(super) fn remove(&mut self, key: ServiceNamesKey, record: &AssignedNames) {
        for host in reversed_hosts(record) {
            self.0.remove(&(host, key));
        }
    }

    /// Returns a superset of the services that have an entry for which [`LeafName::overlaps`] holds.
    pub(super) fn candidates(&self, name: &LeafName) -> BTreeSet<ServiceNamesKey> {
        let host = name.value();
        let parents = host.match_indices('.').map(|(dot, _)| &host[dot + 1..]);
        let wildcard = parents.clone().next().map(|parent| format!("*.{parent}"));
        let mut keys = BTreeSet::new();

        // The entries that can cover the name: the same name, a wildcard for it, and a suffix above it.
        for covering in parents.chain([host]).chain(wildcard.as_deref()) {
            let covering = reverse(covering);
            keys.extend(self.starting_at(&covering).take_while(|(other, _)| *other == covering).map(|(_, key)| *key));
        }

        // The entries that a wildcard or a suffix can cover.
        if let Some(domain) = name.as_suffix().or(host.strip_prefix("*.")) {
            let prefix = reverse(&format!(".{domain}"));
            let below = self.starting_at(&prefix).take_while(|(other, _)| other.starts_with(&prefix));
            keys.extend(below.map(|(_, key)| *key));
        }

        keys
    }

    fn starting_at(&self, reversed_host: &str) -> impl Iterator<Item = &(String, ServiceNamesKey)> {
        self.0.range((reversed_host.to_owned(), ServiceNamesKey(Uuid::nil()))..)
    }
}

fn reversed_hosts(record: &AssignedNames) -> impl Iterator<Item = String> {
    let entries = record.names.iter().chain(record.released.keys());
    entries.filter(|entry| entry.is_exclusive() || entry.as_suffix().is_some()).map(|entry| reverse(entry.value()))
}

fn reverse(text: &str) -> String {
    text.chars().rev().collect()
}
