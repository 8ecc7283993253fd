//! The records of a mesh CA root rotation: the request, its progress, and the progress that each datacenter reports.
//! Only one rotation runs at a time. It finishes when every reachable datacenter issues under the new root, and the
//! leaves under the old root drain afterward.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    id::{KeyId, Revision},
    key::KeyKind,
    roots::root::{NewRoot, ROOTS_MAX},
    time::Timestamp,
};

/// Maximum number of retired roots. The remaining two places in the trust bundle are for the active root and a prepared
/// root.
pub const RETIRED_MAX: usize = ROOTS_MAX - 2;
/// The default time that a rotation waits for acknowledgements before it reports that an operator must decide.
pub const ACK_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Maximum acknowledgement timeout. By then, most issuers of a partitioned datacenter have expired anyway.
pub const ACK_TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);
/// A datacenter that has not reported for this long counts as unreachable, and is skipped in steps that wait only for
/// reachable datacenters. A reachable datacenter reports every [`PROGRESS_REPORT_INTERVAL`].
pub const UNREACHABLE_AFTER: Duration = Duration::from_secs(60);
/// The interval at which a datacenter reports its progress even if nothing has changed. The primary uses these reports
/// as heartbeats.
pub const PROGRESS_REPORT_INTERVAL: Duration = Duration::from_secs(20);
/// The tolerated clock skew between datacenters and verifiers. A root stays in the trust bundle for this long after its
/// last leaf expires.
pub const CLOCK_SKEW: Duration = Duration::from_secs(300);
/// Maximum number of activations that a primary may have lost by being restored from a backup. The limit keeps a
/// datacenter from exhausting the activation numbers by reporting a very high one.
pub const FORGOTTEN_ACTIVATIONS_MAX: u64 = 1000;

/// The minimum rotation period as a multiple of `LeafCertTTL`, so that each rotation can drain before the next one
/// starts.
pub const ROTATION_PERIOD_LEAVES_MIN: u32 = 3;
/// The maximum rotation period. A period longer than any root's lifetime would never elapse.
pub const ROTATION_PERIOD_MAX: Duration = crate::roots::ca_config::ROOT_TTL_MAX;
/// The percentage of a root's lifetime after which it is rotated, if rotations are scheduled.
pub const EXPIRY_PERCENT: u32 = 80;

/// The reason why a rotation started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RotationCause {
    /// An operator requested the rotation.
    Operator,
    /// A change to the CA configuration requires a new root.
    Configuration,
    /// `RotationPeriod` has passed.
    Schedule,
    /// The active root is close to expiry.
    Expiry,
    /// The latest activation is being rolled back.
    RollBack,
    /// A server is compromised. The old root leaves the trust bundle as soon as none of its leaves are in use.
    Compromise,
    /// The active root was generated while the clocks were ahead, so no certificate under it is valid yet.
    NotYetValid,
    /// The external CA provider has a new root.
    FollowsProvider,
    /// The active root's key was lost with the primary's servers.
    LostKey,
    /// Verifiers accept a revoked root because the active root cross-signed it.
    SignedRevokedRoot,
}

impl RotationCause {
    /// Returns a human-readable description. The API reports it as the rotation's cause, and the state machine stores
    /// the one for `Compromise` as a taint reason, so these strings must not change.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Operator => "an operator asked for it",
            Self::Configuration => "the CA configuration changed",
            Self::Schedule => "RotationPeriod has passed",
            Self::Expiry => "the active root nears its end",
            Self::RollBack => "the latest activation is rolled back",
            Self::Compromise => "a server is compromised",
            Self::NotYetValid => "the active root is not valid yet",
            Self::FollowsProvider => "the CA provider has a new root",
            Self::LostKey => "the key of the active root is lost",
            Self::SignedRevokedRoot => "the active root cross-signed a revoked root",
        }
    }
}

/// The source of a rotation's new root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "WantedRoot")]
pub enum RootSource {
    /// The CA provider generates the root.
    #[serde(rename = "Made")]
    Generated { provider: String, key_kind: KeyKind },
    /// The operator supplied the root. Its key is already sealed.
    Supplied(Box<NewRoot>),
}

impl RootSource {
    /// Returns the new root's key type.
    pub fn key_kind(&self) -> KeyKind {
        match self {
            Self::Generated { key_kind, .. } => *key_kind,
            Self::Supplied(root) => root.key_kind,
        }
    }
}

/// The parameters for starting a rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationRequest {
    pub cause: RotationCause,
    /// The root that the proposer saw as active. The request is rejected if the active root has changed since.
    pub expected_active: KeyId,
    /// The new root.
    pub source: RootSource,
    /// Whether the old root cross-signs the new root.
    pub is_cross_signed: bool,
    /// Whether the rotation pauses before activation until an operator resumes it.
    pub pauses_before_activation: bool,
    /// How long the rotation waits for acknowledgements before it reports that an operator must decide.
    pub ack_timeout: Duration,
}

/// A running root rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The index of the log entry that started the rotation. Operators see it as the rotation's number.
    pub id: Revision,
    pub cause: RotationCause,
    /// The root that was active when the rotation started.
    pub former: KeyId,
    /// The provider and key type of the root to generate, or `None` once the root exists.
    pub root_to_generate: Option<(String, KeyKind)>,
    /// The new root, once it is in the trust bundle.
    pub root: Option<KeyId>,
    /// Whether the new root must be cross-signed.
    pub is_cross_signed: bool,
    /// Whether the rotation is paused before activation.
    pub is_paused: bool,
    /// Whether an operator has chosen not to wait for missing acknowledgements.
    pub is_forced: bool,
    /// How long the rotation waits for acknowledgements before it reports that an operator must decide.
    pub ack_timeout: Duration,
    pub started_at: Timestamp,
    /// The time at which the new root became active in the primary.
    pub activated_at: Option<Timestamp>,
    pub modified: Revision,
}

/// How a rotation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RotationEnd {
    /// Every reachable datacenter issues under the new root.
    Finished,
    /// The rotation was rolled back before it activated its root.
    Abandoned,
    /// The rotation was rolled back after it activated its root.
    RolledBack,
}

impl fmt::Display for RotationEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Finished => "finished",
            Self::Abandoned => "abandoned",
            Self::RolledBack => "rolled back",
        })
    }
}

/// A rotation that has ended. It is kept so that it can be rolled back and shown by `ca status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRotation {
    /// The rotation's final state.
    pub rotation: Rotation,
    pub end: RotationEnd,
    pub ended_at: Timestamp,
}

/// An operator's action on a running rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RotationControl {
    /// Pause the rotation before activation.
    Pause,
    Resume,
    /// Continue without waiting for missing acknowledgements.
    Force,
    /// Activate the new root without waiting for federated trust domains to fetch it.
    SkipPartnerWait,
}

/// Marks the point at which a datacenter stopped issuing under a root that is now retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    pub root: KeyId,
    /// The activation after which no leaves are issued under the root.
    pub activation: u64,
    /// The expiry time of the root's last leaf, or zero if it had no leaves.
    pub last_not_after: Timestamp,
}

/// Marks a retired root as untrustworthy. Agents renew the leaves under every retired root, but do so immediately for a
/// tainted one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaintedRoot {
    pub root: KeyId,
    /// A human-readable reason.
    pub reason: String,
    /// The time at which the root was tainted. Set by the state machine.
    pub tainted_at: Timestamp,
    /// Whether the root's key is compromised. Such a root leaves the trust bundle as soon as none of its leaves are in
    /// use, even if superseded leaves have not expired.
    pub is_compromised: bool,
}

/// A datacenter's progress with one root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "RootStanding")]
pub struct RootProgress {
    pub root: KeyId,
    /// Whether the datacenter's verifiers are ready for the root's next step: its activation, or its early removal.
    pub is_acknowledged: bool,
    /// Whether every reachable server in the datacenter has an issuer under the root.
    pub has_issuers: bool,
    /// The number of leaves under the root that have not been superseded.
    pub current: u64,
    /// The number of unexpired leaves under the root.
    pub unexpired: u64,
    /// The expiry time of the root's last leaf, or zero if it has no leaves.
    pub last_not_after: Timestamp,
}

/// A datacenter's report of its rotation progress, derived from its committed state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Standing")]
pub struct RotationProgress {
    /// The latest activation that the datacenter has applied. The datacenter issues under that activation's root.
    pub activation: u64,
    /// Whether issuance is halted in the datacenter.
    pub is_halted: bool,
    pub roots: Vec<RootProgress>,
    /// The number of servers that have not responded to their leader for a while. A rotation does not wait for them.
    pub absent: u64,
    /// The number of lagging agents, as reported by their servers.
    pub lagging: u64,
}

impl RotationProgress {
    /// Returns the datacenter's progress with `root`, or `None` if it does not have that root.
    pub fn for_root(&self, root: &KeyId) -> Option<&RootProgress> {
        self.roots.iter().find(|progress| progress.root == *root)
    }

    /// Returns whether two reports differ in a condition that others wait for, and not merely in their leaf counts.
    pub fn differs_significantly(&self, other: &Self) -> bool {
        let conditions = |progress: &Self| {
            let roots = progress.roots.iter();
            let roots = roots.map(|root| {
                (root.root, root.is_acknowledged, root.has_issuers, root.current == 0, root.unexpired == 0)
            });
            (progress.activation, progress.is_halted, progress.absent, roots.collect::<Vec<_>>())
        };

        conditions(self) != conditions(other)
    }
}

/// The latest progress report from another datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "HeardStanding")]
pub struct ReportedProgress {
    pub progress: RotationProgress,
    /// The time at which the report was received.
    pub received_at: Timestamp,
}

/// A root that the primary has activated, but that this secondary does not issue under yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "HeardActivation")]
pub struct PendingActivation {
    /// The activation number.
    pub activation: u64,
    pub root: KeyId,
}
