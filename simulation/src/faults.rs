//! The fault plan: the faults to inject, their start times and their durations. The whole plan is generated from the
//! seed before the run, so any subset of it can be replayed. A fault's target server is chosen when the fault starts.

mod agents;
mod clocks;
mod copies;
mod draw;
mod halts;
mod inject;
mod links;
mod partial;
mod rotations;
mod year;

use std::time::Duration;

use carrack_authority::Command;
use serde::{Deserialize, Serialize};

pub use self::{
    agents::AgentFault,
    draw::{plan, plan_for_script},
    inject::FaultInjector,
    year::plan as plan_of_year,
};

/// A fault with its number, start time, duration and datacenter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedFault {
    /// Its number in the plan of its seed.
    pub number: usize,
    /// When it begins, after the datacenter has formed.
    pub at: Duration,
    /// How long it lasts.
    pub lasts: Duration,
    /// The number of the datacenter that it happens in; one that befalls all of them has the first's.
    #[serde(default)]
    pub datacenter: usize,
    /// What it is.
    pub fault: Fault,
}

/// A selector for the server that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultTarget {
    /// The server that leads; of two, the one of the older term.
    Leader,
    /// A server that follows, counted among those.
    Follower(usize),
    /// A server, counted among those that belong to the datacenter.
    Any(usize),
}

/// The direction in which a datacenter's WAN traffic is blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockedDirection {
    /// To the datacenter.
    In,
    /// From the datacenter.
    Out,
    /// Both ways.
    Both,
}

/// A fault that the simulator can inject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// A group of servers and the others do not reach each other.
    Partition(Vec<FaultTarget>),
    /// A server and the others reach each other for a moment and do not for the next, so many times.
    Flap(FaultTarget, u32),
    /// Nothing that one server sends reaches another.
    OneWay(FaultTarget, FaultTarget),
    /// Nothing that the first of a pair sends reaches the second.
    Links(Vec<(FaultTarget, FaultTarget)>),
    /// The leader reaches one follower alone.
    LeaderInMinority(FaultTarget),
    /// Each server reaches its two neighbours alone.
    Ring,
    /// A datacenter and the others do not reach each other, this way.
    Wan(BlockedDirection),
    /// Every message may be lost, this many in ten thousand.
    Loss(u32),
    /// Messages take up to this many times as long.
    Delay(u32),
    /// Everything that a server sends and is sent is held back, and delivered at the end: a machine that stalls.
    Stall(FaultTarget),
    /// A server's process is killed, and started again at the end.
    Kill(FaultTarget),
    /// A server's process is killed as soon as it is up, until the end.
    CrashLoop(FaultTarget),
    /// The leader's process is killed as soon as it has applied an entry of this kind.
    Trap(LeaderStep),
    /// The process of every server of the datacenter is killed.
    KillAll,
    /// A server is stopped cleanly, and started again at the end.
    Stop(FaultTarget),
    /// Every server everywhere is stopped for so long that this much time passes.
    Sleep(Duration),
    /// A write of a server's disk fails.
    DiskError(FaultTarget, DiskErrorKind),
    /// A server's process is killed, and this is what it finds of its disk.
    DiskDamage(FaultTarget, DiskDamageKind),
    /// A server is started again; at the end its disk is put back as it was before.
    OldCopy(FaultTarget),
    /// Syncs of a server take many times as long.
    SlowDisk(FaultTarget),
    /// A server's clock is moved by so many milliseconds, and back at the end.
    ClockStep(FaultTarget, i64),
    /// A server starts with a clock that is wrong by so many milliseconds; it is right at the end.
    WrongStart(FaultTarget, i64),
    /// Every server of the datacenter does so. Once the clocks are right, the operator does what `status` says of the
    /// log's time.
    AllStartWrong(i64),
    /// A server's clock runs too fast by so many parts in a million.
    ClockDrift(FaultTarget, i64),
    /// The keys of a server sign nothing.
    SignerFails(FaultTarget),
    /// The operator does something.
    Operator(OperatorAction),
    /// Something befalls the agent with this number.
    Agent(usize, AgentFault),
}

/// A committed step of one of the leader's multi-step operations. A fault can kill the leader right after such a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LeaderStep {
    /// A server was admitted.
    Admitted,
    /// A server asked for an issuer.
    IssuerRequested,
    /// An issuer was recorded.
    IssuerRecorded,
    /// A sealed key got other slots.
    Resealed,
    /// A server asked for a server certificate.
    CertificateRequested,
    /// A server certificate was recorded.
    CertificateRecorded,
    /// A removal was asked for.
    RemovalRequested,
    /// A server was removed.
    Removed,
    /// A leaf was recorded.
    LeafRecorded,
    /// The primary has recorded an issuer of another datacenter.
    RemoteIssuerRecorded,
    /// A secondary has taken over something of the primary.
    Followed,
    /// A rotation has begun.
    RotationBegun,
    /// Its root is in the bundle.
    RootPublished,
    /// Its root has a bridge.
    RootBridged,
    /// Its root is active.
    RootActivated,
    /// A secondary has followed that.
    ActivationFollowed,
    /// It is over.
    RotationFinished,
    /// It is taken back.
    RolledBack,
    /// A retired root has left the bundle.
    RootPruned,
}

impl LeaderStep {
    /// Every step.
    pub const ALL: &'static [Self] = &[
        Self::Admitted,
        Self::IssuerRequested,
        Self::IssuerRecorded,
        Self::Resealed,
        Self::CertificateRequested,
        Self::CertificateRecorded,
        Self::RemovalRequested,
        Self::Removed,
        Self::LeafRecorded,
        Self::RemoteIssuerRecorded,
        Self::Followed,
    ];

    /// Those of a rotation.
    pub const OF_ROTATIONS: [Self; 8] = [
        Self::RotationBegun,
        Self::RootPublished,
        Self::RootBridged,
        Self::RootActivated,
        Self::ActivationFollowed,
        Self::RotationFinished,
        Self::RolledBack,
        Self::RootPruned,
    ];

    /// The step that a command is, if it is one.
    pub const fn from_command(command: &Command) -> Option<Self> {
        match command {
            Command::AdmitServer(_) => Some(Self::Admitted),
            Command::RequestIssuer(_) => Some(Self::IssuerRequested),
            Command::RecordIssuer(_) => Some(Self::IssuerRecorded),
            Command::ResealRoot { .. } => Some(Self::Resealed),
            Command::RequestServerCertificate { .. } => Some(Self::CertificateRequested),
            Command::RecordServerCertificate { .. } => Some(Self::CertificateRecorded),
            Command::RequestRemoval { .. } => Some(Self::RemovalRequested),
            Command::RemoveServer { .. } => Some(Self::Removed),
            Command::RecordIssuance(_) | Command::RecordNamedIssuance { .. } => Some(Self::LeafRecorded),
            Command::RecordRemoteIssuer(_) => Some(Self::RemoteIssuerRecorded),
            Command::ReplicateFromPrimary(_) => Some(Self::Followed),
            Command::StartRotation(_) => Some(Self::RotationBegun),
            Command::PublishRotationRoot { .. } => Some(Self::RootPublished),
            Command::CrossSignRoot { .. } => Some(Self::RootBridged),
            Command::ActivateRoot { .. } => Some(Self::RootActivated),
            Command::FollowActivation { .. } => Some(Self::ActivationFollowed),
            Command::FinishRotation { .. } => Some(Self::RotationFinished),
            Command::RollBack { .. } => Some(Self::RolledBack),
            Command::PruneRoot { .. } => Some(Self::RootPruned),
            _ => None,
        }
    }
}

/// A kind of I/O error that is injected while a server is using its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskErrorKind {
    /// A sync.
    Sync,
    /// A write.
    Write,
    /// There is no room.
    Full,
    /// A file beside the log.
    File,
    /// A read.
    Read,
}

/// A kind of data corruption or data loss on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskDamageKind {
    /// A bit of an entry.
    FlippedBit,
    /// An entry that lies at another's place.
    MisdirectedWrite,
    /// An entry that was never written.
    LostWrite,
    /// The last entries.
    CutTail(u64),
    /// The high-water file.
    HighWater,
    /// A bit of the high-water file.
    HighWaterBit,
    /// A bit of the newest snapshot.
    SnapshotBit,
    /// The newest snapshot: an older one is in its place.
    OldSnapshot,
    /// Everything.
    All,
}

/// An action that the simulated operator performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorAction {
    /// Adds a server.
    AddServer,
    /// Removes a server.
    RemoveServer(FaultTarget),
    /// Hands leadership over.
    Transfer(usize),
    /// Makes every server take a snapshot.
    Snapshot,
    /// Halts issuing until the end of the fault.
    Halt,
    /// Sets the rate of CSRs until the end of the fault.
    LimitRate(u32),
    /// Sets the longest life of leaves, in hours, until the end of the fault.
    LeafHours(u32),
    /// So many requests for leaves at once.
    Herd(u32),
    /// Rotates the root to another one with a key of this kind.
    Rotate(RotationKeyType),
    /// The same, to one that the former root signs no bridge to.
    RotateWithoutBridge(RotationKeyType),
    /// The same, to one of the other CA provider.
    RotateToOtherProvider(RotationKeyType),
    /// Takes the rotation under way back, or the last one.
    RollBack,
    /// Forces the rotation in progress, unless that would cut off a verifier.
    ForceRotation,
    /// Sets the log's time back to the servers' clocks where it is ahead of them.
    SetTimeBack,
    /// Replaces the root of the server CA.
    RotateServerCa,
    /// Revokes a server that was removed from the primary.
    RevokeServer,
    /// Follows the manual's procedure for a compromise.
    RespondTo(Compromised),
}

/// The subject of a compromise procedure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compromised {
    /// A retired root that another retired root has cross-signed.
    Root,
    /// A root that the active root has cross-signed, after a rollback.
    RolledBackRoot,
    /// An issuer under a cross-signed root.
    Issuer,
    /// A server of a secondary.
    SecondaryServer,
}

/// The key type of the new root in a rotation. RSA is excluded because the RSA key pool has at most two keys of each
/// size, and roots must not share a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationKeyType {
    /// `ec-p256`
    P256,
    /// `ec-p384`
    P384,
    /// `ed25519`
    Ed25519,
    /// `ml-dsa-65`
    MlDsa65,
}

impl RotationKeyType {
    /// Every type, with the fast ones twice.
    pub const WEIGHTED: [Self; 6] = [Self::P256, Self::P256, Self::P384, Self::MlDsa65, Self::Ed25519, Self::Ed25519];

    /// As clients write it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::P256 => "ec-p256",
            Self::P384 => "ec-p384",
            Self::Ed25519 => "ed25519",
            Self::MlDsa65 => "ml-dsa-65",
        }
    }

    /// As `PrivateKeyType` and `PrivateKeyBits`.
    pub const fn in_consuls_words(self) -> (&'static str, u32) {
        match self {
            Self::P256 => ("ec", 256),
            Self::P384 => ("ec", 384),
            Self::Ed25519 => ("ed25519", 256),
            Self::MlDsa65 => ("ml-dsa", 65),
        }
    }
}

impl Fault {
    /// The class that a report counts it in.
    pub fn class(&self) -> &'static str {
        match self {
            Self::Partition(_) => "partition",
            Self::Flap(..) => "flapping link",
            Self::OneWay(..) => "one-way partition",
            Self::Links(_) => "partial partition",
            Self::LeaderInMinority(_) => "leader in a minority",
            Self::Ring => "ring",
            Self::Wan(_) => "WAN cut",
            Self::Loss(_) => "loss",
            Self::Delay(_) => "delay",
            Self::Stall(_) => "stall",
            Self::Kill(_) => "kill",
            Self::CrashLoop(_) => "crash loop",
            Self::Trap(_) => "kill after a step",
            Self::KillAll => "kill all",
            Self::Stop(_) => "stop",
            Self::Sleep(_) => "sleep",
            Self::DiskError(..) => "disk error",
            Self::DiskDamage(..) => "disk damage",
            Self::OldCopy(_) => "old copy",
            Self::SlowDisk(_) => "slow disk",
            Self::ClockStep(..) => "clock step",
            Self::WrongStart(..) => "wrong clock at a start",
            Self::AllStartWrong(_) => "every clock wrong at a start",
            Self::ClockDrift(..) => "clock drift",
            Self::SignerFails(_) => "signer fails",
            Self::Operator(OperatorAction::AddServer | OperatorAction::RemoveServer(_)) => "membership",
            Self::Operator(OperatorAction::Transfer(_)) => "leadership transfer",
            Self::Operator(OperatorAction::Snapshot) => "snapshot",
            Self::Operator(OperatorAction::Halt) => "halt",
            Self::Operator(OperatorAction::LimitRate(_)) => "rate limit",
            Self::Operator(OperatorAction::LeafHours(_)) => "shorter leaves",
            Self::Operator(OperatorAction::Herd(_)) => "herd",
            Self::Operator(OperatorAction::Rotate(_)) => "rotation",
            Self::Operator(OperatorAction::RotateWithoutBridge(_)) => "rotation without a bridge",
            Self::Operator(OperatorAction::RotateToOtherProvider(_)) => "change of the provider",
            Self::Operator(OperatorAction::RollBack) => "roll back",
            Self::Operator(OperatorAction::ForceRotation) => "forced rotation",
            Self::Operator(OperatorAction::SetTimeBack) => "time set back",
            Self::Operator(OperatorAction::RotateServerCa) => "rotation of the server CA",
            Self::Operator(OperatorAction::RevokeServer) => "revocation of a server",
            Self::Operator(OperatorAction::RespondTo(_)) => "compromise procedure",
            Self::Agent(_, fault) => fault.class(),
        }
    }
}
