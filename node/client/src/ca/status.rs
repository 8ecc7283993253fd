//! The status of the mesh CA: its roots, the certificates under them, and the rotation in progress.

use std::collections::BTreeSet;

use carrack_authority::stable_text::FORCE_ACTIVATE;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The `Phase` of a rotation that is generating its root.
pub const PHASE_GENERATING: &str = "making the root";
/// The `Phase` of a rotation that is cross-signing its root.
pub const PHASE_CROSS_SIGNING: &str = "making the bridge";
/// The `Phase` of a rotation that is canceled because its root is not valid yet.
pub const PHASE_ABANDONING: &str = "giving up, its root is not valid yet";
/// The `Phase` of a rotation that has activated its root in the primary.
pub const PHASE_ACTIVATED: &str = "activated, other datacenters follow";

/// Describes a rotation's `Phase` for people. The values of that field cannot change, because scripts compare them.
pub fn describe_phase(phase: &str) -> &str {
    match phase {
        PHASE_GENERATING => "generating the root",
        PHASE_CROSS_SIGNING => "cross-signing the root",
        PHASE_ABANDONING => "canceling, because the root is not valid yet",
        PHASE_ACTIVATED => "activated, waiting for the other datacenters",
        phase => phase,
    }
}

/// A condition that blocks the next step of a rotation.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationWait {
    pub kind: WaitKind,
    pub message: String,
    /// The datacenter that is not ready. `null` means the responding datacenter.
    pub datacenter: Option<String>,
    /// The servers that lack an issuer, or whose agents lack the new root.
    pub servers: Vec<String>,
    /// The time at which the wait is over without an operator's action.
    pub until: Option<String>,
}

/// The cause of a rotation's wait. Later releases may add values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(transform = crate::value::open_enum)]
pub enum WaitKind {
    Paused,
    Agents,
    Issuers,
    PodBundles,
    Datacenter,
    Partners,
    Mesh,
    OperatorDecision,
    StepFailed,
    #[default]
    #[serde(other)]
    Other,
}

impl RotationEntry {
    /// Returns the rotation's waits. For an older server, they are derived from the messages of the released versions.
    pub fn typed_waits(&self) -> Vec<RotationWait> {
        if !self.wait_details.is_empty() {
            return self.wait_details.clone();
        }
        let from_released_text = |message: &String| {
            let datacenter = message.strip_prefix("datacenter ").and_then(|it| Some(it.split_once(' ')?.0.to_owned()));
            let kind = match &datacenter {
                Some(_) => WaitKind::Datacenter,
                None if message.contains(FORCE_ACTIVATE) => WaitKind::OperatorDecision,
                None if self.mesh_warnings.contains(message) => WaitKind::Mesh,
                None => WaitKind::Other,
            };
            RotationWait { kind, message: message.clone(), datacenter, ..RotationWait::default() }
        };
        self.waits.iter().map(from_released_text).collect()
    }
}

impl CaRoot {
    pub fn is_retired(&self) -> bool {
        self.phase == "retired"
    }

    /// Returns the number of certificates in use, in one datacenter or in all.
    pub fn in_use(&self, datacenter: Option<&str>) -> u64 {
        let counts = self.leaves.iter().filter(|count| datacenter.is_none_or(|name| count.datacenter == name));
        counts.map(|count| count.current).fold(0, u64::saturating_add)
    }
}

impl CaStatus {
    pub fn is_primary(&self) -> bool {
        self.datacenter == self.primary
    }

    pub fn active_root(&self) -> Option<&CaRoot> {
        self.roots.iter().find(|root| root.phase == "active")
    }

    pub fn retired_roots(&self) -> impl Iterator<Item = &CaRoot> {
        self.roots.iter().filter(|root| root.is_retired())
    }

    /// Returns the number of in-use certificates under retired roots, and the total number in use.
    pub fn drain_counts(&self) -> (u64, u64) {
        let add = |sum: u64, root: &CaRoot| sum.saturating_add(root.in_use(None));
        (self.retired_roots().fold(0, add), self.roots.iter().fold(0, add))
    }

    /// Returns whether no rotation is in progress and no agent has a certificate under a retired root.
    pub fn is_rotation_complete(&self) -> bool {
        let unattended = self.roots.iter().map(|root| root.unattended_leaves).fold(0, u64::saturating_add);
        self.rotation.is_none() && self.drain_counts().0 <= unattended.saturating_add(self.pod_certificates())
    }

    /// Returns the number of certificates under retired roots that a kubelet or a mesh proxy renews on its own schedule.
    pub fn pod_certificates(&self) -> u64 {
        let counts = |it: &CaRoot| [it.pod_certificates, it.linkerd_certificates, it.istio_certificates];
        self.retired_roots().flat_map(counts).fold(0, u64::saturating_add)
    }

    /// Returns the most recent past rotation, if it was rolled back before it activated its root.
    pub fn abandoned_rotation(&self) -> Option<&RotationEntry> {
        self.last_rolled_back.as_ref().filter(|it| self.last_rotation.as_ref().is_none_or(|last| last.id < it.id))
    }

    /// Returns the other datacenters that still use certificates under a retired root.
    pub fn draining_datacenters(&self) -> BTreeSet<String> {
        let counts = self.retired_roots().flat_map(|root| &root.leaves).filter(|count| count.current > 0);
        counts.map(|count| count.datacenter.clone()).filter(|name| *name != self.datacenter).collect()
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RemovedDatacenterEntry {
    pub name: String,
    /// `pending`, `dismissed` or `revoked`.
    pub decision: String,
    pub reason: Option<String>,
    /// The time at which the datacenter's last issuer expires.
    pub until: String,
    #[serde(rename = "IssuerIDs")]
    pub issuers: Vec<String>,
    #[serde(rename = "RootIDs")]
    pub roots: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CaStatus {
    pub datacenter: String,
    /// The primary datacenter, which runs root rotations.
    pub primary: String,
    pub halted: bool,
    /// Set if this datacenter has stopped issuing certificates because it cannot confirm that the primary has not
    /// halted issuance. Contains the explanation.
    pub halt_unknown: Option<String>,
    /// Sequence number of the root activation (the switch to a new signing root) under which this datacenter issues
    /// certificates.
    pub activation: u64,
    pub rotation: Option<RotationEntry>,
    /// In a secondary datacenter: a root activation by the primary that this datacenter has not applied yet.
    pub following: Option<PendingActivationEntry>,
    /// The leader's name, if this server is not the leader. Only the leader knows which servers are unreachable.
    pub leader: Option<String>,
    pub last_rotation: Option<RotationEntry>,
    /// The most recently rolled-back rotation, with the phase that it reached. `abandoned` means that it never
    /// activated a root.
    #[serde(rename = "TakenBack")]
    pub last_rolled_back: Option<RotationEntry>,
    pub rotation_period: Option<String>,
    /// The reason why scheduled root rotation is blocked although a schedule is configured.
    pub schedule_held: Option<String>,
    pub roots: Vec<CaRoot>,
    pub datacenters: Vec<DatacenterProgress>,
    /// Compromised servers. A server stays listed until none of the keys that it held is trusted any more.
    pub compromised_servers: Vec<CompromisedEntry>,
    /// The removed datacenters that can still sign certificates that verify against the trust bundle.
    pub removed_datacenters: Vec<RemovedDatacenterEntry>,
    /// The ways in which compromised or revoked keys are still trusted, each with the commands that resolve it.
    /// Older releases omit this field.
    pub trust_problems: Option<Vec<String>>,
    /// Set if a compromise response would replace a company-signed root with a self-signed one.
    pub compromise_warning: Option<String>,
    /// In the primary, while Linkerd is in use: its trust anchors, or `None` if they are unknown.
    #[serde(rename = "LinkerdAnchorIDs")]
    pub linkerd_anchors: Option<Vec<String>>,
    /// The roots of this datacenter's server CA.
    pub server_roots: Vec<ServerRootEntry>,
    pub log_time: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CompromisedEntry {
    pub datacenter: String,
    #[serde(rename = "NodeID")]
    pub node: u64,
    pub node_name: Option<String>,
    pub reason: String,
    pub since: String,
    /// The condition that blocks the recovery from this server's compromise. `None` if the leader is working on the
    /// recovery.
    pub waits: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerRootEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub phase: String,
    pub not_after: String,
    /// The servers whose TLS certificate was issued under this root.
    pub servers: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PendingActivationEntry {
    pub activation: u64,
    #[serde(rename = "RootID")]
    pub root: String,
    /// The conditions that keep this datacenter from activating the root.
    pub waits: Vec<String>,
    /// The same conditions as structured data. Older releases omit this field.
    pub wait_details: Vec<RotationWait>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationEntry {
    #[serde(rename = "ID")]
    pub id: u64,
    pub cause: String,
    /// The root rotation's current phase, or its outcome if the rotation has finished.
    pub phase: String,
    #[serde(rename = "FormerRootID")]
    pub former_root: String,
    #[serde(rename = "RootID")]
    pub root: Option<String>,
    /// Whether the former root cross-signs the new one.
    #[serde(rename = "Bridged")]
    pub is_cross_signed: bool,
    pub paused: bool,
    pub forced: bool,
    pub began_at: String,
    pub activated_at: Option<String>,
    pub ended_at: Option<String>,
    /// The conditions that block the rotation's next step.
    pub waits: Vec<String>,
    /// The same conditions as structured data. Older releases omit this field.
    pub wait_details: Vec<RotationWait>,
    /// Whether the rotation is a rollback, which reactivates the previous root.
    pub rolls_back: bool,
    /// Whether the rotation responds to a compromise. Such a rotation cannot be rolled back.
    pub irreversible: bool,
    /// The parties that would temporarily fail to verify peer certificates if activation were forced now.
    pub cut_off_if_forced: Vec<String>,
    /// The deadline for federated trust domains to fetch the new root, while the rotation is waiting for them.
    pub partner_wait_until: Option<String>,
    /// The rotation's effect on each mesh that cannot verify the new root, with the operator's steps.
    pub mesh_warnings: Vec<String>,
    /// The number of Istio proxies that cannot verify the new root, and the expiry of their last certificate.
    pub outdated_istio_proxies: u64,
    pub istio_wait_until: Option<String>,
    /// Whether resuming the rotation confirms the trust bundle as Linkerd's anchors.
    pub resume_confirms_anchors: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CaRoot {
    #[serde(rename = "ID")]
    pub id: String,
    pub phase: String,
    pub since: String,
    pub activation: u64,
    pub key_type: String,
    pub provider: String,
    pub not_before: String,
    pub not_after: String,
    /// The certificate with which an earlier root has cross-signed this one.
    #[serde(rename = "Bridge")]
    pub cross_cert: Option<CrossCertEntry>,
    pub tainted: Option<String>,
    /// If an issuer under this root is revoked: the impact and the recovery steps.
    pub revoked_issuer_advice: Option<String>,
    pub leaves: Vec<LeafCounts>,
    /// For a retired root: the reasons why it is still in the trust bundle.
    pub waits: Vec<String>,
    /// For a retired root: this datacenter's certificates that are in use and that no agent renews. The list is capped;
    /// `unattended_leaves` is the total.
    pub unattended: Vec<UnattendedEntry>,
    pub unattended_leaves: u64,
    /// For a retired root: some of this datacenter's agents and servers that have yet to renew a certificate.
    pub awaited_holders: Vec<String>,
    /// For a retired root: this datacenter's pod certificates that are in use, and when the last is due for renewal.
    pub pod_certificates: u64,
    pub last_pod_refresh_at: Option<String>,
    /// This datacenter's certificates of Linkerd and Istio proxies that are in use.
    pub linkerd_certificates: u64,
    pub istio_certificates: u64,
}

/// A certificate that no agent renews, usually because a client requested it directly.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnattendedEntry {
    pub identity: String,
    pub serial_number: String,
    pub slot: String,
    pub not_after: String,
    /// Whether an agent held the certificate for a login that has since been replaced, for example after the agent
    /// restarted.
    pub abandoned: bool,
    /// The agent or server that held the certificate, if it has been removed.
    pub removed_holder: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrossCertEntry {
    #[serde(rename = "SignedByRootID")]
    pub signed_by: String,
    pub not_after: String,
}

/// Counts of the certificates that remain under a root in one datacenter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LeafCounts {
    pub datacenter: String,
    pub current: u64,
    pub unexpired: u64,
    pub last_not_after: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DatacenterProgress {
    pub name: String,
    pub activation: u64,
    pub halted: bool,
    pub absent_servers: u64,
    pub lagging_agents: u64,
    /// When the datacenter's last status report arrived. For the local datacenter, this is the current time.
    #[serde(rename = "HeardAt")]
    pub reported_at: Option<String>,
}
