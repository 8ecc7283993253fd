//! Tracks network connectivity between hosts. Faults may overlap, so each direction of a link is restored only when its
//! last fault has ended.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::world::shared::RunContext;

/// One direction of a network link: the sending host and the receiving host.
pub(super) type Direction = (String, String);

/// The network links that are currently cut or stalled by faults.
pub(super) struct LinkFaults {
    shared: Arc<RunContext>,
    cut: BTreeMap<Direction, usize>,
    stalled: BTreeSet<String>,
}

impl LinkFaults {
    /// Creates the state with no link cut or stalled.
    pub(super) fn new(shared: Arc<RunContext>) -> Self {
        Self { shared, cut: BTreeMap::new(), stalled: BTreeSet::new() }
    }

    /// Records that an agent on this link was affected by a fault, because it loses its connection and in-flight
    /// messages.
    fn disturb(&self, direction: &Direction) {
        for host in [&direction.0, &direction.1] {
            if self.shared.agents.contains_key(host) {
                self.shared.disturb(host);
            }
        }
    }

    /// Cuts the given directions and returns those that it cut. Skips the links of a stalled host, because turmoil
    /// cannot both hold and cut a link.
    pub(super) fn cut(&mut self, sim: &turmoil::Sim<'static>, directions: &[Direction]) -> Vec<Direction> {
        let free = |host: &String| !self.stalled.contains(host);
        let directions: Vec<Direction> =
            directions.iter().filter(|(from, to)| free(from) && free(to)).cloned().collect();

        for direction in &directions {
            self.disturb(direction);
            let count = self.cut.entry(direction.clone()).or_default();
            *count += 1;
            if *count == 1 {
                sim.partition_oneway(direction.0.as_str(), direction.1.as_str());
                self.shared.set_open(&direction.0, &direction.1, false);
            }
        }

        directions
    }

    /// Ends one fault on each direction, and restores the directions that have no fault left.
    pub(super) fn restore(&mut self, sim: &turmoil::Sim<'static>, directions: &[Direction]) {
        for direction in directions {
            self.disturb(direction);
            let Some(count) = self.cut.get_mut(direction) else { continue };
            *count -= 1;
            if *count == 0 {
                self.cut.remove(direction);
                sim.repair_oneway(direction.0.as_str(), direction.1.as_str());
                self.shared.set_open(&direction.0, &direction.1, true);
            }
        }
    }

    /// Holds all traffic to and from `host`. Returns `false` if one of its links is cut or a host is already stalled.
    pub(super) fn stall(&mut self, sim: &turmoil::Sim<'static>, host: &str, others: &[String]) -> bool {
        let is_cut = self.cut.keys().any(|(from, to)| from == host || to == host);
        if is_cut || !self.stalled.is_empty() {
            return false;
        }

        self.stalled.insert(host.to_owned());
        self.shared.disturb(host);
        others.iter().for_each(|other| sim.hold(host, other.as_str()));
        true
    }

    /// Ends a stall and delivers the held messages.
    pub(super) fn release(&mut self, sim: &turmoil::Sim<'static>, host: &str, others: &[String]) {
        if self.stalled.remove(host) {
            self.shared.disturb(host);
            others.iter().for_each(|other| sim.release(host, other.as_str()));
        }
    }

    /// Restores every direction that a fault has cut.
    pub(super) fn restore_all(&mut self, sim: &turmoil::Sim<'static>) {
        self.cut.keys().for_each(|direction| self.disturb(direction));
        for (from, to) in std::mem::take(&mut self.cut).into_keys() {
            sim.repair_oneway(from.as_str(), to.as_str());
            self.shared.set_open(&from, &to, true);
        }
    }
}
