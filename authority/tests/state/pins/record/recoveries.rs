//! Scripts the rollbacks and the changes of the primary, whose steps span datacenters. The generator is too unlikely to
//! produce them in order.

use carrack_authority::{
    Command, State,
    federation::{AdmitDatacenter, FederationToken, Table, next_update},
    id::{FeatureLevel, Revision},
    levels::readers::Reader,
    recovery::{
        command::RecoveryCommand,
        promotion::{PromotionCertificate, PromotionLimit},
        switchover::{SwitchoverCommand, SwitchoverId},
        takeover::RootKeyLocation,
    },
};

use super::{PinnedStep, Recorder};
use crate::{
    federation::federation_token,
    rollbacks::{delete_token, put_policy, put_token},
    scenario::{Operation, Step, datacenter_info, replication_update, setup_steps},
    world::*,
};

const DC1: usize = 0;
const DC2: usize = 1;
const DC3: usize = 2;

/// Returns a declared rollback of the primary and of a secondary, an undeclared one, and a recovery from a backup.
pub(in crate::pins) fn rollback_steps(level: u32) -> Vec<PinnedStep> {
    let mut recorder = Recorder::synchronized(level);

    // Only dc2 has the writes that the primary loses.
    let forbid = Command::LimitPromotion(PromotionLimit::Forbid(name("dc3")));
    for command in [delete_token(1), put_token(2), put_policy(2), forbid] {
        recorder.accept(DC1, command);
    }
    recorder.catch_up(DC1, DC2);
    recorder.keep(Step { site: DC2, operation: Operation::Backup });

    recorder.roll_back(DC1);
    recorder.accept(DC1, put_policy(3));
    recorder.hand_back(DC2, DC1);
    recorder.hand_back(DC3, DC1);

    let count = recorder.state(DC2).recovery().lost_change_count();
    recorder.advance(DC2, RecoveryCommand::DismissLostChanges { count });

    // The secondary returns to the lost writes, and must list them again.
    recorder.roll_back(DC2);
    recorder.catch_up(DC1, DC2);

    recorder.keep(Step { site: DC1, operation: Operation::Backup });
    recorder.accept(DC1, put_policy(4));
    recorder.catch_up(DC1, DC2);
    recorder.catch_up(DC1, DC3);

    recorder.keep(Step { site: DC1, operation: Operation::Revert });
    recorder.catch_up(DC1, DC3);

    let recovery = recorder.scenario.sites[DC1].recovery(FeatureLevel(level));
    recorder.keep(Step { site: DC1, operation: recovery });
    recorder.hand_back(DC2, DC1);

    recorder.expire_everything();
    recorder.steps
}

/// Returns each way in which the primary role moves, or returns to a single datacenter.
pub(in crate::pins) fn succession_steps(level: u32) -> Vec<PinnedStep> {
    let mut recorder = Recorder::synchronized(level);

    let declined = recorder.fence_for_dc2();
    recorder.advance(DC2, RecoveryCommand::DeclineSwitchover(declined.clone()));
    recorder.accept(DC1, RecoveryCommand::CancelSwitchover(declined));

    recorder.switch_over_to_dc2();
    recorder.accept(DC2, put_policy(2));
    recorder.catch_up(DC2, DC1);

    // dc2 forgets its promotion, so dc1 and dc2 are each other's secondary.
    recorder.keep(Step { site: DC2, operation: Operation::Revert });
    let history = recorder.state(DC1).recovery().history().clone();
    recorder.advance(DC2, RecoveryCommand::PromoteMutual { root_key: None, history, pauses_before_activation: true });
    recorder.hand_back(DC1, DC2);
    recorder.hand_back(DC3, DC2);

    // dc1 forgets the switchover, and accepts a write as a second primary.
    recorder.roll_back(DC1);
    recorder.accept(DC1, put_policy(3));
    recorder.reattach_with_token(DC1, DC2);

    // dc2 is lost.
    recorder.accept(DC3, Command::Promote { root_key: None });
    recorder.certify_promotion(DC3);
    recorder.follow_successor(DC1, DC2, DC3);

    recorder.expire_everything();
    recorder.steps
}

impl Recorder {
    /// Creates a federation whose datacenters have replicated everything, and have a current backup.
    fn synchronized(level: u32) -> Self {
        let mut recorder = Self::default();
        for step in setup_steps(FeatureLevel(level)) {
            recorder.keep(step);
        }

        let succession_key = new_root("succession", START, Some(sealed(&[])));
        for command in [Command::SetSuccessionKey(Some(Box::new(succession_key))), put_token(1), put_policy(1)] {
            recorder.accept(DC1, command);
        }
        recorder.catch_up(DC1, DC2);
        recorder.catch_up(DC1, DC3);

        for site in [DC1, DC2, DC3] {
            recorder.keep(Step { site, operation: Operation::Backup });
        }
        recorder
    }

    fn state(&self, site: usize) -> &State {
        &self.scenario.sites[site].state
    }

    /// Replicates until the secondary has every change of the primary.
    fn catch_up(&mut self, primary: usize, secondary: usize) {
        for table in Table::ALL {
            loop {
                let cursor = self.state(secondary).federation().replication_progress(table).cursor;
                if next_update(self.state(primary), table, &cursor).is_none() {
                    break;
                }

                let update = replication_update(self.state(primary), self.state(secondary), table);
                self.accept(secondary, Command::ReplicateFromPrimary(Box::new(update)));
            }
        }
    }

    /// Returns a datacenter to its backup, and declares that.
    fn roll_back(&mut self, site: usize) {
        self.keep(Step { site, operation: Operation::Revert });

        let last_index = Revision(self.state(site).index());
        self.advance(site, RecoveryCommand::RecordRollback { last_index });
    }

    /// Performs the handback of a secondary, and the resynchronization that follows it.
    fn hand_back(&mut self, secondary: usize, primary: usize) {
        let cluster = datacenter_info(self.state(primary)).cluster;
        let inheritance = self.state(primary).inheritance();
        self.accept(secondary, RecoveryCommand::PrepareResync { primary: cluster, inheritance });

        let sender = datacenter_info(self.state(secondary));
        for part in self.state(secondary).handback() {
            self.accept(
                primary,
                Command::MergeHandback { datacenter: sender.name.clone(), cluster: sender.cluster, part },
            );
        }

        let reads = self.state(secondary).cluster().feature_level();
        self.accept(
            primary,
            Command::AnnounceReader { reader: Reader::Datacenter(sender.name, sender.cluster), reads },
        );
        self.catch_up(primary, secondary);
    }

    /// Performs the steps of a switchover that precede the promotion of the target.
    fn fence_for_dc2(&mut self) -> SwitchoverId {
        self.accept(DC1, SwitchoverCommand::Freeze { to: name("dc2") });
        let id = self.state(DC1).recovery().frozen_by().unwrap().clone();

        self.catch_up(DC1, DC2);
        self.accept(DC2, SwitchoverCommand::Verify(id.clone()));

        let cursors = self.state(DC2).switchover_report().cursors;
        self.accept(DC1, SwitchoverCommand::Fence { id: id.clone(), cursors });
        id
    }

    fn switch_over_to_dc2(&mut self) {
        let id = self.fence_for_dc2();

        let root = self.state(DC2).roots().mesh().active().unwrap().material.id;
        let keys = vec![(root, RootKeyLocation::Sealed(sealed(&[(1, "a")])))];
        self.advance(DC2, RecoveryCommand::PromoteTarget { id: id.clone(), providers: Vec::new(), keys });
        self.accept(DC2, SwitchoverCommand::Confirm(id.clone()));

        for site in [DC1, DC3] {
            let primary = self.state(DC2).own_datacenter().unwrap();
            self.accept(site, SwitchoverCommand::Reattach { id: id.clone(), primary });
            self.hand_back(site, DC2);
        }
    }

    fn reattach_with_token(&mut self, joiner: usize, primary: usize) {
        let facts = datacenter_info(self.state(joiner));
        let secret = digest("reattachment");
        let token = FederationToken { secret, ..federation_token(facts.name.as_str()) };
        self.accept(primary, Command::CreateFederationToken(token));

        let datacenter = self.state(primary).own_datacenter().unwrap();
        self.advance(joiner, RecoveryCommand::StepDown { primary: datacenter });
        self.accept(joiner, RecoveryCommand::SpendToken(secret));

        let operation = Operation::from_commands(START, [RecoveryCommand::EndReplicationHold.into()]);
        self.steps.push(PinnedStep { step: Step { site: joiner, operation }, is_trial: true });

        self.accept(primary, Command::ReattachDatacenter(Box::new(AdmitDatacenter { secret, facts })));
        self.hand_back(joiner, primary);
    }

    fn certify_promotion(&mut self, site: usize) {
        let (previous, epoch) = self.state(site).recovery().history().last_handover().unwrap();
        let certificate = PromotionCertificate {
            cluster: epoch.cluster,
            epoch: epoch.id,
            previous: previous.id,
            expires_at: START.plus(DAY),
            signature: vec![1],
        };

        self.accept(site, RecoveryCommand::Certify(certificate));
    }

    /// Switches a secondary from its lost primary to the successor, without a token.
    fn follow_successor(&mut self, secondary: usize, former: usize, successor: usize) {
        let command = RecoveryCommand::Follow {
            former: datacenter_info(self.state(former)).cluster,
            primary: self.state(successor).own_datacenter().unwrap(),
            history: self.state(successor).recovery().history().clone(),
            is_former_member: false,
        };

        self.advance(secondary, command);
        self.hand_back(secondary, successor);
    }
}
