//! Generates agent faults: crashes, network partitions, suspension of a single host, wrong clocks, full disks, and
//! startup while no server is reachable.

use std::time::Duration;

use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::{
    Fault, PlannedFault,
    draw::{gap, seconds},
    inject::{FaultInjector, FaultRecovery, Sim, both_ways, healthy},
};
use crate::{disk::DiskFaults, random::Stream, scenario::Scenario};

/// A generator for one class of agent faults. It returns the fault and its duration.
type Draw = fn(&mut Stream) -> (AgentFault, Duration);

/// A fault that affects one agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AgentFault {
    /// Kills the agent, and restarts it when the fault ends.
    Kill,
    /// Partitions the agent from all servers.
    Cut,
    /// Holds all traffic to and from the agent until the fault ends.
    Stall,
    /// Suspends the agent's host until the fault ends. On resume, the host's clock jumps forward by this many
    /// additional milliseconds.
    Sleep(u64),
    /// Steps the agent's clock by this many milliseconds, and steps it back when the fault ends.
    ClockStep(i64),
    /// Makes the agent's clock drift by this many parts per million.
    ClockDrift(i64),
    /// Fills the agent's disk.
    FullDisk,
}

/// The classes of agent faults, each with its base rate per minute. A run disables a class or scales its rate.
const CLASSES: &[(f64, Draw)] = &[
    (2.0, |random| (AgentFault::Kill, seconds(random, 0.0, 4.0))),
    (0.5, |random| (AgentFault::Kill, seconds(random, 6.0, 30.0))),
    (2.0, |random| (AgentFault::Cut, seconds(random, 0.5, 20.0))),
    (1.0, |random| (AgentFault::Stall, seconds(random, 0.2, 6.0))),
    (1.5, |random| (AgentFault::Sleep(random.random_range(61_000..=600_000)), seconds(random, 2.5, 12.0))),
    (1.0, |random| (AgentFault::ClockStep(step(random)), seconds(random, 1.0, 20.0))),
    (0.7, |random| (AgentFault::ClockDrift(random.random_range(-20_000..=20_000)), seconds(random, 5.0, 30.0))),
    (0.7, |random| (AgentFault::FullDisk, seconds(random, 1.0, 20.0))),
];

impl AgentFault {
    /// Returns the name under which the simulator's report counts this fault.
    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Kill => "agent kill",
            Self::Cut => "agent cut off",
            Self::Stall => "agent stall",
            Self::Sleep(_) => "agent suspension",
            Self::ClockStep(_) => "agent clock step",
            Self::ClockDrift(_) => "agent clock drift",
            Self::FullDisk => "agent disk full",
        }
    }
}

fn step(random: &mut Stream) -> i64 {
    let size = match random.random_range(0..2) {
        0 => random.random_range(100..=59_000),
        _ => random.random_range(61_000..=1_500_000),
    };
    if random.random_ratio(1, 2) { size } else { -size }
}

/// Plans the agent faults of a run.
pub(super) fn plan(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let mut plan = Vec::new();
    let agents = scenario.mesh.agents.len();
    if agents == 0 {
        return plan;
    }

    let mut add = |at, lasts, agent: usize, fault| {
        let datacenter = scenario.mesh.agents[agent];
        let fault = Fault::Agent(agent, fault);
        plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });
    };

    for (per_minute, draw) in CLASSES {
        if random.random_ratio(1, 2) {
            continue;
        }

        let rate = per_minute * random.random_range(0.3..3.0) / 60.0;
        let mut at = gap(random, rate);
        while at < scenario.chaos {
            let agent = random.random_range(0..agents);
            let (fault, lasts) = draw(random);
            add(at, lasts, agent, fault);

            // Half of the killed agents restart while no server is reachable.
            if fault == AgentFault::Kill && random.random_ratio(1, 2) {
                add(at, lasts + seconds(random, 1.0, 12.0), agent, AgentFault::Cut);
            }

            at += gap(random, rate);
        }
    }

    plan
}

impl FaultInjector {
    /// Starts an agent fault. Returns `None` if the agent has no token yet or the fault does not apply in its current
    /// state.
    pub(super) fn inject_agent_fault(
        &mut self,
        sim: &mut Sim,
        agent: usize,
        fault: AgentFault,
    ) -> Option<(String, Option<FaultRecovery>)> {
        let agent = self.shared.agents.values().nth(agent).filter(|agent| agent.belongs())?.clone();
        let class = fault.class();
        let host = agent.host.clone();
        let now = self.shared.clock.micros();

        match fault {
            AgentFault::Kill => {
                self.kill(sim, &host);
                Some((format!("{class}: {host}"), Some(FaultRecovery::StartServers(vec![host]))))
            }
            AgentFault::Cut => {
                let pairs = both_ways(&self.to_servers(&host));
                self.cut(sim, class, pairs)
            }
            AgentFault::Stall => {
                let others = self.others(&host);
                let is_stalled = self.links.stall(sim, &host, &others);
                is_stalled.then(|| (format!("{class} of {host}"), Some(FaultRecovery::ResumeConnections(host))))
            }
            AgentFault::Sleep(extra_millis) => {
                if !agent.is_up() || agent.is_asleep() {
                    return None;
                }

                let extra_millis = i64::try_from(extra_millis).unwrap_or(i64::MAX);
                let directions = self.links.cut(sim, &both_ways(&self.to_servers(&host)));
                agent.fall_asleep();
                agent.step_clock(-extra_millis, now);

                let text = format!("{class}: {host}, {extra_millis} ms longer by its clock");
                Some((text, Some(FaultRecovery::WakeAgent(host, extra_millis, directions))))
            }
            AgentFault::ClockStep(milliseconds) => {
                agent.step_clock(milliseconds, now);
                let text = format!("{class} of {host} by {milliseconds} ms");
                Some((text, Some(FaultRecovery::StepClockBack(host, milliseconds))))
            }
            AgentFault::ClockDrift(rate) => {
                agent.clock.set_drift(rate);
                Some((format!("{class} of {host} by {rate} ppm"), Some(FaultRecovery::StopDrift(host))))
            }
            AgentFault::FullDisk => {
                agent.disk.set_faults(DiskFaults { capacity_bytes: Some(0), ..healthy() });
                Some((format!("{class}: {host}"), Some(FaultRecovery::HealDisk(host))))
            }
        }
    }

    fn to_servers(&self, host: &str) -> Vec<(String, String)> {
        self.shared.servers.keys().map(|server| (host.to_owned(), server.clone())).collect()
    }

    /// Resumes a suspended agent. Its clock jumps forward, as after a long suspension.
    pub(super) fn wake(&mut self, sim: &Sim, host: &str, extra_millis: i64, directions: &[(String, String)]) {
        let agent = self.shared.agents[host].clone();
        self.links.restore(sim, directions);

        // An agent that was killed while suspended has restarted with the clock still behind.
        agent.clock.step(extra_millis);
        agent.wake(self.shared.clock.micros());
        self.shared.note(host, crate::trace::Kind::Heal, "resumes from suspension");
    }

    /// Kills or suspends each agent, at random, for a long outage. Returns the hosts of the killed agents.
    pub(super) fn kill_or_suspend_agents(&mut self, sim: &mut Sim) -> Vec<String> {
        let mut killed = Vec::new();
        for agent in self.shared.agents.values().filter(|agent| agent.belongs()).cloned().collect::<Vec<_>>() {
            if self.random.random_ratio(1, 2) {
                self.kill(sim, &agent.host);
                killed.push(agent.host.clone());
            } else {
                agent.wake(self.shared.clock.micros());
            }
        }
        killed
    }
}
