//! The fault plan: the faults to inject, their start times and their durations. The whole plan is generated from the
//! seed before the run, so any subset of it can be replayed. A fault's target server is chosen when the fault starts.

mod agents;
mod clocks;
mod copies;
mod discovery;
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
    discovery::{end_of, plan as plan_for_discovery},
    draw::{plan, plan_for_script},
    inject::FaultInjector,
    year::plan as plan_of_year,
};

/// A fault with its number, start time, duration and datacenter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedFault {
    /// The fault's index in the plan.
    pub number: usize,
    /// The start time, relative to the end of cluster formation.
    pub at: Duration,
    /// The fault's duration.
    pub lasts: Duration,
    /// The index of the datacenter that the fault affects. It is ignored for a fault that affects all datacenters.
    #[serde(default)]
    pub datacenter: usize,
    /// The fault to inject.
    pub fault: Fault,
}

/// A selector for the server that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultTarget {
    /// The leader. If two servers claim leadership, the one with the older term.
    Leader,
    /// The follower with this index, modulo the number of followers.
    Follower(usize),
    /// The datacenter member with this index, modulo the number of members.
    Any(usize),
}

/// The direction in which a datacenter's WAN traffic is blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockedDirection {
    /// Inbound traffic is blocked.
    In,
    /// Outbound traffic is blocked.
    Out,
    /// Traffic is blocked in both directions.
    Both,
}

/// A fault that the simulator can inject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// Partitions a group of servers from the rest of their datacenter.
    Partition(Vec<FaultTarget>),
    /// Disconnects and reconnects a server this many times.
    Flap(FaultTarget, u32),
    /// Drops all traffic from the first server to the second.
    OneWay(FaultTarget, FaultTarget),
    /// Drops all traffic from the first server of each pair to the second.
    Links(Vec<(FaultTarget, FaultTarget)>),
    /// Partitions the leader and one follower from the other servers.
    LeaderInMinority(FaultTarget),
    /// Arranges the servers in a ring, in which each can reach only its two neighbors.
    Ring,
    /// Blocks traffic between one datacenter and the others in the given direction.
    Wan(BlockedDirection),
    /// Drops messages at this rate per 10,000.
    Loss(u32),
    /// Multiplies the maximum message latency by this factor.
    Delay(u32),
    /// Holds all traffic to and from a server until the fault ends, as if the machine had frozen.
    Stall(FaultTarget),
    /// Kills a server, and restarts it when the fault ends.
    Kill(FaultTarget),
    /// Kills a server every time it comes up, until the fault ends.
    CrashLoop(FaultTarget),
    /// Kills the leader as soon as it has applied the log entry for this `LeaderStep`.
    Trap(LeaderStep),
    /// Kills every server of the datacenter.
    KillAll,
    /// Stops a server gracefully, and restarts it when the fault ends.
    Stop(FaultTarget),
    /// Kills the servers of all datacenters and advances every clock by this duration, to simulate a long outage.
    Sleep(Duration),
    /// Makes an I/O operation on a server's disk fail.
    DiskError(FaultTarget, DiskErrorKind),
    /// Kills a server and damages its disk.
    DiskDamage(FaultTarget, DiskDamageKind),
    /// Copies a server's disk and restarts the server. Restores the stale copy when the fault ends.
    OldCopy(FaultTarget),
    /// Makes a server's disk syncs much slower.
    SlowDisk(FaultTarget),
    /// Steps a server's clock by this many milliseconds, and steps it back when the fault ends.
    ClockStep(FaultTarget, i64),
    /// Restarts a server with its clock off by this many milliseconds. Corrects the clock when the fault ends.
    WrongStart(FaultTarget, i64),
    /// Restarts every server of the datacenter with its clock off by this many milliseconds. After the clocks are
    /// corrected, the operator resets cluster time if `carrack status` advises it.
    AllStartWrong(i64),
    /// Makes a server's clock drift by this many parts per million.
    ClockDrift(FaultTarget, i64),
    /// Makes every signing operation on a server fail.
    SignerFails(FaultTarget),
    /// Makes the operator perform an action.
    Operator(OperatorAction),
    /// Injects a fault into the agent with this index.
    Agent(usize, AgentFault),
}

/// A committed step of one of the leader's multi-step operations. A fault can kill the leader right after such a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LeaderStep {
    /// A server was admitted.
    Admitted,
    /// A server requested an issuer.
    IssuerRequested,
    /// An issuer was recorded.
    IssuerRecorded,
    /// The root key was resealed for a different set of recipients.
    Resealed,
    /// A server requested a server certificate.
    CertificateRequested,
    /// A server certificate was recorded.
    CertificateRecorded,
    /// The removal of a server was requested.
    RemovalRequested,
    /// A server was removed.
    Removed,
    /// A leaf was recorded.
    LeafRecorded,
    /// The primary has recorded an issuer of another datacenter.
    RemoteIssuerRecorded,
    /// A secondary datacenter replicated data from the primary datacenter.
    Followed,
    /// A root rotation started.
    RotationBegun,
    /// The new root was published in the trust bundle.
    RootPublished,
    /// The new root was cross-signed.
    RootBridged,
    /// The new root was activated.
    RootActivated,
    /// A secondary replicated the activation of the new root.
    ActivationFollowed,
    /// The rotation finished.
    RotationFinished,
    /// The rotation was rolled back.
    RolledBack,
    /// A retired root was removed from the trust bundle.
    RootPruned,
}

impl LeaderStep {
    /// The steps that are not part of a root rotation.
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

    /// The steps of a root rotation.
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

    /// Returns the step that `command` represents, if any.
    pub fn from_command(command: &Command) -> Option<Self> {
        match command {
            Command::AdmitServer(_) => Some(Self::Admitted),
            Command::RequestIssuer(_) => Some(Self::IssuerRequested),
            Command::RecordIssuer(_) => Some(Self::IssuerRecorded),
            Command::ResealRoot { .. } => Some(Self::Resealed),
            Command::RequestServerCertificate { .. } => Some(Self::CertificateRequested),
            Command::RecordServerCertificate { .. } => Some(Self::CertificateRecorded),
            Command::RequestRemoval { .. } => Some(Self::RemovalRequested),
            Command::RemoveServer { .. } => Some(Self::Removed),
            command if command.issuance().is_some() => Some(Self::LeafRecorded),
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
    /// A sync of the Raft log fails.
    Sync,
    /// A write to the Raft log fails.
    Write,
    /// The disk is full.
    Full,
    /// A write to a file or a key fails.
    File,
    /// A read of the Raft log fails.
    Read,
}

/// A kind of data corruption or data loss on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskDamageKind {
    /// One bit of a log entry is flipped.
    FlippedBit,
    /// A log entry is overwritten with another entry.
    MisdirectedWrite,
    /// An entry is missing from the log, as if it had never been written.
    LostWrite,
    /// This many entries are lost from the end of the log.
    CutTail(u64),
    /// The high-water file, which records how far the server's Raft log had advanced, is deleted.
    HighWater,
    /// One bit is flipped in the high-water file, which records how far the server's Raft log had advanced.
    HighWaterBit,
    /// One bit of the newest snapshot is flipped.
    SnapshotBit,
    /// The newest snapshot is replaced by an older one.
    OldSnapshot,
    /// The whole disk is wiped.
    All,
}

/// An action that the simulated operator performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorAction {
    /// Adds a server.
    AddServer,
    /// Removes a server.
    RemoveServer(FaultTarget),
    /// Transfers leadership to another server.
    Transfer(usize),
    /// Makes every server take a snapshot.
    Snapshot,
    /// Halts issuing until the end of the fault.
    Halt,
    /// Limits the rate of certificate signing requests until the fault ends.
    LimitRate(u32),
    /// Sets the leaf TTL, in hours, until the fault ends.
    LeafHours(u32),
    /// Sends this many certificate requests at once (a thundering herd).
    Herd(u32),
    /// Rotates to a new root with this key type.
    Rotate(RotationKeyType),
    /// Rotates to a new root without cross-signing it.
    #[serde(rename = "RotateWithoutBridge")]
    RotateWithoutCrossCert(RotationKeyType),
    /// Rotates to a new root whose key is held by the CA provider that is not currently in use.
    RotateToOtherProvider(RotationKeyType),
    /// Rolls back the current or most recent rotation.
    RollBack,
    /// Forces the root rotation in progress to continue, unless a verifier would then reject valid certificates.
    ForceRotation,
    /// Resets cluster time to the servers' clocks if it is ahead of them.
    SetTimeBack,
    /// Replaces the root of the server CA.
    RotateServerCa,
    /// Revokes a server that was removed from the primary.
    RevokeServer,
    /// Runs the manual's recovery procedure for a compromised root, issuer or server.
    RespondTo(Compromised),
    /// Withdraws an issuer of the datacenter.
    WithdrawIssuer,
}

/// The root, issuer or server that the simulated operator treats as compromised.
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
    /// The key types from which a rotation picks at random. The fast types appear twice, to double their probability.
    pub const WEIGHTED: [Self; 6] = [Self::P256, Self::P256, Self::P384, Self::MlDsa65, Self::Ed25519, Self::Ed25519];

    /// Returns the name that API clients use for this key type.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::P256 => "ec-p256",
            Self::P384 => "ec-p384",
            Self::Ed25519 => "ed25519",
            Self::MlDsa65 => "ml-dsa-65",
        }
    }

    /// Returns the values of Consul's `PrivateKeyType` and `PrivateKeyBits` settings.
    pub const fn consul_type_and_bits(self) -> (&'static str, u32) {
        match self {
            Self::P256 => ("ec", 256),
            Self::P384 => ("ec", 384),
            Self::Ed25519 => ("ed25519", 256),
            Self::MlDsa65 => ("ml-dsa", 65),
        }
    }
}

impl Fault {
    /// Returns the name under which the simulator's report counts this fault.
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
            Self::Sleep(_) => "long outage",
            Self::DiskError(..) => "disk error",
            Self::DiskDamage(..) => "disk damage",
            Self::OldCopy(_) => "stale disk copy",
            Self::SlowDisk(_) => "slow disk",
            Self::ClockStep(..) => "clock step",
            Self::WrongStart(..) => "wrong clock at startup",
            Self::AllStartWrong(_) => "all clocks wrong at startup",
            Self::ClockDrift(..) => "clock drift",
            Self::SignerFails(_) => "signer fails",
            Self::Operator(OperatorAction::AddServer | OperatorAction::RemoveServer(_)) => "membership",
            Self::Operator(OperatorAction::Transfer(_)) => "leadership transfer",
            Self::Operator(OperatorAction::Snapshot) => "snapshot",
            Self::Operator(OperatorAction::Halt) => "halt",
            Self::Operator(OperatorAction::LimitRate(_)) => "rate limit",
            Self::Operator(OperatorAction::LeafHours(_)) => "shorter leaf TTL",
            Self::Operator(OperatorAction::Herd(_)) => "thundering herd",
            Self::Operator(OperatorAction::Rotate(_)) => "rotation",
            Self::Operator(OperatorAction::RotateWithoutCrossCert(_)) => "rotation without cross-signing",
            Self::Operator(OperatorAction::RotateToOtherProvider(_)) => "CA provider change",
            Self::Operator(OperatorAction::RollBack) => "rollback",
            Self::Operator(OperatorAction::ForceRotation) => "forced rotation",
            Self::Operator(OperatorAction::SetTimeBack) => "cluster time reset",
            Self::Operator(OperatorAction::RotateServerCa) => "rotation of the server CA",
            Self::Operator(OperatorAction::RevokeServer) => "revocation of a server",
            Self::Operator(OperatorAction::RespondTo(_)) => "compromise procedure",
            Self::Operator(OperatorAction::WithdrawIssuer) => "withdrawal of an issuer",
            Self::Agent(_, fault) => fault.class(),
        }
    }
}
