//! Selects the steps of a new pinned sequence. Like a fuzzer, it generates many candidates and keeps those that show
//! new behavior, so the fixture stays small. The existing pins do not depend on this module or on the generator.

mod recoveries;

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    mem::discriminant,
    time::Duration,
};

use carrack_authority::{
    Command, Entry, Proposal, State,
    federation::{Datacenter, Table},
    id::{FeatureLevel, NodeId, Revision},
    issuance::issuer::IssuerPhase,
    recovery::switchover::SwitchoverCommand,
    state::StateRecord,
    time::Timestamp,
};

pub(super) use self::recoveries::{rollback_steps, succession_steps};
use super::{PinnedStep, encode::encode, replay::subcommand};
use crate::{
    chooser::{Generator, seeded_numbers},
    command_kinds::command_kind,
    namespaces::deleted,
    scenario::{Operation, Scenario, Site, Step, is_accepted, outcome_code, replication_update, setup_steps},
    world::*,
};

/// Later feature levels have more commands, and therefore get more candidates.
const CANDIDATES_PER_LEVEL: usize = 4000;

/// The number of candidates that are tried after each step of a scripted procedure.
const CANDIDATES_PER_PHASE: usize = 1500;

/// Excludes the commands with oversized fields, which would dominate the size of a fixture.
const STEP_BYTES_MAX: usize = 2000;

pub(super) fn select_steps(first_level: u32, last_level: u32) -> Vec<PinnedStep> {
    let mut recorder = Recorder::default();
    for step in setup_steps(FeatureLevel(first_level)) {
        recorder.keep(step);
    }

    // A sequence with upgrades spends less time at each level, because each level also has its own sequence.
    let levels = first_level..=last_level;
    let candidates = CANDIDATES_PER_LEVEL * last_level as usize / levels.clone().count().pow(2);
    for level in levels.map(FeatureLevel) {
        recorder.upgrade(level);

        let mut generator = Generator::new(level);
        for (number, numbers) in seeded_numbers(u64::from(first_level * 100 + level.0)).take(candidates).enumerate() {
            let step = generator.step(&recorder.scenario, &numbers);
            recorder.consider(step, number > candidates * 2 / 3);
        }
    }

    recorder.expire_everything();
    recorder.steps
}

/// Returns a complete switchover from dc1 to dc2, which the generator is too unlikely to produce. Each phase is followed
/// by trials of generated commands.
pub(super) fn switchover_steps(level: u32) -> Vec<PinnedStep> {
    let mut recorder = Recorder::default();
    for step in setup_steps(FeatureLevel(level)) {
        recorder.keep(step);
    }

    recorder.advance(0, SwitchoverCommand::Freeze { to: name("dc2") });
    let id = recorder.scenario.sites[0].state.recovery().frozen_by().unwrap().clone();

    recorder.replicate(0, 1);
    recorder.advance(1, SwitchoverCommand::Verify(id.clone()));
    let cursors = recorder.scenario.sites[1].state.switchover_report().cursors;
    recorder.advance(0, SwitchoverCommand::Fence { id: id.clone(), cursors });

    recorder.advance(1, SwitchoverCommand::Promote { id: id.clone(), root_key: None });
    recorder.advance(1, SwitchoverCommand::Confirm(id.clone()));
    for site in [0, 2] {
        let primary = recorder.scenario.sites[1].state.own_datacenter().unwrap();
        recorder.advance(site, SwitchoverCommand::Reattach { id: id.clone(), primary });
        recorder.replicate(1, site);
    }

    recorder.expire_everything();
    recorder.steps
}

#[derive(Default)]
struct Recorder {
    scenario: Scenario,
    steps: Vec<PinnedStep>,
    /// The hashes of the behaviors that the selected steps show.
    seen: BTreeSet<u64>,
}

impl Recorder {
    fn keep(&mut self, step: Step) {
        self.scenario.sites[step.site].perform(&step.operation);
        self.steps.push(PinnedStep { step, is_trial: false });
    }

    /// Keeps a candidate if it shows new behavior. Takeovers wait until the tables of the first primary are filled.
    fn consider(&mut self, step: Step, allows_takeover: bool) {
        let position = step.site;
        let before = self.scenario.sites[position].state.clone();
        let mut site = self.scenario.sites[position].clone();
        let applied = site.perform(&step.operation);
        let after = &site.state;

        let is_takeover = before.cluster().primary() != after.cluster().primary()
            || before.recovery().takeover() != after.recovery().takeover();
        let is_long_jump = after.now().since(before.now()) > HOUR;
        if (is_takeover && !allows_takeover) || is_long_jump || encode(&step).bytes.len() > STEP_BYTES_MAX {
            return;
        }

        let mut behaviors = Vec::new();
        for (proposal, outcome) in step.operation.proposals().iter().zip(&applied.outcomes) {
            behaviors.push(hash((kind(&proposal.command), outcome_code(outcome))));
        }

        // The effect of a batch or of a jump in time is nearly always new, so only that of a single command counts.
        if applied.outcomes.len() == 1 && after.cluster().clock().jumps == before.cluster().clock().jumps {
            let command = step.operation.proposals().first().map(|proposal| kind(&proposal.command));
            let changed = changed_tables(&before, after);
            let is_backup = matches!(step.operation, Operation::Backup);
            let context =
                (is_backup || !changed.is_empty()).then(|| (before.cluster().primary().is_some(), allows_takeover));
            behaviors.push(hash((command, changed, context)));
        }

        // A reordering of two tables is visible only while both have records.
        let tables = table_ids(after);
        behaviors.extend(tables.windows(2).map(hash));

        if self.add_behaviors(behaviors) || is_progress(&before, after) {
            self.keep(step);
            self.add_trials(position);
            self.add_halt_trials(position);
        }
    }

    /// Tries each operation that spans many tables, and keeps it if it meets or changes a table for the first time.
    fn add_trials(&mut self, position: usize) {
        let site = self.scenario.sites[position].fork();
        let is_secondary = site.state.cluster().primary().is_some();

        for (label, operation) in trial_operations(&site) {
            let mut copy = site.clone();
            if !copy.perform(&operation).outcomes.iter().all(is_accepted) {
                self.keep_trial_if_new(position, operation, [hash((label, is_secondary))]);
                continue;
            }

            let changed = changed_tables(&site.state, &copy.state);
            let behaviors =
                table_ids(&site.state).into_iter().map(|table| hash((label, is_secondary, table, changed.get(&table))));
            self.keep_trial_if_new(position, operation, behaviors);
        }
    }

    /// Tries to replicate a halt, with and without a promotion afterward. Generated halts are too brief for that.
    fn add_halt_trials(&mut self, position: usize) {
        let secondary = &self.scenario.sites[position].state;
        if secondary.cluster().primary() != Some(&name("dc1")) {
            return;
        }

        let mut primary = self.scenario.sites[0].state.clone();
        propose(&mut primary, START, Command::SetHalt { halted: true });
        let halt = Command::ReplicateFromPrimary(Box::new(replication_update(&primary, secondary, Table::Ca)));

        let context = (secondary.cluster().feature_level().0, secondary.roots().pending_activation().is_some());
        for commands in [vec![halt.clone()], vec![halt, Command::Promote { root_key: None }]] {
            let behavior = hash(("halt", context, commands.len()));
            self.keep_trial_if_new(position, Operation::from_commands(START, commands), [behavior]);
        }
    }

    fn keep_trial_if_new(&mut self, site: usize, operation: Operation, behaviors: impl IntoIterator<Item = u64>) {
        if self.add_behaviors(behaviors) {
            self.steps.push(PinnedStep { step: Step { site, operation }, is_trial: true });
        }
    }

    /// Returns whether any of the behaviors is new.
    fn add_behaviors(&mut self, behaviors: impl IntoIterator<Item = u64>) -> bool {
        let known = self.seen.len();
        self.seen.extend(behaviors);
        self.seen.len() > known
    }

    /// Applies a command that must be accepted.
    fn accept(&mut self, site: usize, command: impl Into<Command>) {
        let operation = Operation::from_commands(START, [command.into()]);
        let outcomes = self.scenario.sites[site].clone().perform(&operation).outcomes;
        assert!(outcomes.iter().all(is_accepted), "{operation:?}: {outcomes:?}");

        self.keep(Step { site, operation });
    }

    /// Applies a step of a scripted procedure, and then tries other operations in the resulting phase.
    fn advance(&mut self, site: usize, step: impl Into<Command>) {
        self.accept(site, step);

        self.seen.clear();
        self.add_trials(site);

        let mut generator = Generator::new(self.scenario.sites[site].state.cluster().feature_level());
        for numbers in seeded_numbers(self.steps.len() as u64).take(CANDIDATES_PER_PHASE) {
            let step = generator.step(&self.scenario, &numbers);
            let [proposal] = step.operation.proposals() else { continue };
            if step.site != site || encode(&step).bytes.len() > STEP_BYTES_MAX {
                continue;
            }

            // The other sequences cover the rejections that do not depend on the phase.
            let outcome = self.scenario.sites[site].fork().perform(&step.operation).outcomes.remove(0);
            let code = outcome_code(&outcome);
            let is_step = matches!(proposal.command, Command::Switchover(_) | Command::Recovery(_));
            if is_accepted(&outcome) || code == "writes_frozen" || is_step {
                let behavior = hash((kind(&proposal.command), code));
                self.keep_trial_if_new(site, step.operation, [behavior]);
            }
        }
    }

    /// Replicates each table of the primary to a secondary.
    fn replicate(&mut self, primary: usize, secondary: usize) {
        for table in Table::ALL {
            let sites = &self.scenario.sites;
            let update = replication_update(&sites[primary].state, &sites[secondary].state, table);
            let operation = Operation::from_commands(START, [Command::ReplicateFromPrimary(Box::new(update))]);
            self.keep(Step { site: secondary, operation });
        }
    }

    fn upgrade(&mut self, level: FeatureLevel) {
        for (site, Site { state, .. }) in self.scenario.sites.clone().into_iter().enumerate() {
            let announcements = state.cluster().members().map(|member| Proposal {
                proposer: member.node,
                command: Command::AnnounceServer {
                    node: member.node,
                    addresses: member.addresses.clone(),
                    supports: level,
                },
            });
            let raise = Command::RaiseFeatureLevel { expected: state.cluster().feature_level(), level };
            let proposals = announcements.chain([Proposal { proposer: NodeId(1), command: raise }]).collect();

            self.keep(Step { site, operation: Operation::Apply(Entry { stamp: START, proposals }) });
        }
    }

    /// Jumps ahead by more than a year, and then waits out the hour in which nothing expires after a jump.
    fn expire_everything(&mut self) {
        for site in [0, 1] {
            let state = &self.scenario.sites[site].state;
            let mut stamp = state.cluster().clock().to_entry_stamp(state.now().plus(DAY * 400));
            self.keep(Step {
                site,
                operation: Operation::from_commands(stamp, [Command::RecordClocks { ahead: Duration::ZERO }]),
            });

            while self.scenario.sites[site].state.cluster().expiry_cutoff() == Timestamp::EPOCH {
                stamp = stamp.plus(Duration::from_secs(60));
                self.keep(Step { site, operation: Operation::from_commands(stamp, []) });
            }
        }
    }
}

/// Returns whether a step removes an obstacle to other commands. Such a step is worth repeating.
fn is_progress(before: &State, after: &State) -> bool {
    let obstacles = |state: &State| {
        let active = state.roots().mesh().active().map(|root| root.material.id);
        let has_issuer =
            state.issuance().issuers().any(|issuer| Some(issuer.root) == active && issuer.phase == IssuerPhase::Live);
        let has_all_peers = state.federation().datacenters().count() == 2;
        [
            state.cluster().is_halted(),
            !state.cluster().clock().ahead.is_zero(),
            !has_issuer,
            !has_issuer && state.issuance().issuer_requests().next().is_none(),
            !has_all_peers,
            state.roots().rotation().is_some(),
            state.roots().rotation().is_some_and(|rotation| rotation.root.is_none()),
            state.roots().rotation().is_some_and(|rotation| rotation.activated_at.is_none()),
            state.roots().pending_activation().is_some(),
        ]
    };

    let has_new_crl = after.revocation().crls().modified_after(Revision(0)).count()
        > before.revocation().crls().modified_after(Revision(0)).count();
    has_new_crl
        || obstacles(before)
            .into_iter()
            .zip(obstacles(after))
            .any(|(was_present, is_present)| was_present && !is_present)
}

fn trial_operations(site: &Site) -> Vec<(&'static str, Operation)> {
    let state = &site.state;
    let entry = |commands: Vec<Command>| Operation::from_commands(START, commands);
    let mut trials = vec![
        ("recover", site.recovery(state.cluster().feature_level())),
        ("promote", entry(vec![Command::Promote { root_key: None }])),
    ];

    for peer in state.federation().datacenters() {
        trials.push(("remove", entry(vec![Command::RemoveDatacenter { name: peer.name.clone() }])));

        // A primary can reattach only after it has been superseded.
        let supersede = state
            .cluster()
            .primary()
            .is_none()
            .then(|| Command::Supersede { datacenter: peer.name.clone(), cluster: peer.cluster });
        let primary = Box::new(Datacenter { is_primary: true, ..Datacenter::clone(peer) });
        let reattach = Command::Reattach { primary, is_successor: !peer.is_primary };
        trials.push(("reattach", entry(vec![reattach.clone()])));
        trials.push(("reattach", entry(supersede.into_iter().chain([reattach]).collect())));
    }

    for namespace in state.access().namespaces().filter(|namespace| namespace.is_live_namespace()) {
        let role = Box::new(deleted(state, namespace.namespace()));
        trials.push(("delete namespace", entry(vec![Command::PutRole { expected: namespace.modified, role }])));
    }
    trials
}

fn kind(command: &Command) -> (&'static str, Option<&'static str>) {
    (command_kind(command), subcommand(command))
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Identifies the table of a record.
fn table_id(record: &StateRecord) -> u64 {
    let part = match record {
        StateRecord::Root(ca, _) => hash(ca),
        StateRecord::Crl(record) => hash(discriminant(record)),
        StateRecord::Acme(record) => hash(discriminant(record)),
        StateRecord::Recovery(record) => hash(discriminant(record)),
        _ => 0,
    };
    hash((discriminant(record), part))
}

/// Returns the tables that have records, in snapshot order.
fn table_ids(state: &State) -> Vec<u64> {
    let mut ids: Vec<_> = state.to_records().map(|record| table_id(&record)).collect();
    ids.dedup();
    ids
}

/// Returns the tables that differ, and whether each has grown or shrunk. The header always differs, and is skipped.
fn changed_tables(before: &State, after: &State) -> BTreeMap<u64, Ordering> {
    let mut tables: BTreeMap<u64, [Vec<StateRecord>; 2]> = BTreeMap::new();
    for (side, state) in [before, after].into_iter().enumerate() {
        for record in state.to_records().skip(1) {
            tables.entry(table_id(&record)).or_default()[side].push(record);
        }
    }

    let changed = tables.into_iter().filter(|(_, [old, new])| old != new);
    changed.map(|(id, [old, new])| (id, new.len().cmp(&old.len()))).collect()
}
