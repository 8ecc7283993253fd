//! Simulates how empty servers form a datacenter with `bootstrap_expect`, several times for each seed.
//!
//! It runs the real planner against a model of disks and Raft voters. A round of probes is not atomic: between any two
//! probes, other servers can act, restart, be partitioned or lose their disks.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    cluster::formation::{Commitment, EmptyServer, FormationBlocker, FormationStep, Report, may_create_ca, plan},
    id::StoreId,
    spiffe::Name,
};
use rand::RngExt;

use crate::{
    random::{Seed, Stream},
    world::shared::Violation,
};

const RUNS: usize = 40;
const FAULTY_STEPS: usize = 600;
/// The number of fault-free probe rounds after the faults end. It is enough for the servers to withdraw their
/// commitment to a founding server, commit again, create the datacenter and join it.
const HEALTHY_ROUNDS: usize = 10;

/// Runs the simulation for one seed, and returns the first violation of an invariant.
pub fn run(seed: Seed) -> Result<(), Violation> {
    let mut random = seed.stream("formation");
    for _ in 0..RUNS {
        let mut model = FormationModel::new(&mut random);
        (0..FAULTY_STEPS).try_for_each(|_| model.step())?;
        model.heal()?;
    }
    Ok(())
}

/// A simulated server host. A restart clears only `reports`.
struct Host {
    store: StoreId,
    commitment: Option<Commitment>,
    /// The store ID of the server that founded this server's datacenter. `None` until this server founds or joins one.
    datacenter: Option<StoreId>,
    is_up: bool,
    /// The side of the network partition that the host is on. Only hosts on the same side can reach each other.
    partition: bool,
    /// The results of the current round of probes.
    reports: BTreeMap<String, Report>,
    blocker: Option<FormationBlocker>,
}

struct FormationModel<'a> {
    random: &'a mut Stream,
    hosts: Vec<Host>,
    /// The founders of the datacenters that have created a CA.
    authorities: BTreeSet<StoreId>,
    /// Whether the run uses a marker file, which records that a CA exists. Without it, at least one disk must survive.
    has_marker: bool,
    /// The index of the host that never loses its disk in a run without a marker file.
    survivor: usize,
    disk_losses_left: usize,
    has_lost_disks: bool,
}

impl<'a> FormationModel<'a> {
    fn new(random: &'a mut Stream) -> Self {
        let count = random.random_range(1..=5);
        let hosts = Vec::from_iter((0..count).map(|_| Host::empty(random)));
        let has_marker = random.random_bool(0.3);
        let survivor = random.random_range(0..count);
        let disk_losses_left = random.random_range(0..3) * count;

        Self {
            random,
            hosts,
            authorities: BTreeSet::new(),
            has_marker,
            survivor,
            disk_losses_left,
            has_lost_disks: false,
        }
    }

    fn step(&mut self) -> Result<(), Violation> {
        let number = self.random.random_range(0..self.hosts.len());
        match self.random.random_range(0..100) {
            0 => self.hosts[number].is_up = false,
            1..=10 if !self.hosts[number].is_up => {
                self.hosts[number].is_up = true;
                self.hosts[number].reports.clear();
            }
            11 => self.hosts[number].partition = true,
            12..=20 => self.hosts[number].partition = false,
            21 | 22 => self.lose_disks(),
            _ => {
                let peer = self.random.random_range(0..self.hosts.len());
                return self.advance(number, peer);
            }
        }
        Ok(())
    }

    /// Destroys several disks at once, mostly at the critical moment: while a datacenter has only some of its servers.
    fn lose_disks(&mut self) {
        if self.hosts.iter().all(|host| host.commitment.is_none()) {
            return;
        }

        for number in 0..self.hosts.len() {
            if self.disk_losses_left > 0 && (self.has_marker || number != self.survivor) && self.random.random_bool(0.7)
            {
                self.hosts[number] = Host::empty(self.random);
                self.disk_losses_left -= 1;
                self.has_lost_disks = true;
            }
        }
    }

    /// Makes a host probe one peer, or act if its round of probes is complete.
    fn advance(&mut self, number: usize, first_peer: usize) -> Result<(), Violation> {
        if !self.hosts[number].is_up {
            return Ok(());
        }
        if let Some(founder) = self.hosts[number].datacenter {
            return self.create_ca(founder);
        }

        let count = self.hosts.len();
        let mut peers = (0..count).map(|offset| (first_peer + offset) % count);
        if let Some(peer) = peers.find(|peer| !self.hosts[number].reports.contains_key(&peer.to_string())) {
            let report = match self.hosts[peer].datacenter {
                _ if !self.is_reachable(number, peer) => Report::Unknown("unreachable".into()),
                Some(_) => Report::Member,
                None => Report::Empty(self.report(peer)),
            };
            self.hosts[number].reports.insert(peer.to_string(), report);
            return Ok(());
        }

        let reports = std::mem::take(&mut self.hosts[number].reports);
        match plan(&self.report(number), self.hosts[number].commitment.as_ref(), Some(count), &reports) {
            FormationStep::Join(members) => {
                let members = members.iter().filter_map(|address| address.parse().ok());
                let mut reachable = members.filter(|member| self.is_reachable(number, *member));
                self.hosts[number].datacenter = reachable.find_map(|member| self.hosts[member].datacenter);
            }
            FormationStep::Commit(commitment) => self.hosts[number].commitment = Some(commitment),
            FormationStep::Release => self.hosts[number].commitment = None,
            FormationStep::Found => self.hosts[number].datacenter = Some(self.hosts[number].store),
            FormationStep::Wait(blocker) => self.hosts[number].blocker = Some(blocker),
        }
        Ok(())
    }

    /// Models how a new leader creates the CA. The model counts a member as a voter as soon as it joins.
    fn create_ca(&mut self, founder: StoreId) -> Result<(), Violation> {
        let voters = self.hosts.iter().filter(|host| host.datacenter == Some(founder)).count();
        if may_create_ca(voters, self.hosts.len()) {
            self.authorities.insert(founder);
        }

        match self.authorities.len() {
            0 | 1 => Ok(()),
            _ => Err(self.violation("one_ca_per_datacenter", "a second CA was created")),
        }
    }

    fn is_reachable(&self, from: usize, to: usize) -> bool {
        self.hosts[to].is_up && self.hosts[to].partition == self.hosts[from].partition
    }

    fn report(&self, number: usize) -> EmptyServer {
        let host = &self.hosts[number];
        EmptyServer {
            name: Name::parse("node name", &format!("server-{number}")).expect("the generated node name is invalid"),
            store: host.store,
            settings: String::new(),
            founder: host.commitment.as_ref().map(|commitment| commitment.founder),
            refusal: (self.has_marker && !self.authorities.is_empty()).then(|| "the marker exists".into()),
        }
    }

    /// Ends all faults. The servers must then form one datacenter, unless lost disks require an operator's decision.
    fn heal(&mut self) -> Result<(), Violation> {
        let count = self.hosts.len();
        self.hosts.iter_mut().for_each(|host| (host.is_up, host.partition) = (true, false));
        for _ in 0..HEALTHY_ROUNDS * (count + 1) {
            (0..count).try_for_each(|number| self.advance(number, 0))?;
        }

        let datacenters = BTreeSet::from_iter(self.hosts.iter().map(|host| host.datacenter));
        let has_formed = datacenters.len() == 1 && !datacenters.contains(&None) && !self.authorities.is_empty();
        let asks_operator = self.hosts.iter().all(|host| {
            matches!(host.blocker, Some(FormationBlocker::FounderLost(_) | FormationBlocker::Refused { .. }))
        });

        if has_formed || (self.has_lost_disks && asks_operator) {
            return Ok(());
        }
        Err(self.violation("formation_completes", "the healthy servers did not form one datacenter"))
    }

    fn violation(&self, invariant: &str, text: &str) -> Violation {
        let hosts = Vec::from_iter(self.hosts.iter().map(|host| (host.datacenter, &host.blocker)));
        Violation { invariant: invariant.into(), text: format!("{text}: {hosts:?}") }
    }
}

impl Host {
    fn empty(random: &mut Stream) -> Self {
        let (commitment, datacenter, reports, blocker) = Default::default();
        Self {
            store: StoreId(random.random()),
            commitment,
            datacenter,
            is_up: false,
            partition: false,
            reports,
            blocker,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_invariants_hold_for_the_first_seeds() {
        let failed = (1..=100).find_map(|seed| Some((seed, run(Seed(seed)).err()?)));
        assert!(failed.is_none(), "{failed:#?}");
    }
}
