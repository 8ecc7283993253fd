//! Records the feature level that each other datacenter and each agent can read. They report it once, and again when
//! their release changes.

use super::ClusterState;
use crate::{
    Command,
    cluster::agent::LAGGING_NAMED_MAX,
    federation::Datacenter,
    id::FeatureLevel,
    levels::{FIRST, POD_AGENTS, READERS, TOKEN_DIGESTS, readers::Reader},
    outcome::{Outcome, Rejection, WatchKey},
    spiffe::Name,
    state::{ApplyContext, FederationState, check},
};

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

    /// Returns whether this is the primary, and must send `datacenter` a token's digest instead of its secret.
    pub fn forwards_digests_to(&self, datacenter: &Datacenter) -> bool {
        let reader = Reader::Datacenter(datacenter.name.clone(), datacenter.cluster);
        self.primary().is_none() && self.level_of(&reader) >= TOKEN_DIGESTS
    }

    /// Returns the command that records the feature level of another datacenter or an agent. Returns `None` if the
    /// recorded level is up to date, or if this datacenter's own level is too low.
    pub fn reader_level_update(&self, reader: Reader, reads: FeatureLevel) -> Option<Command> {
        let recorded = self.level_of(&reader);
        // A datacenter cannot lower its level. A compromised one could claim that, to receive token secrets again.
        let is_downgrade = matches!(reader, Reader::Datacenter(..)) && recorded >= TOKEN_DIGESTS && reads < recorded;
        let may_be_written = self.supports(READERS) && !is_downgrade;
        (may_be_written && recorded != reads).then_some(Command::AnnounceReader { reader, reads })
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
