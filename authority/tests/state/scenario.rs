//! A federation of three datacenters, and the steps that change it. `dc1` starts as the primary. A second secondary is
//! needed to reattach to a promoted one.

use std::collections::BTreeSet;

use carrack_authority::{
    Applied, Command, Entry, Outcome, Proposal, State,
    cluster::member::Member,
    federation::{
        AdmitDatacenter, Change, Datacenter, DatacenterInfo, ReplicationUpdate, Table, TableUpdate, next_update,
    },
    id::{FeatureLevel, NodeId},
    levels::readers::Reader,
    recovery::takeover::{GenerationCertificate, Recovery},
    roots::root::NewRoot,
    spiffe::Name,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{federation::federation_token, world::*};

pub(crate) const DATACENTERS: [&str; 3] = ["dc1", "dc2", "dc3"];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    /// The position of the datacenter in [`DATACENTERS`].
    pub(crate) site: usize,
    pub(crate) operation: Operation,
}

/// The pins store these variants by position and by name, so add variants only at the end, and keep their serde names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    Apply(Entry),
    Backup,
    /// Replaces the datacenter with one that is recovered from its last backup.
    Recover {
        index: u64,
        now: Timestamp,
        member: Box<Member>,
        server_root: Box<NewRoot>,
        later_roots: Vec<NewRoot>,
    },
    /// Returns the datacenter to its last backup, as restoring file-level copies of its data directories does.
    Revert,
}

impl Operation {
    /// Returns an entry in which server 1 proposes the commands.
    pub(crate) fn from_commands(stamp: Timestamp, commands: impl IntoIterator<Item = Command>) -> Self {
        let proposals = commands.into_iter().map(|command| Proposal { proposer: NodeId(1), command });
        Self::Apply(Entry { stamp, proposals: proposals.collect() })
    }

    pub(crate) fn proposals(&self) -> &[Proposal] {
        match self {
            Self::Apply(entry) => &entry.proposals,
            Self::Backup | Self::Recover { .. } | Self::Revert => &[],
        }
    }
}

/// One datacenter and its last backup.
#[derive(Clone, Default)]
pub(crate) struct Site {
    pub(crate) state: State,
    pub(crate) backup: State,
}

impl Site {
    /// Performs an operation. Any operation other than an entry has one outcome and no watch keys.
    pub(crate) fn perform(&mut self, operation: &Operation) -> Applied {
        let outcome = match operation {
            Operation::Apply(entry) => return self.state.apply(self.state.index() + 1, entry),
            Operation::Backup => {
                self.backup = self.state.clone();
                Outcome::Done
            }
            Operation::Revert => {
                self.state = self.backup.clone();
                Outcome::Done
            }
            Operation::Recover { index, now, member, server_root, later_roots } => self.recover(&Recovery {
                index: *index,
                now: *now,
                member: Member::clone(member),
                server_root: NewRoot::clone(server_root),
                certificate: Some(GenerationCertificate { first_node: member.node, signature: vec![1] }),
                later_roots: later_roots.clone(),
            }),
        };

        Applied { outcomes: vec![outcome], touched: BTreeSet::new() }
    }

    /// Returns a copy of this datacenter with a current backup.
    pub(crate) fn fork(&self) -> Self {
        Self { state: self.state.clone(), backup: self.state.clone() }
    }

    fn recover(&mut self, recovery: &Recovery) -> Outcome {
        match self.backup.clone().recover(recovery) {
            Ok(recovered) => {
                self.state = recovered;
                Outcome::Done
            }
            Err(rejection) => Outcome::Rejected(rejection),
        }
    }

    /// Returns the recovery of this datacenter on a server that supports the given feature level.
    pub(crate) fn recovery(&self, supports: FeatureLevel) -> Operation {
        let index = self.state.index() + 100;
        let label = format!("recovered {index}");
        let member = Member {
            node: self.state.cluster().own_servers().next,
            store: store(&label),
            supports,
            ..bootstrap().member
        };

        let active = self.state.roots().mesh().active().filter(|_| self.backup.cluster().primary().is_none());
        let later_root = active.filter(|root| self.backup.roots().mesh().find(&root.material.id).is_none());

        Operation::Recover {
            index,
            now: self.backup.cluster().clock().to_entry_stamp(self.state.now()),
            server_root: Box::new(new_root(&label, START, Some(sealed(&[(member.node.0, "a")])))),
            member: Box::new(member),
            later_roots: later_root.iter().map(|root| root.material.clone()).collect(),
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Scenario {
    pub(crate) sites: [Site; 3],
}

impl Scenario {
    /// Returns the other datacenters that are bootstrapped.
    pub(crate) fn peers_of(&self, own: usize) -> Vec<&State> {
        let others = self.sites.iter().enumerate().filter(|(position, _)| *position != own);
        others.map(|(_, site)| &site.state).filter(|state| state.cluster().identity().is_some()).collect()
    }
}

/// Returns the steps that create a federation at a feature level. The primary can issue, and the secondaries have
/// replicated its tables.
pub(crate) fn setup_steps(level: FeatureLevel) -> Vec<Step> {
    let mut scenario = Scenario::default();
    let mut steps = Vec::new();
    let mut apply = |site: usize, commands: &[Command]| {
        for command in commands {
            let operation = Operation::from_commands(START, [command.clone()]);
            assert_eq!(scenario.sites[site].perform(&operation).outcomes, [Outcome::Done], "{command:?}");
            steps.push(Step { site, operation });
        }
        scenario.sites[site].state.clone()
    };

    apply(0, &issuing_commands());
    apply(0, &[Command::AnnounceServer { node: NodeId(1), addresses: addresses("a"), supports: level }]);
    let mut primary = apply(0, &[Command::RaiseFeatureLevel { expected: FeatureLevel(1), level }]);

    for site in [1, 2] {
        let secondary = apply(site, &[bootstrap_secondary(site, &primary)]);
        primary = apply(0, &admission(&primary, &secondary));

        let tables = [Table::Ca, Table::Datacenters, Table::Tokens];
        let updates = tables.map(|table| Box::new(replication_update(&primary, &secondary, table)));
        apply(site, &updates.map(Command::ReplicateFromPrimary));
    }

    steps.extend((0..DATACENTERS.len()).map(|site| Step { site, operation: Operation::Backup }));
    steps
}

/// Returns the datacenters after [`setup_steps`].
pub(crate) fn federation_at(level: u32) -> [State; 3] {
    let mut scenario = Scenario::default();
    for step in setup_steps(FeatureLevel(level)) {
        scenario.sites[step.site].perform(&step.operation);
    }

    scenario.sites.map(|site| site.state)
}

fn bootstrap_secondary(site: usize, primary: &State) -> Command {
    let mut bootstrap = bootstrap();
    bootstrap.cluster = Uuid::from_u128(100 + site as u128);
    bootstrap.datacenter = name(DATACENTERS[site]);
    bootstrap.feature_level = primary.cluster().feature_level();
    bootstrap.member.supports = primary.cluster().feature_level();

    Command::BootstrapSecondary { bootstrap: Box::new(bootstrap), primary: Box::new(primary.own_datacenter().unwrap()) }
}

fn admission(primary: &State, secondary: &State) -> Vec<Command> {
    let facts = datacenter_info(secondary);
    let datacenter = facts.name.clone();
    let cluster = facts.cluster;
    let token = federation_token(datacenter.as_str());

    let mut commands = vec![
        Command::CreateFederationToken(token.clone()),
        Command::AdmitDatacenter(Box::new(AdmitDatacenter { secret: token.secret, facts })),
        Command::AnnounceServersOf {
            datacenter: datacenter.clone(),
            cluster,
            servers: secondary.cluster().own_servers(),
        },
    ];
    commands.extend(
        primary
            .cluster()
            .reader_level_update(Reader::Datacenter(datacenter, cluster), secondary.cluster().feature_level()),
    );
    commands
}

pub(crate) fn datacenter_name(state: &State) -> Name {
    state.cluster().identity().unwrap().datacenter.clone()
}

pub(crate) fn datacenter_info(state: &State) -> DatacenterInfo {
    let Datacenter { name, cluster, server_roots, wan_addresses, .. } = state.own_datacenter().unwrap();
    DatacenterInfo { name, cluster, server_roots, wan_addresses }
}

/// Returns the primary's next update of a table. It is empty if the secondary is up to date.
pub(crate) fn replication_update(primary: &State, secondary: &State, table: Table) -> ReplicationUpdate {
    let from = secondary.federation().replication_progress(table).cursor;
    let empty = TableUpdate { change: Change::Nothing, to: from, is_all: true };
    let TableUpdate { change, to, is_all } = next_update(primary, table, &from).unwrap_or(empty);

    let change = in_form_of(secondary, change);
    ReplicationUpdate { primary: primary.cluster().identity().unwrap().id, table, from, to, change, is_all }
}

/// Returns a change as a primary at the level of `secondary` has sent it. Only the revoked issuers differ.
pub(crate) fn in_form_of(secondary: &State, change: Change) -> Change {
    match change {
        Change::Withdrawals(withdrawals) if !secondary.cluster().supports(FeatureLevel(4)) => {
            Change::RevokedIssuers(withdrawals.issuers)
        }
        change => change,
    }
}

pub(crate) fn is_accepted(outcome: &Outcome) -> bool {
    !matches!(outcome, Outcome::Rejected(_))
}

pub(crate) fn outcome_code(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Done => "done",
        Outcome::Recorded { .. } => "recorded",
        Outcome::Admitted { .. } => "admitted",
        Outcome::InstancesUpdated(_) => "instances_updated",
        Outcome::Rejected(rejection) => rejection.code(),
    }
}
