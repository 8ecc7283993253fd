//! Indexed storage for a datacenter's intentions. The cost of a query for one destination depends only on that
//! destination's intentions.
//!
//! Destinations are case-insensitive for authorization, reads and writes. Older releases could store one destination
//! under several spellings, so each spelling has its own entry until the leader merges them.

use std::{iter, ops::Bound, sync::Arc};

use imbl::{OrdMap, OrdSet};
use uuid::Uuid;

use super::{Intention, IntentionKey, Party, Source};
use crate::{access::acl::namespace::NamespaceCounts, spiffe::Name};

/// All intentions of a datacenter. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug, Default)]
pub struct Intentions {
    /// The intentions, grouped by destination. A destination without intentions has no entry.
    by_destination: OrdMap<Party, Destination>,
    /// The destinations that contain uppercase letters, indexed by their lowercase form.
    capitals: OrdMap<Party, OrdSet<Party>>,
    /// The destinations that are ports, indexed by their service's name in lowercase.
    ports: OrdMap<Name, OrdSet<Party>>,
    destinations_of: OrdMap<Party, OrdSet<Party>>,
    pub(crate) by_key: OrdMap<IntentionKey, Arc<Intention>>,
    by_legacy_id: OrdMap<Uuid, IntentionKey>,
    counts: NamespaceCounts,
}

/// The intentions of one destination.
#[derive(Clone, Debug, Default)]
struct Destination {
    by_source: OrdMap<Party, Arc<Intention>>,
    bytes: usize,
}

impl Intentions {
    pub(crate) fn put(&mut self, intention: Arc<Intention>) {
        let key = intention.key();
        self.delete(key);

        let destination = intention.destination.clone();
        let source = intention.source.clone();
        if let Some(id) = intention.legacy_id {
            self.by_legacy_id.insert(id, key);
        }
        self.destinations_of.entry(source.clone()).or_default().insert(destination.clone());
        self.by_key.insert(key, intention.clone());
        self.counts.add(destination.namespace(), 1);

        let lowercase = destination.to_lowercase();
        if lowercase != destination {
            self.capitals.entry(lowercase).or_default().insert(destination.clone());
        }

        if let Party::Port(port) = &destination {
            self.ports.entry(port.service().clone()).or_default().insert(destination.clone());
        }

        let entry = self.by_destination.entry(destination).or_default();
        entry.bytes += intention.bytes();
        entry.by_source.insert(source, intention);
    }

    pub(crate) fn delete(&mut self, key: IntentionKey) -> Option<Arc<Intention>> {
        let intention = self.by_key.remove(&key)?;
        let destination = &intention.destination;
        let source = &intention.source;
        self.counts.add(destination.namespace(), -1);

        if let Some(entry) = self.by_destination.get_mut(destination)
            && entry.by_source.remove(source).is_some()
        {
            entry.bytes -= intention.bytes();
            if entry.by_source.is_empty() {
                self.by_destination.remove(destination);
                self.forget_capitals(destination);
                self.forget_port(destination);
            }
        }

        if let Some(destinations) = self.destinations_of.get_mut(source) {
            destinations.remove(destination);
            if destinations.is_empty() {
                self.destinations_of.remove(source);
            }
        }

        if let Some(id) = intention.legacy_id
            && self.by_legacy_id.get(&id) == Some(&key)
        {
            self.by_legacy_id.remove(&id);
        }

        Some(intention)
    }

    fn forget_capitals(&mut self, destination: &Party) {
        let lowercase = destination.to_lowercase();
        if let Some(names) = self.capitals.get_mut(&lowercase) {
            names.remove(destination);
            if names.is_empty() {
                self.capitals.remove(&lowercase);
            }
        }
    }

    fn forget_port(&mut self, destination: &Party) {
        let Party::Port(port) = destination else { return };
        let Some(ports) = self.ports.get_mut(port.service()) else { return };

        ports.remove(destination);
        if ports.is_empty() {
            self.ports.remove(port.service());
        }
    }

    /// Returns whether any intention names a port.
    pub fn has_ports(&self) -> bool {
        !self.ports.is_empty()
    }

    /// Returns the ports of `service` that have intentions.
    pub fn ports_of<'a>(&'a self, service: &Name) -> impl Iterator<Item = &'a Party> + Clone + use<'a> {
        let ports = self.ports.get(&service.to_lowercase());
        Vec::from_iter(ports.into_iter().flatten()).into_iter()
    }

    /// Returns every spelling (upper- and lowercase variant) under which `destination` may be stored, starting with the
    /// lowercase one.
    fn spellings<'a>(&'a self, destination: &Party) -> impl Iterator<Item = Party> + Clone + use<'a> {
        let lowercase = destination.to_lowercase();
        let others = self.capitals.get(&lowercase).into_iter().flatten().cloned();
        iter::once(lowercase).chain(others)
    }

    /// Returns the letter case in which `destination` is or will be stored. This is `destination` itself, unless it is
    /// stored only in another case.
    pub fn stored_spelling(&self, destination: &Party) -> Party {
        if self.has_destination(destination) {
            return destination.clone();
        }

        self.spellings(destination).find(|name| self.has_destination(name)).unwrap_or_else(|| destination.clone())
    }

    /// Returns whether `destination` has any intentions, ignoring case.
    pub fn has_entry(&self, destination: &Party) -> bool {
        self.spellings(destination).any(|name| self.has_destination(&name))
    }

    /// Returns the names of the destinations that are stored more than once, differing only in case.
    pub fn with_several_spellings(&self) -> impl Iterator<Item = Vec<Party>> {
        let names =
            self.capitals.keys().map(|lowercase| self.spellings(lowercase).filter(|name| self.has_destination(name)));
        names.map(Iterator::collect).filter(|names: &Vec<Party>| names.len() > 1)
    }

    /// Returns the stored destinations that contain uppercase letters.
    pub(crate) fn with_capitals(&self) -> impl Iterator<Item = &Party> {
        self.capitals.values().flatten()
    }

    /// Returns the intention for `destination` and `source`, ignoring the case of the destination.
    pub fn between(&self, destination: &Party, source: &Party) -> Option<&Arc<Intention>> {
        self.spellings(destination).find_map(|name| self.exact(&name, source))
    }

    /// Returns the intentions in the config entry of `destination`, ignoring case, in order of precedence.
    pub fn for_config_entry(&self, destination: &Party) -> Vec<&Arc<Intention>> {
        let mut rows: Vec<_> = self.spellings(destination).flat_map(|name| self.for_destination(&name)).collect();
        rows.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));
        rows
    }

    /// Returns the intention for `destination` and `source`, comparing the destination case-sensitively.
    pub fn exact(&self, destination: &Party, source: &Party) -> Option<&Arc<Intention>> {
        self.by_destination.get(destination)?.by_source.get(source)
    }

    pub fn find_by_key(&self, key: IntentionKey) -> Option<&Arc<Intention>> {
        self.by_key.get(&key)
    }

    /// Returns the intention that was created with this ID through Consul's deprecated API.
    pub fn find_by_legacy_id(&self, id: Uuid) -> Option<&Arc<Intention>> {
        self.find_by_key(*self.by_legacy_id.get(&id)?)
    }

    /// Returns the intentions of `destination`, compared case-sensitively, in order of precedence.
    pub fn for_destination<'a>(&'a self, destination: &Party) -> impl Iterator<Item = &'a Arc<Intention>> + use<'a> {
        self.by_destination.get(destination).into_iter().flat_map(|entry| entry.by_source.values())
    }

    /// Returns the approximate total size of the intentions of `destination`, compared case-sensitively.
    pub fn bytes_of_destination(&self, destination: &Party) -> usize {
        self.by_destination.get(destination).map_or(0, |entry| entry.bytes)
    }

    /// Returns whether `destination`, compared case-sensitively, has any intentions.
    pub fn has_destination(&self, destination: &Party) -> bool {
        self.by_destination.contains_key(destination)
    }

    /// Returns all destinations that have intentions.
    pub fn destinations(&self) -> impl Iterator<Item = &Party> {
        self.by_destination.keys()
    }

    /// Returns the intentions that can apply to a connection to `destination`, in order of precedence: those of its
    /// ports first, then its own, then those with a wildcard destination.
    pub fn matching_destination<'a>(
        &'a self,
        destination: &Name,
    ) -> impl Iterator<Item = &'a Arc<Intention>> + use<'a> {
        let [own, wildcard, everywhere] = Party::matching(destination);
        let mut of_ports = Vec::from_iter(self.ports_of(destination).flat_map(|port| self.for_destination(port)));
        of_ports.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));

        of_ports
            .into_iter()
            .chain(self.for_config_entry(&own))
            .chain(self.for_destination(&wildcard))
            .chain(self.for_destination(&everywhere))
    }

    /// Returns the intentions that can apply to a connection from `source`, in order of precedence.
    pub fn matching_source(&self, source: &Source<'_>) -> Vec<&Arc<Intention>> {
        let found = source.parties().flat_map(|source| {
            let destinations = self.destinations_of.get(&source).into_iter().flatten();
            destinations.filter_map(move |destination| self.exact(destination, &source))
        });

        let mut found: Vec<_> = found.collect();
        found.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));
        found
    }

    /// Returns the intentions that match both `source` and `destination`, in order of precedence. They are all that
    /// [`decide`](super::decide) needs, and there are at most nine per stored spelling of the destination, and three per
    /// port.
    pub fn matching<'a>(
        &'a self,
        source: &Source<'_>,
        destination: &Name,
    ) -> impl Iterator<Item = &'a Arc<Intention>> + use<'a> {
        let sources = source.parties();
        let [own, wildcard, everywhere] = Party::matching(destination);

        let ports = self.ports_of(destination);
        let of_ports =
            sources.clone().flat_map(move |source| ports.clone().filter_map(move |port| self.exact(port, &source)));

        let names = self.spellings(&own);
        let own = sources.clone().flat_map(move |source| {
            let names = names.clone();
            names.filter_map(move |name| self.exact(&name, &source))
        });

        let wildcard = [wildcard, everywhere]
            .into_iter()
            .flat_map(move |destination| sources.clone().filter_map(move |source| self.exact(&destination, &source)));
        of_ports.chain(own).chain(wildcard)
    }

    /// Returns all intentions, grouped by destination and then in order of precedence.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Intention>> {
        self.by_destination.values().flat_map(|entry| entry.by_source.values())
    }

    /// Returns the intentions whose keys sort after `key`, in order.
    pub fn after(&self, key: Option<IntentionKey>) -> impl Iterator<Item = &Arc<Intention>> {
        let start = key.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_key.range((start, Bound::Unbounded)).map(|(_, intention)| intention)
    }

    /// Returns the number of intentions whose destination is in a namespace other than `default`.
    pub(crate) fn count_in_namespace(&self, namespace: &str) -> usize {
        self.counts.get(namespace)
    }

    pub fn count(&self) -> usize {
        self.by_key.len()
    }
}
