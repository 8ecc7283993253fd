//! Invariant: after a secondary takes over as primary, withdrawn credentials stay rejected, inherited roots stay
//! trusted, and a handback changes only the records that it may change. These properties are checked after every step
//! of a run with takeovers. docs/internals/takeover.md lists each exemption.

mod mesh;

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome, State,
    access::acl::AccessorId,
    id::{KeyId, Serial},
    key::Der,
    roots::root::RootPhase,
    spiffe::TrustDomain,
    state::{StateRecord, survival::Handback},
    time::Timestamp,
};

use self::mesh::Verifiers;
pub(crate) use self::mesh::{check_mesh, has_forged_path};
use super::{
    federation::switchover_is_safe,
    observations::{AppliedEntry, Observation},
};
use crate::{
    coverage::CoveragePoint,
    world::{PRIMARY, datacenter_name, shared::RunContext},
};

/// A credential or trust anchor that an operator can withdraw.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Token(AccessorId),
    /// A leaf certificate and its expiry.
    Leaf(Serial, Timestamp),
    JwtKey(KeyId),
    Partner(TrustDomain),
    Issuer {
        id: KeyId,
        root: KeyId,
    },
    Root(KeyId),
}

impl Subject {
    pub(crate) fn is_trusted_by(&self, state: &State) -> bool {
        let has_root = |id| state.roots().mesh().find(id).is_some();
        match self {
            Self::Token(accessor) => state.access().acl().token(*accessor, state.now()).is_some(),
            Self::Leaf(serial, not_after) => {
                state.now() <= *not_after && state.revocation().revoked_leaves().find_by_serial(serial).is_none()
            }
            Self::JwtKey(id) => state.issuance().jwt_key(id).is_some(),
            Self::Partner(name) => state.federation().federated_bundle(name).is_some(),
            Self::Issuer { id, root } => has_root(root) && state.revocation().revoked_issuers().find(id).is_none(),
            Self::Root(id) => has_root(id),
        }
    }
}

/// The observations of the operator, the workloads and the invariants in a run with takeovers.
#[derive(Default)]
pub(crate) struct TakeoverRecord {
    pub(crate) is_finished: bool,
    /// The datacenter that the operator treats as the primary.
    pub(crate) primary: usize,
    /// The newest state that a member of each datacenter has applied.
    pub(crate) states: BTreeMap<usize, State>,
    /// Each credential or root that the operator has withdrawn, with the surviving datacenters that have committed the
    /// withdrawal.
    pub(crate) withdrawals: BTreeMap<Subject, BTreeSet<usize>>,
    /// The certificate chain that the workload on each agent's host uses.
    pub(crate) certificates: BTreeMap<String, Vec<Der>>,
    /// The revoked leaves that the latest agent process on each host lists.
    pub(crate) revoked_at_agents: BTreeMap<String, BTreeSet<Serial>>,
    /// The datacenters that are lost or revoked, or act as a second primary.
    pub(crate) detached: BTreeSet<usize>,
    /// The roots that a recovery may lose: they are not in the restored backup, and no surviving datacenter had
    /// activated them.
    pub(super) forgotten_roots: BTreeSet<KeyId>,
    /// The roots that are not in the restored backup. They are added to `forgotten_roots` if the recovered datacenter
    /// times out waiting for the secondaries to hand back their records.
    roots_after_backup: BTreeSet<KeyId>,
    seen_roots: BTreeSet<KeyId>,
}

impl TakeoverRecord {
    /// Records the loss of a datacenter. It is restored from `backup`, or added to `detached` if there is no backup.
    pub(crate) fn lose(&mut self, datacenter: usize, backup: Option<&State>) {
        self.states.remove(&datacenter);
        self.withdrawals.retain(|_, committed| {
            committed.remove(&datacenter);
            !committed.is_empty()
        });

        let Some(backup) = backup else {
            self.detached.insert(datacenter);
            return;
        };

        let newer = self.seen_roots.iter().filter(|id| backup.roots().mesh().find(id).is_none());
        self.roots_after_backup = newer.copied().collect();

        let was_activated = |id: &KeyId| self.states.values().any(|state| has_activated(state, id));
        self.forgotten_roots.extend(self.roots_after_backup.iter().filter(|id| !was_activated(id)));
    }

    /// Returns the withdrawn credentials and roots that every datacenter must reject.
    pub(crate) fn owed(&self) -> Vec<Subject> {
        let committed = self.withdrawals.iter().filter(|(_, datacenters)| !datacenters.is_empty());
        committed.map(|(subject, _)| subject.clone()).collect()
    }
}

/// Returns whether a root is in a datacenter's trust bundle, and is or was its active root.
fn has_activated(state: &State, root: &KeyId) -> bool {
    state.roots().mesh().find(root).is_some_and(|root| root.phase != RootPhase::Prepared)
}

#[derive(Default)]
pub struct TakeoverInvariants {
    verifiers: Verifiers,
    /// The roots under which lost servers may have issued certificates. Those expire only if the run skips time.
    inherited_roots: BTreeSet<KeyId>,
}

impl TakeoverInvariants {
    pub fn step(&mut self, shared: &RunContext) {
        let server_disks = shared.servers.values().map(|server| &server.disk);
        let agent_disks = shared.agents.values().map(|agent| &agent.disk);
        for disk in server_disks.chain(agent_disks) {
            drop(disk.journal());
        }

        let observations = shared.take_observations();
        // A composed run rolls datacenters back in ways that this model does not follow. Its script checks the API.
        if shared.scenario.is_composed() {
            return;
        }

        for observation in observations {
            let Observation::Applied(applied) = observation else { continue };
            let server = &shared.servers[&*applied.host];
            let is_new = shared
                .workload_record()
                .takeover
                .states
                .get(&server.datacenter)
                .is_none_or(|state| state.index() < applied.index);
            if server.belongs() && is_new {
                self.check_entry(shared, server.datacenter, &applied);
                super::crl_model::observe(shared, server.datacenter, &applied);
            } else if !server.belongs() {
                let record = &mut shared.workload_record().takeover;
                let roots = applied.after.roots().mesh().bundle();
                let new = roots.iter().map(|root| root.material.id).filter(|id| record.seen_roots.insert(*id));
                record.forgotten_roots.extend(Vec::from_iter(new));
            }
        }

        self.verifiers.check(shared);
    }

    fn check_entry(&mut self, shared: &RunContext, datacenter: usize, applied: &AppliedEntry) {
        let before = &applied.before;
        let after = &applied.after;
        let name = datacenter_name(datacenter);
        shared.counts().applied += 1;

        let mut workload_record = shared.workload_record();
        workload_record
            .stolen
            .observe(if after.cluster().primary().is_none() { PRIMARY } else { PRIMARY + 1 }, applied);
        let record = &mut workload_record.takeover;
        record.states.insert(datacenter, after.clone());
        if shared.scenario.has_switchover() {
            switchover_is_safe::check_states(shared, &record.states);
        }
        record.seen_roots.extend(after.roots().mesh().bundle().iter().map(|root| root.material.id));

        for (subject, committed) in &mut record.withdrawals {
            match (subject.is_trusted_by(before), subject.is_trusted_by(after)) {
                (true, false) => committed.extend([datacenter]),
                (false, true) if committed.contains(&datacenter) => {
                    shared.violate(
                        "revoked_stays_rejected",
                        format!("{name} trusts {subject:?} again after it committed the withdrawal"),
                    );
                }
                _ => {}
            }
        }

        self.verifiers.observe(after);
        if after.cluster().primary().is_none() {
            self.inherited_roots
                .extend(after.recovery().roots_of_lost_servers(after.roots()).map(|root| root.material.id));
        }

        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            match (&proposal.command, outcome) {
                (Command::EndHandbackHold, _) if before.handback_hold().is_some() => {
                    record.forgotten_roots.extend(&record.roots_after_backup);
                    shared.mark(CoveragePoint::HoldExpired);
                }
                (Command::PruneRoot { root, .. }, Outcome::Done)
                    if self.inherited_roots.contains(root)
                        && shared.clock.skipped() < shared.scenario.ca.leaf_ttl
                        && before.roots().tainted(root).is_none() =>
                {
                    shared.violate("restored_root_stays_trusted", format!("{name} pruned the inherited root {root}"));
                }
                (Command::MergeHandback { .. }, _) if applied.commands.proposals.len() == 1 => {
                    check_handback(shared, before, after);
                }
                _ => {}
            }
        }
    }
}

/// Checks that one `MergeHandback` command, which merges a secondary's records into a recovered datacenter, changes
/// only the records whose `survival()` rule allows it.
fn check_handback(shared: &RunContext, before: &State, after: &State) {
    for (old, new) in before.differences(after) {
        let Some(record) = new.as_ref().or(old.as_ref()) else { continue };
        let is_allowed = match record.survival().handback {
            Handback::Merged | Handback::Derived => true,
            Handback::Deletions => match (&old, &new) {
                // A handback may shorten the lifetime of a removed server's JWT signing key.
                (Some(StateRecord::JwtKey(old)), Some(StateRecord::JwtKey(new))) => new.not_after <= old.not_after,
                _ => new.is_none(),
            },
            Handback::Never => false,
        };
        if !is_allowed {
            shared.violate(
                "survival_is_as_declared",
                format!("a handback changed {old:?} to {new:?}, which the record's survival rule forbids"),
            );
        }
    }
}
