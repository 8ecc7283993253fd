//! Finds the other datacenters and the agents whose feature level is too low.

use crate::{
    federation::Datacenter,
    id::FeatureLevel,
    levels::readers::{PeerTooOld, Reader},
    roots::party::PartyId,
    spiffe::Name,
    state::{State, replay::SWITCHOVER},
};

impl State {
    /// Returns the feature level of another datacenter, or `None` if it has not reported one to this datacenter.
    pub fn reported_level_of(&self, other: &Datacenter) -> Option<FeatureLevel> {
        let level = self.cluster.reported_level(&Reader::Datacenter(other.name.clone(), other.cluster))?;

        // A switchover records this lower bound for each secondary, which reports its own level when it reattaches.
        let is_assumed = level == SWITCHOVER && self.recovery.awaits_handback(&other.name);
        (!is_assumed).then_some(level)
    }

    /// Returns the refusal of a secondary that has reported a level below [`FeatureLevel::OLDEST`] to this primary. A
    /// secondary that has not reported yet, for example after a promotion, is not refused.
    pub fn too_old_secondary(&self, name: &Name) -> Option<PeerTooOld> {
        // A former primary still has the levels from before it lost that role.
        if self.cluster.primary().is_some() {
            return None;
        }

        let level = self.reported_level_of(self.federation.datacenter(name)?)?;
        (level < FeatureLevel::OLDEST).then(|| PeerTooOld::datacenter(name, level))
    }

    /// Returns the agents that have reported a level below [`FeatureLevel::OLDEST`], except those of destroyed hosts.
    pub fn too_old_agents(&self) -> impl Iterator<Item = PeerTooOld> {
        self.cluster.agents().filter_map(|agent| {
            let level = self.cluster.reported_level(&Reader::Agent(agent.public_key))?;
            let is_gone = || self.roots.parties().is_gone(&PartyId::Agent(agent.node.clone()));

            (level < FeatureLevel::OLDEST && !is_gone()).then(|| PeerTooOld::agent(&agent.node, level))
        })
    }
}
