//! Injects faults that start servers with a wrong clock.

use super::{FaultInjector, FaultRecovery, FaultTarget, Sim};
use crate::{faults::OperatorAction, world::shared::OperatorJob};

impl FaultInjector {
    /// Restarts a server with its clock off by this many milliseconds, provided that all other clocks are correct.
    pub(super) fn start_with_wrong_clock(
        &mut self,
        sim: &mut Sim,
        datacenter: usize,
        target: FaultTarget,
        milliseconds: i64,
    ) -> Option<(String, Option<FaultRecovery>)> {
        let host = self.host(datacenter, target).filter(|host| self.are_other_clocks_correct(host))?;
        self.restart_with_clock_offset(sim, &host, milliseconds);

        let text = format!("{host} starts with a clock that is wrong by {milliseconds} ms");
        Some((text, Some(FaultRecovery::StepClockBack(host, milliseconds))))
    }

    /// Restarts every server of a datacenter with its clock off by this many milliseconds.
    pub(super) fn start_all_with_wrong_clocks(
        &mut self,
        sim: &mut Sim,
        datacenter: usize,
        milliseconds: i64,
    ) -> Option<(String, Option<FaultRecovery>)> {
        let hosts = self.members(datacenter);
        self.shared.set_clocks_wrong(true);
        hosts.iter().for_each(|host| self.restart_with_clock_offset(sim, host, milliseconds));

        let text = format!("{} start with clocks that are wrong by {milliseconds} ms", hosts.join(" "));
        Some((text, Some(FaultRecovery::CorrectClocks(datacenter, hosts, milliseconds))))
    }

    fn restart_with_clock_offset(&mut self, sim: &mut Sim, host: &str, milliseconds: i64) {
        self.kill(sim, host);
        self.shared.step_clock(host, milliseconds);
        self.release_and_restart(sim, host);
    }

    /// Corrects the servers' clocks, and asks the operator to reset cluster time if `carrack status` advises it.
    pub(super) fn correct_clocks(&self, datacenter: usize, hosts: &[String], milliseconds: i64) {
        hosts.iter().for_each(|host| self.shared.step_clock(host, -milliseconds));
        self.shared.set_clocks_wrong(false);
        self.shared.ask_operator(OperatorJob::Undo(datacenter, OperatorAction::SetTimeBack));
    }
}
