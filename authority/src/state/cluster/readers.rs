//! Records the feature level that each other datacenter and each agent can read. They report it once, and again when
//! their release changes.

use super::ClusterState;
use crate::{
    Command,
    cluster::agent::LAGGING_NAMED_MAX,
    id::FeatureLevel,
    levels::readers::Reader,
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    state::{
        ApplyContext, FederationState, check,
        replay::{FIRST, POD_AGENTS, READERS},
    },
};

/// The recorded level of a reader that has reported the level which [`ClusterState::level_of`] assumes without a record.
/// `apply` would not store that level itself, so the reader could not be distinguished from one that has not reported.
const CONFIRMED_DEFAULT: FeatureLevel = FeatureLevel(0);

impl ClusterState {
    /// Returns the highest feature level that another datacenter or an agent has reported.
    pub fn level_of(&self, reader: &Reader) -> FeatureLevel {
        let reported = self.readers.get(reader).copied().unwrap_or(FIRST);

        match reader {
            // No older release has pod agents. A pod must not be able to block a feature by reporting a lower level.
            Reader::Agent(key) if self.proven_pod(key).is_some() => reported.max(POD_AGENTS),
            _ => reported,
        }
    }

    /// Like [`Self::level_of`], but returns `None` if the reader has not reported a level to this datacenter.
    pub fn reported_level(&self, reader: &Reader) -> Option<FeatureLevel> {
        self.readers.contains_key(reader).then(|| self.level_of(reader).max(FIRST))
    }

    /// Returns the command that records the feature level of another datacenter or an agent. Returns `None` if the
    /// recorded level is up to date, or if this datacenter's own level is too low.
    pub fn reader_level_update(&self, reader: Reader, reads: FeatureLevel) -> Option<Command> {
        if !self.supports(READERS) {
            return None;
        }

        let default = match &reader {
            Reader::Agent(key) if self.proven_pod(key).is_some() => POD_AGENTS,
            _ => FIRST,
        };
        let reads = reads.max(default);

        let Some(recorded) = self.reported_level(&reader) else {
            let reads = if reads == default { CONFIRMED_DEFAULT } else { reads };
            return Some(Command::AnnounceReader { reader, reads });
        };

        // A datacenter cannot lower its level, so a lower one comes from a delayed request or a compromised server.
        let is_outdated = matches!(reader, Reader::Datacenter(..)) && reads < recorded;
        (reads != recorded && !is_outdated).then_some(Command::AnnounceReader { reader, reads })
    }

    /// Checks that all other datacenters support the level `needs`. The error names those that do not.
    pub fn require_datacenters(&self, federation: &FederationState, needs: FeatureLevel) -> Result<(), Rejection> {
        match self.require_readers(federation, needs) {
            Err(Rejection::ReadersTooOld { datacenters, .. }) if !datacenters.is_empty() => {
                Err(Rejection::ReadersTooOld { needs, datacenters, agents: Vec::new(), more: 0 })
            }
            _ => Ok(()),
        }
    }

    /// Checks that all other datacenters and agents support the level `needs`. The error names those that do not.
    pub fn require_readers(&self, federation: &FederationState, needs: FeatureLevel) -> Result<(), Rejection> {
        let datacenters = federation.datacenters().filter(|other| {
            let reader = Reader::Datacenter(other.name.clone(), other.cluster);
            self.level_of(&reader) < needs
        });
        let datacenters: Vec<Name> = datacenters.map(|other| other.name.clone()).collect();

        let agents = self.agents().filter(|agent| self.level_of(&Reader::Agent(agent.public_key)) < needs);
        let mut agents = agents.map(|agent| agent.node.clone());
        let named: Vec<Name> = agents.by_ref().take(LAGGING_NAMED_MAX).collect();

        if datacenters.is_empty() && named.is_empty() {
            return Ok(());
        }
        Err(Rejection::ReadersTooOld { needs, datacenters, agents: named, more: agents.count() as u64 })
    }

    pub(in crate::state) fn announce_reader(
        &mut self,
        change: &mut ApplyContext,
        federation: &FederationState,
        reader: &Reader,
        reads: FeatureLevel,
    ) -> Result<Outcome, Rejection> {
        let key = match reader {
            Reader::Datacenter(name, cluster) => {
                federation.announcing_datacenter(self, name, cluster)?;
                WatchKey::Datacenters
            }
            Reader::Agent(public_key) if self.agent_by_key(public_key).is_some() => WatchKey::Agents,
            Reader::Agent(public_key) => return Err(check::not_found(format!("an agent with the key {public_key}"))),
        };

        if self.level_of(reader) != reads {
            self.readers.insert(reader.clone(), reads);
            change.touch(key);
        }
        Ok(Outcome::Done)
    }

    /// Returns whether `reader`, which is another datacenter or an agent, is registered. A reader's reported feature
    /// level is deleted when the reader is removed.
    pub(super) fn is_known_reader(&self, federation: &FederationState, reader: &Reader) -> bool {
        match reader {
            Reader::Datacenter(name, cluster) => {
                federation.datacenter(name).is_some_and(|other| other.cluster == *cluster)
            }
            Reader::Agent(public_key) => self.agent_by_key(public_key).is_some(),
        }
    }
}
