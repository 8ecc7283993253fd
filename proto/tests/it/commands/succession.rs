//! The commands and records that order the primaries, and that list lost changes.

use std::sync::Arc;

use carrack_authority::{
    Command,
    federation::{Change, Cursor, ReplicationUpdate, Table},
    id::{Digest, KeyId, Revision},
    key::Der,
    recovery::{
        command::{RecoveryCommand, RecoveryRecord},
        history::{Epoch, EpochCause, LogBranch, LogPosition, PrimaryHistory, Succession},
        lost_changes::{Inheritance, LossyResync, LostChange, LostEffect, LostKind, UnverifiedCopy},
        promotion::PromotionCertificate,
        switchover::SwitchoverId,
        takeover::{HandbackPart, Rollback, RootKeyLocation},
    },
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::{datacenter, name, sealed};

fn position() -> LogPosition {
    let branch = LogBranch { epoch: Some(Uuid::from_u128(25)), rolled_back_at: Some(Timestamp(26)) };
    LogPosition { branch, ..LogPosition::new(Uuid::from_u128(1), |table| Revision(table as u64)) }
}

pub(crate) fn succession() -> Succession {
    let causes = [
        EpochCause::Start,
        EpochCause::Switchover,
        EpochCause::Promotion,
        EpochCause::MutualPromotion,
        EpochCause::Reattachment(Uuid::from_u128(2)),
    ];
    let epochs = causes.map(|cause| Epoch {
        id: Uuid::from_u128(3),
        primary: name("dc1"),
        cluster: Uuid::from_u128(4),
        cause,
        revision: Revision(5),
        inherited: (cause == EpochCause::Promotion).then(position),
    });

    let history = PrimaryHistory { epochs: epochs.into() };
    Succession {
        history,
        key: Some(Der::from(&[6][..])),
        rolled_back_at: Some(Timestamp(27)),
        restored: Some(position()),
    }
}

fn certificate() -> PromotionCertificate {
    let [cluster, epoch, previous] = [7, 8, 9].map(Uuid::from_u128);
    PromotionCertificate { cluster, epoch, previous, expires_at: Timestamp(10), signature: vec![11] }
}

fn switchover_id() -> SwitchoverId {
    SwitchoverId { from: name("dc1"), to: name("dc2"), revision: Revision(12) }
}

pub(crate) fn commands() -> Vec<Command> {
    let history = succession().history;
    let cluster = Uuid::from_u128(13);
    let inheritance = Inheritance {
        positions: vec![position()],
        rewritten: [Uuid::from_u128(14)].into(),
        takeover_log: Some(Uuid::from_u128(28)),
        branch: position().branch,
    };
    let keys = vec![(KeyId([15; 20]), RootKeyLocation::Provider("vault-1".into()))];

    let recovery = [
        RecoveryCommand::RecordRollback { last_index: Revision(16) },
        RecoveryCommand::Follow {
            former: cluster,
            primary: datacenter(),
            history: history.clone(),
            is_former_member: true,
        },
        RecoveryCommand::StepDown { primary: datacenter() },
        RecoveryCommand::PromoteMutual {
            root_key: Some((KeyId([17; 20]), sealed())),
            history: history.clone(),
            pauses_before_activation: true,
        },
        RecoveryCommand::Certify(certificate()),
        RecoveryCommand::PrepareResync { primary: cluster, inheritance },
        RecoveryCommand::DismissLostChanges { count: 3 },
        RecoveryCommand::SpendToken(Digest([18; 32])),
        RecoveryCommand::PromoteTarget { id: switchover_id(), providers: Vec::new(), keys },
        RecoveryCommand::DeclineSwitchover(switchover_id()),
        RecoveryCommand::CancelSwitchover(switchover_id()),
        RecoveryCommand::EndReplicationHold,
    ];

    let parts = [HandbackPart::History(history), HandbackPart::ForbiddenPromotions([name("dc3")].into())];
    let parts = parts.map(|part| Command::MergeHandback { datacenter: name("dc2"), cluster, part });

    let replication = Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
        primary: cluster,
        table: Table::Datacenters,
        from: Cursor::default(),
        to: Cursor::default(),
        change: Change::DatacentersAndSuccession(Vec::new(), [name("dc2")].into(), Box::new(succession())),
        is_all: true,
    }));
    recovery.into_iter().map(Command::from).chain(parts).chain([replication]).collect()
}

pub(crate) fn records() -> Vec<StateRecord> {
    let secondaries = [name("dc2")].into();
    let rollback = Rollback { at: Timestamp(19), revision: Revision(20), position: Some(position()), secondaries };
    let resync = LossyResync { tables: [Table::Tokens].into(), rewritten: [Uuid::from_u128(21)].into() };

    let possible_loss = LostChange { kind: LostKind::Role, name: "web".into(), effect: LostEffect::Deleted };
    let unverified = UnverifiedCopy {
        position: position(),
        tables: [Table::Policies].into(),
        possible_losses: [(possible_loss, Table::Policies)].into(),
        unlisted_losses: [(Table::Tokens, 30)].into(),
    };

    let mut records = vec![
        RecoveryRecord::History(Arc::new(succession().history)),
        RecoveryRecord::PrimarySuccessionKey(Der::from(&[22][..])),
        RecoveryRecord::PromotionCertificate(Arc::new(certificate())),
        RecoveryRecord::Rollback(Arc::new(rollback)),
        RecoveryRecord::FormerCopy(Arc::new(position())),
        RecoveryRecord::LossyResync(Arc::new(resync)),
        RecoveryRecord::UnlistedLostChanges(23),
        RecoveryRecord::DeclinedSwitchover(switchover_id()),
        RecoveryRecord::SpentToken(Digest([24; 32])),
        RecoveryRecord::ReplicationHold,
        RecoveryRecord::PrimaryRollback(Timestamp(29)),
        RecoveryRecord::UnverifiedCopy(Arc::new(unverified)),
    ];

    let kinds = [
        LostKind::Halt,
        LostKind::ForbiddenPromotion,
        LostKind::Datacenter,
        LostKind::CaConfig,
        LostKind::Intention,
        LostKind::Policy,
        LostKind::Role,
        LostKind::Token,
        LostKind::ServiceNames,
        LostKind::FederatedBundle,
        LostKind::Root,
    ];
    let effects = [LostEffect::Recreated, LostEffect::Overwritten, LostEffect::Deleted].into_iter().cycle();
    for (kind, effect) in kinds.into_iter().zip(effects) {
        records.push(RecoveryRecord::LostChange(LostChange { kind, name: "lost".into(), effect }));
    }

    records.into_iter().map(StateRecord::Recovery).collect()
}
