//! Invariant: no issuance is recorded during a halt, except for retries of earlier records. A request sent after the
//! halt is acknowledged gets no certificate. In a secondary, the primary's halt applies from the entry that replicates
//! it. A secondary stops recording leaves once it has had no contact with the primary for `ca.halt_staleness_max` plus
//! the issuance timeout. Each contact must reflect all halts older than [`LATE_MICROS`]. Issuers need no staleness
//! bound, because the primary records them first (`secondary_mirrors_primary`) and never during a halt.

use std::collections::{BTreeMap, BTreeSet};

use carrack_agent::issue_error::ISSUE_TIMEOUT;
use carrack_authority::{
    Command, Outcome,
    federation::{Change, ReplicationUpdate, Table},
    id::{Revision, Serial},
    issuance::Issuance,
    time::Timestamp,
};

use crate::{
    coverage::CoveragePoint,
    invariants::{
        Invariant, InvariantContext,
        observations::{AppliedEntry, ClientEvent},
    },
    world::{PRIMARY, datacenter_name},
};

const NAME: &str = "no_issuance_while_halted";
/// The maximum age of the primary's halt state when a secondary applies it as current. A replication update may be
/// delayed in the network, and then waits for earlier updates to be committed.
const LATE_MICROS: u64 = 30_000_000;
/// An issuance halt that takes longer than this to replicate indicates that the secondary datacenter was partitioned.
const PARTITIONED_MICROS: u64 = 5_000_000;

#[derive(Default)]
pub(crate) struct NoIssuanceWhileHalted {
    datacenters: BTreeMap<usize, DatacenterHaltState>,
    /// The time at which the primary committed each issuance halt, by revision.
    halts: BTreeMap<Revision, HaltTime>,
    recorded: BTreeSet<Serial>,
}

/// The halt state that one datacenter has committed or replicated from the primary.
#[derive(Default)]
struct DatacenterHaltState {
    is_halted: bool,
    /// In a secondary: whether it has replicated a halt from the primary.
    is_primary_halted: bool,
    /// In a secondary: the primary's revision up to which halts are replicated.
    replicated_revision: Revision,
    /// In a secondary: the cluster time of the last contact with the primary.
    last_contact_at: Timestamp,
    /// When the operator received the acknowledgement of the current halt. Later requests must not get a certificate.
    acknowledged_at: Option<u64>,
}

/// A point in time, as both elapsed simulation time and true wall-clock time.
#[derive(Clone, Copy)]
struct HaltTime {
    micros: u64,
    time: Timestamp,
}

impl Invariant for NoIssuanceWhileHalted {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            if let Err(text) = self.check(context, applied, &proposal.command, outcome) {
                let name = datacenter_name(context.datacenter);
                context.shared.violate(NAME, format!("{name}, entry {}: {text}", applied.index));
            }
        }

        let Some(cluster) = applied.after.cluster().identity() else { return };
        let expected = self.datacenters.entry(context.datacenter).or_default();
        let is_mismatch = cluster.is_halted != expected.is_halted
            || applied.after.cluster().is_primary_halted() != expected.is_primary_halted;
        if is_mismatch {
            let text = format!(
                "after entry {}, the state has (halted, primary halted) {:?}, expected {:?} from the committed \
                 commands",
                applied.index,
                (cluster.is_halted, applied.after.cluster().is_primary_halted()),
                (expected.is_halted, expected.is_primary_halted)
            );
            context.shared.violate(NAME, text);
        }
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let datacenter = self.datacenters.entry(context.datacenter).or_default();
        match event {
            ClientEvent::HaltAcknowledged { is_halted, .. } => {
                datacenter.acknowledged_at = is_halted.then(|| context.shared.clock.micros());
            }
            ClientEvent::ResumeRequested { .. } => datacenter.acknowledged_at = None,
            ClientEvent::LeafReceived { identity, requested_at, .. }
                if datacenter.acknowledged_at.is_some_and(|at| at < *requested_at) =>
            {
                let text =
                    format!("a client got a leaf for {identity} that it requested after a halt was acknowledged");
                context.shared.violate(NAME, text);
            }
            _ => {}
        }
    }
}

impl NoIssuanceWhileHalted {
    fn check(
        &mut self,
        context: &InvariantContext<'_>,
        applied: &AppliedEntry,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<(), String> {
        let expected = self.datacenters.entry(context.datacenter).or_default();
        let is_halted = expected.is_halted || expected.is_primary_halted;

        match (command, outcome) {
            (Command::SetHalt { halted }, Outcome::Done) => {
                if context.datacenter == PRIMARY && *halted && !expected.is_halted {
                    let moment = HaltTime { micros: context.shared.clock.micros(), time: context.shared.clock.now() };
                    self.halts.insert(Revision(applied.index), moment);
                }
                expected.is_halted = *halted;
                Ok(())
            }
            (Command::ReplicateFromPrimary(update), Outcome::Done) if update.table == Table::Ca => {
                self.check_replication(context, applied, update)
            }
            (command, Outcome::Recorded { .. })
                if let Some(issuance) = command.issuance()
                    && self.recorded.insert(issuance.serial) =>
            {
                if is_halted {
                    return Err(format!("leaf {} was recorded during a halt", issuance.serial));
                }
                check_staleness(context, applied, expected, issuance)
            }
            (Command::RecordIssuer(signed), Outcome::Done) if is_halted => {
                let known = applied.before.issuance().issuers().any(|issuer| issuer.certificate == signed.certificate);
                if known {
                    Ok(())
                } else {
                    Err(format!("an issuer for server {} was recorded during a halt", signed.node))
                }
            }
            (Command::RecordRemoteIssuer(issuer), Outcome::Done) if is_halted => {
                let known = applied.before.issuance().remote_issuer(&issuer.id).is_some();
                if known {
                    Ok(())
                } else {
                    Err(format!("an issuer for {} was recorded during a halt", issuer.datacenter))
                }
            }
            _ => Ok(()),
        }
    }

    /// Applies a replication update from the primary, and checks that it includes every halt older than
    /// [`LATE_MICROS`]. A halt must be that old in both elapsed simulation time and wall-clock time, because an entry
    /// may be committed long after its timestamp, and timestamps may be ahead of the true time.
    fn check_replication(
        &mut self,
        context: &InvariantContext<'_>,
        applied: &AppliedEntry,
        update: &ReplicationUpdate,
    ) -> Result<(), String> {
        let micros = context.shared.clock.micros();
        let contact_at = applied.after.now();
        let expected = self.datacenters.entry(context.datacenter).or_default();

        if let Change::CaAndSwitches(_, switches) | Change::CaAndSettings(_, switches, _) = &update.change {
            expected.is_primary_halted = switches.is_halted;
            let mut newly_replicated =
                self.halts.range(..=update.to.revision).filter(|(at, _)| **at > expected.replicated_revision);
            if newly_replicated.any(|(_, halt)| halt.micros + PARTITIONED_MICROS < micros) {
                context.shared.mark(CoveragePoint::HaltReceivedLate);
            }
        }

        expected.replicated_revision = update.to.revision;
        if !update.is_all {
            return Ok(());
        }
        expected.last_contact_at = contact_at;

        let late = |halt: &HaltTime| {
            let by = std::time::Duration::from_micros(LATE_MICROS);
            halt.micros + LATE_MICROS < micros && halt.time.plus(by) < contact_at
        };
        let missed = self.halts.iter().find(|(at, halt)| **at > update.to.revision && late(halt));
        match missed {
            None => Ok(()),
            Some((at, halt)) => Err(format!(
                "the update applied at {contact_at} ends at the primary's revision {}; expected it to include the halt \
                 at revision {at}, which began at {}",
                update.to.revision, halt.time
            )),
        }
    }
}

/// Checks that a secondary has contacted the primary recently enough to record a leaf.
fn check_staleness(
    context: &InvariantContext<'_>,
    applied: &AppliedEntry,
    expected: &DatacenterHaltState,
    issuance: &Issuance,
) -> Result<(), String> {
    let Some(staleness_max) = context.shared.scenario.federation.halt_staleness_max else { return Ok(()) };
    let now = applied.after.now();
    let contact_at = expected.last_contact_at;
    if context.datacenter == PRIMARY || now <= contact_at.plus(staleness_max).plus(ISSUE_TIMEOUT) {
        return Ok(());
    }

    Err(format!(
        "leaf {} was recorded at {now}, but the halt state was last replicated at {contact_at}; expected a staleness \
         of at most {staleness_max:?} plus the issuance timeout",
        issuance.serial
    ))
}

#[cfg(test)]
mod tests;
