//! The replicated table of parties.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::{KeyRemoval, PartyDetails, PartyId, PartyRecord, ProgramCounts, RemovedTrust};
use crate::{access::acl::AccessorId, id::KeyId, revocation::crl::subscriber::SubscriberId, time::Timestamp};

/// Number of recent key removals that are remembered.
const KEY_REMOVALS_MAX: usize = 256;

/// The parties of one datacenter. Cloning is cheap: the maps are persistent.
#[derive(Clone, Debug, Default)]
pub struct Parties {
    pub(crate) by_id: OrdMap<PartyId, Arc<PartyRecord>>,
    /// All parties except the registered agents and servers, whose records last until their removal.
    by_expiry: OrdSet<(Timestamp, PartyId)>,
    pub(crate) key_removals: OrdMap<KeyId, KeyRemoval>,
    pub(crate) trust_removals: OrdMap<RemovedTrust, KeyRemoval>,
    /// Omits the parties whose details have their default values.
    pub(crate) details: OrdMap<PartyId, Arc<PartyDetails>>,
    pub(crate) programs: ProgramCounts,
}

impl Parties {
    pub fn find(&self, id: &PartyId) -> Option<&PartyRecord> {
        self.by_id.get(id).map(Arc::as_ref)
    }

    /// Returns all parties, ordered by ID.
    pub fn all(&self) -> impl Iterator<Item = &PartyRecord> {
        self.by_id.values().map(Arc::as_ref)
    }

    pub fn is_dismissed(&self, id: &PartyId) -> bool {
        self.find(id).is_some_and(|party| party.is_dismissed)
    }

    pub fn is_gone(&self, id: &PartyId) -> bool {
        self.details.get(id).is_some_and(|details| details.is_gone)
    }

    /// Returns the issuers of the leaves that a party's file-based programs may present, in ascending order.
    pub fn presented_issuers<'a>(&'a self, id: &PartyId) -> impl Iterator<Item = &'a KeyId> + use<'a> {
        self.details.get(id).into_iter().flat_map(|details| &details.presented_issuers)
    }

    /// Returns the token that sent the last report of a program without an agent.
    pub fn reporter_of(&self, id: &PartyId) -> Option<AccessorId> {
        if let Some(reporter) = self.details.get(id).and_then(|details| details.reporter) {
            return Some(reporter);
        }
        Some(self.find(id)?.token?.accessor)
    }

    /// Returns when a key was removed. The result is zero for a removal that is no longer remembered.
    pub(crate) fn key_removal(&self, key: &KeyId) -> KeyRemoval {
        self.key_removals.get(key).copied().unwrap_or_default()
    }

    pub fn programs_with_prefix(&self, prefix: String) -> impl Iterator<Item = &PartyRecord> {
        let later = self.by_id.range(PartyId::Program(SubscriberId(prefix.as_str().into()))..);
        let matching = later.take_while(move |(id, _)| matches!(id, PartyId::Program(id) if id.0.starts_with(&prefix)));
        matching.map(|(_, party)| party.as_ref())
    }

    pub(crate) fn put(&mut self, party: Arc<PartyRecord>) -> Option<Arc<PartyRecord>> {
        let previous = self.remove_record(&party.id);

        if matches!(party.id, PartyId::Program(_) | PartyId::Datacenter(_)) || party.has_left() {
            self.by_expiry.insert((party.expires_at, party.id.clone()));
        }
        if let PartyId::Program(id) = &party.id {
            self.programs.add(id, party.token);
        }

        self.by_id.insert(party.id.clone(), party);
        previous
    }

    /// Changes the details of a party, if it exists. Returns whether they differ afterwards.
    pub(crate) fn update_details(&mut self, id: &PartyId, update: impl FnOnce(&mut PartyDetails)) -> bool {
        let previous = self.details.get(id).cloned().unwrap_or_default();
        let mut details = PartyDetails::clone(&previous);
        update(&mut details);
        if details == *previous || self.find(id).is_none() {
            return false;
        }

        if details == PartyDetails::default() {
            self.details.remove(id);
        } else {
            self.details.insert(id.clone(), Arc::new(details));
        }
        true
    }

    pub(crate) fn remove(&mut self, id: &PartyId) -> Option<Arc<PartyRecord>> {
        self.details.remove(id);
        self.remove_record(id)
    }

    fn remove_record(&mut self, id: &PartyId) -> Option<Arc<PartyRecord>> {
        let removed = self.by_id.remove(id)?;
        self.by_expiry.remove(&(removed.expires_at, id.clone()));

        if let PartyId::Program(id) = id {
            self.programs.remove(id, removed.token);
        }
        Some(removed)
    }

    /// Applies `update` to every party.
    pub(crate) fn update_all(&mut self, update: impl Fn(&mut PartyRecord)) {
        for (_, mut party) in self.by_id.clone() {
            update(Arc::make_mut(&mut party));
            self.put(party);
        }
    }

    pub(crate) fn expire(&mut self, now: Timestamp) {
        while let Some((_, id)) = self.by_expiry.get_min().filter(|(expiry, _)| *expiry < now).cloned() {
            self.remove(&id);
        }
    }

    pub(crate) fn record_key_removal(&mut self, key: KeyId, removal: KeyRemoval) {
        self.key_removals.insert(key, removal);

        if self.key_removals.len() > KEY_REMOVALS_MAX
            && let Some((&oldest, _)) = self.key_removals.iter().min_by_key(|(_, removal)| removal.revision)
        {
            self.key_removals.remove(&oldest);
        }
    }
}
