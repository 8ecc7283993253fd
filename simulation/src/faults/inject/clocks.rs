//! Injects faults that start servers with a wrong clock.

use super::{FaultInjector, FaultRecovery, FaultTarget, Sim};
use crate::{faults::OperatorAction, world::shared::OperatorJob};

impl FaultInjector {
    /// Starts a server with a clock that is wrong by so many milliseconds, while those of a majority are right.
    pub(super) fn start_with_wrong_clock(
        &mut self,
        sim: &mut Sim,
        datacenter: usize,
        target: FaultTarget,
        milliseconds: i64,
    ) -> Option<(String, Option<FaultRecovery>)> {
        let host = self.host(datacenter, target).filter(|host| self.leaves_right_clocks(host))?;
        self.start_wrong(sim, &host, milliseconds);
        let text = format!("{host} starts with a clock that is wrong by {milliseconds} ms");
        Some((text, Some(FaultRecovery::StepClockBack(host, milliseconds))))
    }

    /// Starts every server of a datacenter with a clock that is wrong by so many milliseconds.
    pub(super) fn start_all_with_wrong_clocks(
        &mut self,
        sim: &mut Sim,
        datacenter: usize,
        milliseconds: i64,
    ) -> Option<(String, Option<FaultRecovery>)> {
        let hosts = self.members(datacenter);
        self.shared.set_clocks_wrong(true);
        hosts.iter().for_each(|host| self.start_wrong(sim, host, milliseconds));
        let text = format!("{} start with clocks that are wrong by {milliseconds} ms", hosts.join(" "));
        Some((text, Some(FaultRecovery::CorrectClocks(datacenter, hosts, milliseconds))))
    }

    fn start_wrong(&mut self, sim: &mut Sim, host: &str, milliseconds: i64) {
        self.kill(sim, host);
        self.shared.step_clock(host, milliseconds);
        self.come_back(sim, host);
    }

    /// The operator does what `status` says then.
    pub(super) fn set_clocks_right(&self, datacenter: usize, hosts: &[String], milliseconds: i64) {
        hosts.iter().for_each(|host| self.shared.step_clock(host, -milliseconds));
        self.shared.set_clocks_wrong(false);
        self.shared.ask_operator(OperatorJob::Undo(datacenter, OperatorAction::SetTimeBack));
    }
}
