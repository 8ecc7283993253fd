//! Finds the other datacenters and the agents whose feature level is too low.

use crate::{
    id::FeatureLevel,
    levels::readers::{PeerTooOld, Reader},
    roots::party::PartyId,
    spiffe::Name,
    state::State,
};

impl State {
    /// Returns the refusal of a secondary that has reported a level below [`FeatureLevel::OLDEST`] to this primary. A
    /// secondary that has not reported yet, for example after a promotion, is not refused.
    pub fn too_old_secondary(&self, name: &Name) -> Option<PeerTooOld> {
        // A former primary still has the levels from before it lost that role.
        if self.cluster.primary().is_some() {
            return None;
        }

        let secondary = self.federation.datacenter(name)?;
        let level = self.cluster.reported_level(&Reader::Datacenter(name.clone(), secondary.cluster))?;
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
