//! Supervises the simulated processes like a service manager, and heals the faults at the end of a simulation run.

use std::time::Duration;

use rand::RngExt;

use super::{ActiveFault, FaultInjector, FaultRecovery, Sim, disks::healthy};
use crate::{
    coverage::CoveragePoint,
    trace::{EventDetail, Kind},
    world,
    world::{
        HostPower, PRIMARY,
        server::{Phase, Server},
        shared::OperatorJob,
    },
};

/// The startup error of a server whose join token has expired.
const TOKEN_EXPIRED: &str = "the join token is refused: it is unknown or has expired";
/// An agent only detects a suspension that lasts longer than this.
const SUSPENSION_THRESHOLD: Duration = Duration::from_secs(61);
/// The delay before the service manager restarts a process that has exited.
const RESTART_AFTER: Duration = Duration::from_millis(800);

impl FaultInjector {
    pub(super) fn release_and_restart(&mut self, sim: &mut Sim, host: &str) {
        let Some(count) = self.held_down.get_mut(host) else { return };
        *count -= 1;
        if *count > 0 {
            return;
        }
        self.held_down.remove(host);

        if self.shared.agents.contains_key(host) {
            return world::start(sim, &self.shared, host);
        }

        let server = &self.shared.servers[host];
        if server.belongs() && !matches!(server.phase(), Phase::Refused(_)) {
            world::start(sim, &self.shared, host);
        }
    }

    /// Restarts the processes that have exited unexpectedly.
    pub(super) fn supervise(&mut self, sim: &mut Sim, now: Duration) {
        self.supervise_servers(sim, now);
        self.supervise_agents(sim, now);
    }

    /// Restarts servers that have exited. If a server refuses to start from a damaged disk, asks the operator to rejoin
    /// it. Refusing to start from an undamaged disk is an invariant violation.
    fn supervise_servers(&mut self, sim: &mut Sim, now: Duration) {
        for server in self.shared.servers.values().cloned().collect::<Vec<_>>() {
            let host = server.host.clone();
            let stays_down = self.stays_down(&server);

            let is_copy = server.is_refused_copy() || self.is_outdated_copy(&server);
            if is_copy && !server.is_rejoining() && !stays_down {
                self.shared.mark(CoveragePoint::OldCopyRefused);
                self.ask_to_rejoin(&server);
            }

            if server.is_up() || !server.belongs() || self.held_down.contains_key(&host) || stays_down {
                self.down_since.remove(&host);
                continue;
            }

            let since = *self.down_since.entry(host.clone()).or_insert(now);
            if now < since + RESTART_AFTER || server.is_rejoining() {
                continue;
            }

            self.down_since.remove(&host);
            match server.phase() {
                Phase::Refused(reason) if self.has_expired_join_token(&server, &reason) => self.ask_to_rejoin(&server),
                Phase::Refused(reason) if !server.is_transient_failure(&reason) => self.refused(&server, &reason),
                _ => world::start(sim, &self.shared, &host),
            }
        }
    }

    /// Whether a server cannot join because its join token has expired in cluster time, after a long outage or while
    /// all clocks were ahead. The server then needs a new token.
    fn has_expired_join_token(&self, server: &Server, reason: &str) -> bool {
        let has_expired = self.shared.cluster_time(server.datacenter) > server.join_token_expires_at();
        !server.has_identity() && reason.contains(TOKEN_EXPIRED) && has_expired
    }

    /// Whether a server runs from a stale copy of its disk, with an outdated server certificate. Such a server receives
    /// no messages, so only its peers report the problem.
    fn is_outdated_copy(&self, server: &Server) -> bool {
        let Some(node) = server.node().filter(|_| server.copy_ends_at().is_some() && server.is_up()) else {
            return false;
        };
        let mut others = self.shared.servers_of(server.datacenter).filter_map(|other| other.context());
        others.any(|other| other.identity.node != node && other.outdated_certificate_expiry(node).is_some())
    }

    /// Restarts every agent that is down without a fault that keeps it down. No fault damages an agent's disk, so a
    /// refusal to start is a violation.
    fn supervise_agents(&mut self, sim: &mut Sim, now: Duration) {
        for agent in self.shared.agents.values().cloned().collect::<Vec<_>>() {
            if agent.is_up() || agent.is_disabled() || !agent.has_joined() || self.held_down.contains_key(&agent.host) {
                self.down_since.remove(&agent.host);
                continue;
            }

            if let Phase::Refused(reason) = agent.phase() {
                let text = format!("{} refuses to start: {reason}", agent.host);
                return self.shared.violate("intact_data_is_accepted", text);
            }

            let since = *self.down_since.entry(agent.host.clone()).or_insert(now);
            if now >= since + RESTART_AFTER {
                world::start(sim, &self.shared, &agent.host);
            }
        }
    }

    fn stays_down(&self, server: &Server) -> bool {
        let is_lost = self.is_primary_lost && server.datacenter == PRIMARY;
        is_lost || (self.core_only.contains(&server.datacenter) && !server.is_core())
    }

    fn refused(&self, server: &Server, reason: &str) {
        if !server.is_damaged() {
            let text = format!("{} refuses to start though its disk was not damaged: {reason}", server.host);
            return self.shared.violate("intact_data_is_accepted", text);
        }

        self.shared.mark(CoveragePoint::DamageDetected);
        if !server.has_identity() {
            self.shared.mark(CoveragePoint::OldIdRefused);
        }
        self.ask_to_rejoin(server);
    }

    fn ask_to_rejoin(&self, server: &Server) {
        server.set_rejoining(true);
        self.shared.ask_operator(OperatorJob::Rejoin(server.host.clone()));
    }

    /// Ends every fault and shuts all servers down for the duration `asleep`. Afterwards, restarts only the servers of
    /// the secondary datacenters.
    pub fn lose_primary(&mut self, sim: &mut Sim, asleep: Duration) {
        self.end_all(sim);
        self.is_primary_lost = true;

        let members = self.all_members();
        members.iter().for_each(|host| world::kill(sim, &self.shared, host, HostPower::Goes));
        if asleep > SUSPENSION_THRESHOLD {
            // The supervisor restarts the killed agents like any other exited process.
            drop(self.kill_or_suspend_agents(sim));
            self.held_down.clear();
        }

        self.shared.clock.skip(asleep);
        for host in members.iter().filter(|host| self.shared.servers[*host].datacenter != PRIMARY) {
            self.restart_unless_refused(sim, host);
        }

        let text = format!("the secondaries restart after a {} s outage, and the primary stays down", asleep.as_secs());
        self.shared.note("world", Kind::Fault, text);
    }

    /// Ends every fault. Unless `is_whole` is set, heals only a majority of each datacenter's voters, and the other
    /// servers stay down.
    pub fn heal(&mut self, sim: &mut Sim, is_whole: bool) {
        self.end_all(sim);
        self.is_primary_lost = false;
        (0..self.shared.scenario.datacenters()).for_each(|datacenter| self.heal_datacenter(sim, datacenter, is_whole));
    }

    fn end_all(&mut self, sim: &mut Sim) {
        for ActiveFault { recovery, .. } in std::mem::take(&mut self.active) {
            if !matches!(recovery, FaultRecovery::StartServers(_) | FaultRecovery::RestoreStaleDisk(..)) {
                self.end_fault(sim, recovery);
            }
        }

        self.flaps.clear();
        self.looping.clear();
        self.shared.arm_kill_trigger(None);

        self.links.restore_all(sim);
        self.stop_message_loss(sim);
        sim.set_max_message_latency(self.shared.scenario.latency_max);

        for server in self.shared.servers.values() {
            server.disk.set_faults(healthy());
            server.clock.heal();
            server.signing.fail(false);
        }
        for agent in self.shared.agents.values() {
            agent.disk.set_faults(healthy());
            agent.clock.heal();
        }

        self.held_down.clear();
        self.shared.note_detail("world", Kind::Heal, EventDetail::AllEnded, "every fault has ended");
    }

    fn heal_datacenter(&mut self, sim: &mut Sim, datacenter: usize, is_whole: bool) {
        // A membership change in progress may need more than a majority of the previous voters.
        let is_whole = is_whole || self.shared.is_membership_changing(datacenter);
        let core = if is_whole { None } else { self.core(datacenter) };
        if core.is_some() {
            self.core_only.insert(datacenter);
        }

        let core = core.unwrap_or_else(|| self.members(datacenter));
        let text = format!("healed servers: {}", core.join(" "));
        self.shared.note("world", Kind::Heal, text);

        for host in self.members(datacenter) {
            if core.contains(&host) {
                self.shared.servers[&host].set_core(true);
                self.restart_unless_refused(sim, &host);
            } else {
                world::kill(sim, &self.shared, &host, HostPower::Goes);
            }
        }
    }

    fn restart_unless_refused(&self, sim: &mut Sim, host: &str) {
        if !matches!(self.shared.servers[host].phase(), Phase::Refused(_)) {
            world::start(sim, &self.shared, host);
        }
    }

    /// Restarts exited processes without injecting faults. The simulation loop calls this while it waits for a
    /// condition.
    pub fn supervise_only(&mut self, sim: &mut Sim) {
        let now = sim.elapsed();
        self.supervise(sim, now);
    }

    /// Picks a random majority of the newest membership's voters among those with undamaged disks. Returns `None` if
    /// there are too few.
    fn core(&mut self, datacenter: usize) -> Option<Vec<String>> {
        let mut voters = self.shared.voters(datacenter);
        let needed = voters.len() / 2 + 1;
        voters.retain(|host| {
            let server = &self.shared.servers[host];
            server.belongs() && !server.is_damaged() && !matches!(server.phase(), Phase::Refused(_))
        });

        while voters.len() > needed {
            voters.remove(self.random.random_range(0..voters.len()));
        }
        (voters.len() == needed).then_some(voters)
    }
}
