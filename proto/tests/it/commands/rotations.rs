//! The commands and records of rotations.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, WatchKey,
    federation::{CaTable, Change, Cursor, EmergencyControls, ReplicationUpdate, Table},
    id::{KeyId, Revision},
    key::KeyKind,
    roots::{
        root::CrossCert,
        rotation::{
            Fence, LastRotation, PendingActivation, ReportedProgress, RootProgress, RootSource, Rotation,
            RotationCause, RotationControl, RotationEnd, RotationProgress, RotationRequest, TaintedRoot,
        },
    },
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::{config, der, name, new_root};

const CAUSES: [RotationCause; 8] = [
    RotationCause::Operator,
    RotationCause::Configuration,
    RotationCause::Schedule,
    RotationCause::Expiry,
    RotationCause::RollBack,
    RotationCause::Compromise,
    RotationCause::NotYetValid,
    RotationCause::FollowsProvider,
];

pub(crate) fn request(cause: RotationCause, source: RootSource) -> RotationRequest {
    RotationRequest {
        cause,
        expected_active: KeyId([206; 20]),
        source,
        is_cross_signed: true,
        pauses_before_activation: false,
        ack_timeout: Duration::from_secs(207),
    }
}

fn start(cause: RotationCause, source: RootSource) -> Command {
    Command::StartRotation(Box::new(request(cause, source)))
}

pub(crate) fn generated_root() -> RootSource {
    RootSource::Generated { provider: "builtin".into(), key_kind: KeyKind::Ed25519 }
}

fn progress() -> RotationProgress {
    let root = RootProgress {
        root: KeyId([208; 20]),
        is_acknowledged: true,
        has_issuers: false,
        current: 209,
        unexpired: 210,
        last_not_after: Timestamp(211),
    };
    RotationProgress { activation: 212, is_halted: true, roots: vec![root], absent: 213, lagging: 214 }
}

fn tainted() -> TaintedRoot {
    TaintedRoot { root: KeyId([215; 20]), reason: "stolen".into(), tainted_at: Timestamp(216), is_compromised: true }
}

pub(crate) fn commands() -> Vec<Command> {
    let rotation = Revision(217);
    let expected = Revision(218);
    let root = KeyId([219; 20]);
    let not_before = Timestamp(220);
    let not_after = Timestamp(221);
    let cross_cert = CrossCert { certificate: der("bridge"), signed_by: KeyId([222; 20]), not_before, not_after };
    let reason = || "stolen".to_owned();

    let mut commands: Vec<Command> = CAUSES.map(|cause| start(cause, generated_root())).into();
    commands.push(start(RotationCause::Operator, RootSource::Supplied(Box::new(new_root()))));
    commands.extend([
        Command::PublishRotationRoot { rotation, expected, root: Box::new(new_root()) },
        Command::CrossSignRoot { root, expected, cross_cert: Box::new(cross_cert) },
        Command::RollBack { rotation },
        Command::FinishRotation { rotation, expected },
        Command::PruneRoot { root, expected },
        Command::TaintRoot { root, reason: reason() },
        Command::RevokeRoot { root, reason: reason(), is_forced: true },
        Command::FollowActivation { activation: 223 },
        Command::SetRotationPeriod { period: Some(Duration::from_secs(224)) },
        Command::AnnounceProgress {
            datacenter: name("dc2"),
            cluster: Uuid::from_u128(225),
            progress: Box::new(progress()),
        },
    ]);

    let controls = [RotationControl::Pause, RotationControl::Resume, RotationControl::Force];
    commands.extend(controls.map(|control| Command::ControlRotation { rotation, control }));

    let trust_domain = "example.org".parse().unwrap();
    let ca = CaTable { trust_domain, config: config(), roots: vec![super::root()], activation: 226 };
    let change = Change::CaAndSwitches(Box::new(ca), EmergencyControls { is_halted: true, tainted: vec![tainted()] });
    let primary = Uuid::from_u128(227);
    let table = Table::Ca;
    let cursor = Cursor::default();
    let update = ReplicationUpdate { primary, table, from: cursor, to: cursor, change, is_all: true };
    commands.push(Command::ReplicateFromPrimary(Box::new(update)));

    commands
}

fn rotation() -> Rotation {
    Rotation {
        id: Revision(228),
        cause: RotationCause::Operator,
        former: KeyId([229; 20]),
        root_to_generate: Some(("builtin".into(), KeyKind::EcP384)),
        root: Some(KeyId([230; 20])),
        is_cross_signed: true,
        is_paused: false,
        is_forced: true,
        ack_timeout: Duration::from_secs(231),
        started_at: Timestamp(232),
        activated_at: Some(Timestamp(233)),
        modified: Revision(234),
    }
}

pub(crate) fn records() -> Vec<StateRecord> {
    let outcomes = [RotationEnd::Finished, RotationEnd::Abandoned, RotationEnd::RolledBack];
    let last = outcomes.map(|end| LastRotation { rotation: rotation(), end, ended_at: Timestamp(235) });
    let reported = ReportedProgress { progress: progress(), received_at: Timestamp(236) };

    let mut records = vec![StateRecord::Rotation(Arc::new(rotation()))];
    records.extend(last.map(|last| StateRecord::LastRotation(Arc::new(last))));
    records.extend([
        StateRecord::Fence(Fence { root: KeyId([237; 20]), activation: 238, last_not_after: Timestamp(239) }),
        StateRecord::TaintedRoot(tainted()),
        StateRecord::RotationProgress(name("dc2"), Arc::new(reported)),
        StateRecord::PendingActivation(PendingActivation { activation: 240, root: KeyId([241; 20]) }),
        StateRecord::PrimaryHalted(true),
        StateRecord::RotationPeriod(Duration::from_secs(242)),
        StateRecord::Modified(WatchKey::Rotation, Revision(243)),
    ]);
    records
}
