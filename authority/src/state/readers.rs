//! Records the feature level that each other datacenter and each agent can read. They report it once, and again when
//! their release changes.

use super::{ApplyContext, State, check};
use crate::{
    id::FeatureLevel,
    levels::readers::Reader,
    outcome::{Outcome, Rejection, WatchKey},
};

impl State {
    pub(super) fn announce_reader(
        &mut self,
        change: &mut ApplyContext,
        reader: &Reader,
        reads: FeatureLevel,
    ) -> Result<Outcome, Rejection> {
        let key = match reader {
            Reader::Datacenter(name, cluster) => {
                self.announcing_datacenter(name, cluster)?;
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
    pub(super) fn is_known_reader(&self, reader: &Reader) -> bool {
        match reader {
            Reader::Datacenter(name, cluster) => self.datacenter(name).is_some_and(|other| other.cluster == *cluster),
            Reader::Agent(public_key) => self.agent_by_key(public_key).is_some(),
        }
    }
}
