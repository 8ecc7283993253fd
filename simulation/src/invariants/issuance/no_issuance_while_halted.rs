//! Invariant: no issuance is recorded during a halt, except for retries of earlier records. A request sent after the
//! halt is acknowledged gets no certificate. In a secondary, the primary's halt applies from the entry that replicates
//! it. A secondary stops recording leaves once it has had no contact with the primary for `ca.halt_staleness_max` plus
//! the issuance timeout. Each contact must reflect all halts older than [`LATE_MICROS`]. Issuers need no staleness
//! bound, because the primary records them first (`secondary_mirrors_primary`) and never during a halt.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome,
    federation::{Change, ReplicationUpdate, Table},
    id::{Revision, Serial},
    issuance::Issuance,
    time::Timestamp,
};
use carrack_daemon::server::issuance::service::ISSUE_TIMEOUT;

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, ClientEvent},
};
use crate::{
    coverage::CoveragePoint,
    world::{PRIMARY, datacenter_name},
};

/// The invariant's name.
const NAME: &str = "no_issuance_while_halted";
/// How old that may be which a secondary takes for the present state of the primary: it is held back on the way, and
/// waits for what was heard before it to be committed.
const LATE_MICROS: u64 = 30_000_000;
/// A secondary that hears of a halt so much later was cut off.
const CUT_OFF_MICROS: u64 = 5_000_000;

#[derive(Default)]
pub(crate) struct NoIssuanceWhileHalted {
    datacenters: BTreeMap<usize, DatacenterHaltState>,
    /// The halts of the primary: at which revision, and when.
    halts: BTreeMap<Revision, HaltTime>,
    recorded: BTreeSet<Serial>,
}

/// The halt state that one datacenter has committed or replicated from the primary.
#[derive(Default)]
struct DatacenterHaltState {
    is_halted: bool,
    /// In a secondary: whether it was told that the primary has halted it.
    is_primary_halted: bool,
    /// In a secondary: up to which revision it was told of halts.
    told: Revision,
    /// In a secondary: the log's time at which the primary was heard last.
    heard_at: Timestamp,
    /// Since when a client that asks must get nothing.
    acknowledged_at: Option<u64>,
}

/// A point in time, as both elapsed simulation time and true wall-clock time.
#[derive(Clone, Copy)]
struct HaltTime {
    micros: u64,
    time: Timestamp,
}

impl Invariant for NoIssuanceWhileHalted {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if let Err(text) = self.judge(scene, applied, &proposal.command, outcome) {
                let name = datacenter_name(scene.datacenter);
                scene.shared.violate(NAME, format!("{name}, entry {}: {text}", applied.index));
            }
        }
        let Some(cluster) = applied.after.cluster() else { return };
        let decided = self.datacenters.entry(scene.datacenter).or_default();
        let is_other =
            cluster.is_halted != decided.is_halted || applied.after.is_primary_halted() != decided.is_primary_halted;
        if is_other {
            scene.shared.violate(NAME, format!("after entry {} the state is not as halted as decided", applied.index));
        }
    }

    fn told(&mut self, scene: &InvariantContext<'_>, told: &ClientEvent) {
        let datacenter = self.datacenters.entry(scene.datacenter).or_default();
        match told {
            ClientEvent::HaltAcknowledged { is_halted, .. } => {
                datacenter.acknowledged_at = is_halted.then(|| scene.shared.clock.micros());
            }
            ClientEvent::ResumeAsked { .. } => datacenter.acknowledged_at = None,
            ClientEvent::LeafReceived { identity, asked_at, .. }
                if datacenter.acknowledged_at.is_some_and(|at| at < *asked_at) =>
            {
                let text = format!("a leaf of {identity} was received that was asked for during a halt");
                scene.shared.violate(NAME, text);
            }
            _ => {}
        }
    }
}

impl NoIssuanceWhileHalted {
    fn judge(
        &mut self,
        scene: &InvariantContext<'_>,
        applied: &AppliedEntry,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<(), String> {
        let decided = self.datacenters.entry(scene.datacenter).or_default();
        let is_halted = decided.is_halted || decided.is_primary_halted;
        match (command, outcome) {
            (Command::SetHalt { halted }, Outcome::Done) => {
                if scene.datacenter == PRIMARY && *halted && !decided.is_halted {
                    let moment = HaltTime { micros: scene.shared.clock.micros(), time: scene.shared.clock.now() };
                    self.halts.insert(Revision(applied.index), moment);
                }
                decided.is_halted = *halted;
                Ok(())
            }
            (Command::ReplicateFromPrimary(followed), Outcome::Done) if followed.table == Table::Ca => {
                self.follow(scene, applied, followed)
            }
            (
                Command::RecordIssuance(issuance) | Command::RecordNamedIssuance { issuance, .. },
                Outcome::Recorded { .. },
            ) if self.recorded.insert(issuance.serial) => {
                if is_halted {
                    return Err(format!("the leaf {} is recorded in a halt", issuance.serial));
                }
                may_record(scene, applied, decided, issuance)
            }
            (Command::RecordIssuer(signed), Outcome::Done) if is_halted => {
                let known = applied.before.issuers().any(|issuer| issuer.certificate == signed.certificate);
                if known { Ok(()) } else { Err(format!("an issuer of server {} is recorded in a halt", signed.node)) }
            }
            (Command::RecordRemoteIssuer(issuer), Outcome::Done) if is_halted => {
                let known = applied.before.remote_issuer(&issuer.id).is_some();
                if known { Ok(()) } else { Err(format!("an issuer of {} is recorded in a halt", issuer.datacenter)) }
            }
            _ => Ok(()),
        }
    }

    /// Takes over what was heard of the primary, which is judged by both clocks: an entry may be committed long after
    /// it was stamped, and stamps may be ahead of the time.
    fn follow(
        &mut self,
        scene: &InvariantContext<'_>,
        applied: &AppliedEntry,
        followed: &ReplicationUpdate,
    ) -> Result<(), String> {
        let (micros, heard_at) = (scene.shared.clock.micros(), applied.after.now());
        let decided = self.datacenters.entry(scene.datacenter).or_default();
        if let Change::CaAndSwitches(_, switches) = &followed.change {
            decided.is_primary_halted = switches.is_halted;
            let mut heard = self.halts.range(..=followed.to.revision).filter(|(at, _)| **at > decided.told);
            if heard.any(|(_, halt)| halt.micros + CUT_OFF_MICROS < micros) {
                scene.shared.mark(CoveragePoint::HaltHeardLate);
            }
        }
        decided.told = followed.to.revision;
        if !followed.is_all {
            return Ok(());
        }
        decided.heard_at = heard_at;
        let late = |halt: &HaltTime| {
            let by = std::time::Duration::from_micros(LATE_MICROS);
            halt.micros + LATE_MICROS < micros && halt.time.plus(by) < heard_at
        };
        let unheard = self.halts.iter().find(|(at, halt)| **at > followed.to.revision && late(halt));
        match unheard {
            None => Ok(()),
            Some((at, halt)) => Err(format!(
                "what is heard of the primary at {heard_at} is of {}, before its halt at {at}, which was at {}",
                followed.to.revision, halt.time
            )),
        }
    }
}

/// Whether a secondary has heard the primary recently enough to record a leaf that it may have forbidden.
fn may_record(
    scene: &InvariantContext<'_>,
    applied: &AppliedEntry,
    decided: &DatacenterHaltState,
    issuance: &Issuance,
) -> Result<(), String> {
    let Some(most) = scene.shared.scenario.federation.halt_staleness_max else { return Ok(()) };
    let (now, heard_at) = (applied.after.now(), decided.heard_at);
    if scene.datacenter == PRIMARY || now <= heard_at.plus(most).plus(ISSUE_TIMEOUT) {
        return Ok(());
    }
    Err(format!(
        "the leaf {} is recorded at {now}, and whether that is halted was heard last at {heard_at}",
        issuance.serial
    ))
}

#[cfg(test)]
mod tests;
