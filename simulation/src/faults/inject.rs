//! Executes the fault plan by starting and ending each fault on schedule. Like a service manager, it also restarts
//! servers that have exited unexpectedly.

mod clocks;
mod disks;
mod supervise;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use rand::RngExt;

pub(super) use self::disks::healthy;
use super::{
    BlockedDirection, Fault, FaultTarget, OperatorAction, PlannedFault,
    links::{Direction, LinkFaults},
};
use crate::{
    disk::{DiskFaults, DiskImage},
    random::Stream,
    trace::{EventDetail, Kind},
    world::{
        self, HostPower,
        server::Phase,
        shared::{OperatorJob, RunContext},
    },
};

/// The largest error at which a clock still counts as correct.
const CLOCK_TOLERANCE_MS: i64 = 1000;

pub(super) type Sim = turmoil::Sim<'static>;

/// The executor of a simulation run's fault plan.
pub struct FaultInjector {
    pub(super) shared: Arc<RunContext>,
    started_at: Duration,
    next: usize,
    active: Vec<ActiveFault>,
    pub(super) links: LinkFaults,
    pub(super) random: Stream,
    /// The number of active faults that keep each host down.
    held_down: BTreeMap<String, usize>,
    /// The time at which each host went down, for hosts that no active fault keeps down.
    down_since: BTreeMap<String, Duration>,
    /// The datacenters in which only a majority of the servers is restarted after the faults. The rest stay down.
    core_only: BTreeSet<usize>,
    /// Whether all servers of the primary datacenter are kept down.
    is_primary_lost: bool,
    flaps: Vec<FlappingHost>,
    /// Servers in a crash loop: each is killed as soon as it runs.
    looping: BTreeSet<String>,
}

/// A fault that has started and has not ended yet.
struct ActiveFault {
    ends_at: Duration,
    /// The fault's index in the plan, or `None` if it is part of another fault.
    number: Option<usize>,
    recovery: FaultRecovery,
}

/// The action that ends an active fault.
pub(super) enum FaultRecovery {
    RestoreLinks(Vec<Direction>),
    ResumeConnections(String),
    StopLoss,
    NormalLatency,
    StartServers(Vec<String>),
    RestoreStaleDisk(String, Box<DiskImage>),
    HealDisk(String),
    StepClockBack(String, i64),
    /// Corrects the clocks of all servers of a datacenter.
    CorrectClocks(usize, Vec<String>, i64),
    StopDrift(String),
    UndoOperator(usize, OperatorAction),
    EndCrashLoop(String),
    RestoreSigning(String),
    /// Resumes a suspended agent. The fields are its host, its clock's lag in milliseconds, and its cut links.
    WakeAgent(String, i64, Vec<Direction>),
}

/// A host whose network links repeatedly fail and recover.
struct FlappingHost {
    host: String,
    left: u32,
    next: Duration,
    cut: Vec<Direction>,
}

impl FaultRecovery {
    /// The hosts and links that the fault affects.
    fn affected(&self) -> (Vec<String>, Vec<Direction>) {
        match self {
            Self::RestoreLinks(directions) => (Vec::new(), directions.clone()),
            Self::ResumeConnections(host)
            | Self::HealDisk(host)
            | Self::StepClockBack(host, _)
            | Self::StopDrift(host)
            | Self::EndCrashLoop(host)
            | Self::RestoreStaleDisk(host, _)
            | Self::RestoreSigning(host) => (vec![host.clone()], Vec::new()),
            Self::StartServers(hosts) | Self::CorrectClocks(_, hosts, _) => (hosts.clone(), Vec::new()),
            Self::WakeAgent(host, _, directions) => (vec![host.clone()], directions.clone()),
            Self::StopLoss | Self::NormalLatency | Self::UndoOperator(..) => (Vec::new(), Vec::new()),
        }
    }

    /// Whether the fault affects servers other than by cutting links.
    fn affects_servers(&self, shared: &RunContext) -> bool {
        match self {
            Self::RestoreLinks(_) | Self::UndoOperator(..) => false,
            Self::StopLoss | Self::NormalLatency => true,
            _ => self.affected().0.iter().any(|host| shared.servers.contains_key(host)),
        }
    }
}

impl FaultInjector {
    pub fn new(shared: Arc<RunContext>) -> Self {
        let random = shared.seed.stream("injector");
        let links = LinkFaults::new(shared.clone());
        Self {
            shared,
            started_at: Duration::ZERO,
            next: 0,
            active: Vec::new(),
            links,
            random,
            held_down: BTreeMap::new(),
            down_since: BTreeMap::new(),
            core_only: BTreeSet::new(),
            is_primary_lost: false,
            flaps: Vec::new(),
            looping: BTreeSet::new(),
        }
    }

    /// Starts the plan. The start times of its faults are relative to `now`.
    pub fn begin(&mut self, now: Duration) {
        self.started_at = now;
        for server in self.shared.servers.values() {
            server.disk.set_faults(healthy());
        }
        self.shared.agents.values().for_each(|agent| agent.disk.set_faults(healthy()));
    }

    /// Begins and ends the faults that are due.
    pub fn step(&mut self, sim: &mut Sim) {
        let now = sim.elapsed();
        self.end_due(sim, now);

        while let Some(planned) = self.shared.scenario.plan.get(self.next).cloned() {
            if self.started_at + planned.at > now {
                break;
            }
            self.next += 1;
            self.start(sim, now, &planned);
        }

        self.flap(sim, now);
        self.kill_crash_loops(sim, now);
        self.supervise(sim, now);

        let disrupts_elections = |active: &ActiveFault| active.recovery.affects_servers(&self.shared);
        if !self.flaps.is_empty() || !self.looping.is_empty() || self.active.iter().any(disrupts_elections) {
            self.shared.record_election_disruption();
        }
    }

    fn flap(&mut self, sim: &Sim, now: Duration) {
        let mut flaps = std::mem::take(&mut self.flaps);
        for flap in flaps.iter_mut().filter(|flap| flap.next <= now) {
            flap.left -= 1;
            flap.next = now + Duration::from_millis(self.random.random_range(20..=700));

            if flap.cut.is_empty() {
                let datacenter = self.shared.servers[&flap.host].datacenter;
                let others = self.members(datacenter).into_iter().filter(|host| *host != flap.host);
                let pairs: Vec<(String, String)> = others.map(|other| (flap.host.clone(), other)).collect();
                flap.cut = self.links.cut(sim, &both_ways(&pairs));
            } else {
                self.links.restore(sim, &std::mem::take(&mut flap.cut));
            }
        }

        let (ended, remaining): (Vec<_>, Vec<_>) = flaps.into_iter().partition(|flap| flap.left == 0);
        ended.into_iter().for_each(|flap| self.links.restore(sim, &flap.cut));
        self.flaps = remaining;
    }

    fn kill_crash_loops(&mut self, sim: &mut Sim, now: Duration) {
        let up = |host: &String| self.shared.servers[host].phase() == Phase::Running;
        let looping: Vec<String> = self.looping.iter().filter(|host| up(host)).cloned().collect();

        for host in looping.into_iter().chain(self.shared.take_triggered_host()) {
            self.kill(sim, &host);
            let restart_at = now + Duration::from_millis(self.random.random_range(50..=1500));
            self.active.push(ActiveFault {
                ends_at: restart_at,
                number: None,
                recovery: FaultRecovery::StartServers(vec![host]),
            });
        }
    }

    fn end_due(&mut self, sim: &mut Sim, now: Duration) {
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.active).into_iter().partition(|active| active.ends_at <= now);
        self.active = later;

        for ActiveFault { number, recovery, .. } in due {
            if let Some(number) = number {
                self.shared.note_detail("world", Kind::Heal, EventDetail::Ended(number), format!("{number}: ends"));
            }
            self.end_fault(sim, recovery);
        }
    }

    fn start(&mut self, sim: &mut Sim, now: Duration, planned: &PlannedFault) {
        let Some((text, recovery)) = self.inject(sim, planned.datacenter, &planned.fault) else { return };

        let number = planned.number;
        let (hosts, links) = recovery.as_ref().map(FaultRecovery::affected).unwrap_or_default();
        let detail =
            EventDetail::Began { number, class: planned.fault.class(), hosts, links, lasts: recovery.is_some() };
        let text = format!("{number}: {text}, for {:.1} s", planned.lasts.as_secs_f64());
        self.shared.note_detail("world", Kind::Fault, detail, text);
        *self.shared.counts().faults.entry(planned.fault.class().to_owned()).or_default() += 1;

        if let Some(recovery) = recovery {
            self.active.push(ActiveFault { ends_at: now + planned.lasts, number: Some(number), recovery });
        }
    }

    /// Starts a fault, and returns its description and the action that ends it. Returns `None` if the fault has no
    /// target.
    fn inject(&mut self, sim: &mut Sim, datacenter: usize, fault: &Fault) -> Option<(String, Option<FaultRecovery>)> {
        let class = fault.class();
        match fault {
            Fault::Partition(group) => {
                let group: Vec<String> = group.iter().filter_map(|target| self.host(datacenter, *target)).collect();
                self.isolate(sim, class, datacenter, &group)
            }
            Fault::Wan(way) => {
                let inside = self.members(datacenter);
                let outside = self.outside(datacenter);
                let pairs = |from: &[String], to: &[String]| -> Vec<Direction> {
                    from.iter().flat_map(|from| to.iter().map(move |to| (from.clone(), to.clone()))).collect()
                };

                let directions = match way {
                    BlockedDirection::In => pairs(&outside, &inside),
                    BlockedDirection::Out => pairs(&inside, &outside),
                    BlockedDirection::Both => [pairs(&outside, &inside), pairs(&inside, &outside)].concat(),
                };
                self.cut(sim, class, directions)
            }
            Fault::Flap(target, times) => {
                let host = self.host(datacenter, *target)?;
                self.flaps.push(FlappingHost {
                    host: host.clone(),
                    left: times * 2,
                    next: sim.elapsed(),
                    cut: Vec::new(),
                });
                Some((format!("{class} of {host}, {times} times"), None))
            }
            Fault::OneWay(from, to) => {
                let from = self.host(datacenter, *from)?;
                let to = self.host(datacenter, *to)?;
                let directions = if from == to { Vec::new() } else { vec![(from, to)] };
                self.cut(sim, class, directions)
            }
            Fault::Links(pairs) => {
                let resolve_hosts = |(from, to): &(FaultTarget, FaultTarget)| {
                    Some((self.host(datacenter, *from)?, self.host(datacenter, *to)?))
                };
                let directions: BTreeSet<Direction> =
                    pairs.iter().filter_map(resolve_hosts).filter(|(from, to)| from != to).collect();
                self.cut(sim, class, directions.into_iter().collect())
            }
            Fault::LeaderInMinority(follower) => {
                let leader = self.host(datacenter, FaultTarget::Leader)?;
                let follower = self.host(datacenter, *follower)?;
                self.isolate(sim, class, datacenter, &[leader, follower])
            }
            Fault::Ring => self.cut(sim, class, ring(&self.members(datacenter))),
            Fault::Loss(rate) => {
                sim.set_fail_rate(f64::from(*rate) / 10_000.0);
                self.shared.set_lossy(true);
                Some((format!("{class} of {rate} in 10,000"), Some(FaultRecovery::StopLoss)))
            }
            Fault::Delay(factor) => {
                sim.set_max_message_latency(self.shared.scenario.latency_max * *factor);
                Some((format!("{class} by a factor of {factor}"), Some(FaultRecovery::NormalLatency)))
            }
            Fault::Stall(target) => {
                let host = self.host(datacenter, *target)?;
                let others = self.others(&host);
                let is_stalled = self.links.stall(sim, &host, &others);
                is_stalled.then(|| (format!("{class} of {host}"), Some(FaultRecovery::ResumeConnections(host))))
            }
            Fault::Kill(target) => {
                let host = self.host(datacenter, *target)?;
                self.kill(sim, &host);
                Some((format!("{class} {host}"), Some(FaultRecovery::StartServers(vec![host]))))
            }
            Fault::CrashLoop(target) => {
                let host = self.host(datacenter, *target)?;
                self.looping.insert(host.clone());
                Some((format!("{class} of {host}"), Some(FaultRecovery::EndCrashLoop(host))))
            }
            Fault::Trap(step) => {
                self.shared.arm_kill_trigger(Some((datacenter, *step)));
                Some((format!("{class}: {step:?}"), None))
            }
            Fault::KillAll => {
                let members = self.members(datacenter);
                members.iter().for_each(|host| self.kill(sim, host));
                Some((class.to_owned(), Some(FaultRecovery::StartServers(members))))
            }
            Fault::Stop(target) => {
                let host = self.host(datacenter, *target)?;
                let was_running = self.shared.servers[&host].stop();
                self.hold_down(&host);
                Some((
                    format!("{class} {host}{}", if was_running { "" } else { ", which is already down" }),
                    Some(FaultRecovery::StartServers(vec![host])),
                ))
            }
            Fault::Sleep(by) => {
                let mut members = self.all_members();
                members.iter().for_each(|host| self.kill(sim, host));
                members.extend(self.kill_or_suspend_agents(sim));
                self.shared.clock.skip(*by);
                Some((format!("{class} for {} s", by.as_secs()), Some(FaultRecovery::StartServers(members))))
            }
            Fault::DiskError(target, kind) => self.inject_disk_error(datacenter, *target, *kind),
            Fault::DiskDamage(target, damage) => self.damage(sim, datacenter, *target, *damage),
            Fault::OldCopy(target) => {
                let host = self.host(datacenter, *target)?;
                let image = self.copy_disk(sim, &host)?;

                let restart_at = sim.elapsed() + Duration::from_millis(self.random.random_range(50..=900));
                self.active.push(ActiveFault {
                    ends_at: restart_at,
                    number: None,
                    recovery: FaultRecovery::StartServers(vec![host.clone()]),
                });
                Some((format!("{class} of {host}"), Some(FaultRecovery::RestoreStaleDisk(host, Box::new(image)))))
            }
            Fault::SlowDisk(target) => {
                let host = self.host(datacenter, *target)?;
                let slow = DiskFaults { sync_time_max: Duration::from_millis(400), ..healthy() };
                self.shared.servers[&host].disk.set_faults(slow);
                Some((format!("{class} of {host}"), Some(FaultRecovery::HealDisk(host))))
            }
            Fault::ClockStep(target, milliseconds) => {
                let host = self.host(datacenter, *target).filter(|host| self.are_other_clocks_correct(host))?;
                self.shared.servers[&host].clock.step(*milliseconds);
                Some((
                    format!("{class} of {host} by {milliseconds} ms"),
                    Some(FaultRecovery::StepClockBack(host, *milliseconds)),
                ))
            }
            Fault::WrongStart(target, milliseconds) => {
                self.start_with_wrong_clock(sim, datacenter, *target, *milliseconds)
            }
            Fault::AllStartWrong(milliseconds) => self.start_all_with_wrong_clocks(sim, datacenter, *milliseconds),
            Fault::ClockDrift(target, rate) => {
                let host = self.host(datacenter, *target).filter(|host| self.are_other_clocks_correct(host))?;
                self.shared.servers[&host].clock.set_drift(*rate);
                Some((format!("{class} of {host} by {rate} ppm"), Some(FaultRecovery::StopDrift(host))))
            }
            Fault::SignerFails(target) => {
                let host = self.host(datacenter, *target)?;
                self.shared.servers[&host].signing.fail(true);
                Some((format!("{class} on {host}"), Some(FaultRecovery::RestoreSigning(host))))
            }
            Fault::Operator(action) => {
                self.shared.ask_operator(OperatorJob::Do(datacenter, *action));
                let lasts = matches!(
                    action,
                    OperatorAction::Halt | OperatorAction::LimitRate(_) | OperatorAction::LeafHours(_)
                );
                Some((
                    format!("{class}: {action:?}"),
                    lasts.then_some(FaultRecovery::UndoOperator(datacenter, *action)),
                ))
            }
            Fault::Agent(agent, fault) => self.inject_agent_fault(sim, *agent, *fault),
        }
    }

    /// Partitions `group` from the other servers of its datacenter.
    fn isolate(
        &mut self,
        sim: &Sim,
        class: &str,
        datacenter: usize,
        group: &[String],
    ) -> Option<(String, Option<FaultRecovery>)> {
        let others = self.members(datacenter).into_iter().filter(|host| !group.contains(host));
        let pairs: Vec<(String, String)> =
            others.flat_map(|other| group.iter().map(move |host| (host.clone(), other.clone()))).collect();
        self.cut(sim, class, both_ways(&pairs))
    }

    pub(super) fn cut(
        &mut self,
        sim: &Sim,
        class: &str,
        directions: Vec<Direction>,
    ) -> Option<(String, Option<FaultRecovery>)> {
        let directions = self.links.cut(sim, &directions);
        if directions.is_empty() {
            return None;
        }

        let text: Vec<String> = directions.iter().map(|(from, to)| format!("{from}>{to}")).collect();
        Some((format!("{class}: {}", text.join(" ")), Some(FaultRecovery::RestoreLinks(directions))))
    }

    /// Whether the clocks of all servers in the datacenter other than `host` are correct. The leader uses the median
    /// clock of a majority, so two wrong clocks out of three would determine cluster time.
    fn are_other_clocks_correct(&self, host: &str) -> bool {
        let members = self.members(self.shared.servers[host].datacenter);
        let is_correct =
            |other: &&String| *other != host && self.shared.servers[*other].clock.ahead().abs() <= CLOCK_TOLERANCE_MS;
        members.len() > 2 && members.iter().filter(is_correct).count() + 1 == members.len()
    }

    pub(super) fn kill(&mut self, sim: &mut Sim, host: &str) {
        let power = if self.random.random_ratio(1, 2) { HostPower::Goes } else { HostPower::Stays };
        world::kill(sim, &self.shared, host, power);
        self.hold_down(host);
    }

    fn hold_down(&mut self, host: &str) {
        *self.held_down.entry(host.to_owned()).or_default() += 1;
    }

    fn end_fault(&mut self, sim: &mut Sim, recovery: FaultRecovery) {
        match recovery {
            FaultRecovery::RestoreLinks(directions) => {
                self.links.restore(sim, &directions);
                self.shared.note("world", Kind::Heal, "links are restored");
            }
            FaultRecovery::ResumeConnections(host) => {
                let others = self.others(&host);
                self.links.release(sim, &host, &others);
                self.shared.note(&host, Kind::Heal, "resumes after a stall");
            }
            FaultRecovery::StopLoss => self.stop_message_loss(sim),
            FaultRecovery::NormalLatency => sim.set_max_message_latency(self.shared.scenario.latency_max),
            FaultRecovery::StartServers(hosts) => hosts.iter().for_each(|host| self.release_and_restart(sim, host)),
            FaultRecovery::RestoreStaleDisk(host, image) => self.restore_stale_copy(sim, &host, &image),
            FaultRecovery::HealDisk(host) => self.shared.disk(&host).set_faults(healthy()),
            FaultRecovery::StepClockBack(host, milliseconds) => self.shared.step_clock(&host, -milliseconds),
            FaultRecovery::CorrectClocks(datacenter, hosts, milliseconds) => {
                self.correct_clocks(datacenter, &hosts, milliseconds);
            }
            FaultRecovery::StopDrift(host) => self.shared.host_clock(&host).set_drift(0),
            FaultRecovery::WakeAgent(host, longer, directions) => self.wake(sim, &host, longer, &directions),
            FaultRecovery::EndCrashLoop(host) => drop(self.looping.remove(&host)),
            FaultRecovery::RestoreSigning(host) => self.shared.servers[&host].signing.fail(false),
            FaultRecovery::UndoOperator(datacenter, action) => {
                self.shared.ask_operator(OperatorJob::Undo(datacenter, action))
            }
        }
    }

    pub(super) fn stop_message_loss(&self, sim: &mut Sim) {
        sim.set_fail_rate(0.0);
        self.shared.set_lossy(false);
    }

    fn members(&self, datacenter: usize) -> Vec<String> {
        self.shared.members(datacenter).iter().map(|server| server.host.clone()).collect()
    }

    fn all_members(&self) -> Vec<String> {
        (0..self.shared.scenario.datacenters()).flat_map(|datacenter| self.members(datacenter)).collect()
    }

    /// Returns the servers outside `datacenter`.
    fn outside(&self, datacenter: usize) -> Vec<String> {
        let others = (0..self.shared.scenario.datacenters()).filter(|other| *other != datacenter);
        others.flat_map(|other| self.members(other)).collect()
    }

    pub(super) fn others(&self, host: &str) -> Vec<String> {
        let all = self.shared.servers.keys().chain(self.shared.agents.keys());
        let others = all.filter(|other| *other != host).cloned();
        others.chain(crate::workloads::client_hosts(&self.shared)).collect()
    }

    fn host(&self, datacenter: usize, target: FaultTarget) -> Option<String> {
        let members = self.members(datacenter);
        let leader = self.shared.oldest_leader(datacenter);

        match target {
            FaultTarget::Leader => leader.or_else(|| members.first().cloned()),
            FaultTarget::Follower(number) => {
                let followers: Vec<&String> = members.iter().filter(|host| Some(*host) != leader.as_ref()).collect();
                followers.get(number % followers.len().max(1)).map(|host| (*host).clone())
            }
            FaultTarget::Any(number) => members.get(number % members.len().max(1)).cloned(),
        }
    }
}

pub(super) fn both_ways(pairs: &[(String, String)]) -> Vec<Direction> {
    pairs.iter().flat_map(|(one, other)| [(one.clone(), other.clone()), (other.clone(), one.clone())]).collect()
}

/// Every link except those between neighbours in a ring.
fn ring(members: &[String]) -> Vec<Direction> {
    let count = members.len();
    let mut pairs = Vec::new();
    for (position, one) in members.iter().enumerate() {
        for (other_position, other) in members.iter().enumerate().skip(position + 1) {
            let distance = other_position - position;
            if distance != 1 && distance != count - 1 {
                pairs.push((one.clone(), other.clone()));
            }
        }
    }

    both_ways(&pairs)
}
