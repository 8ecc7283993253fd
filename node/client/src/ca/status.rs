//! The status of the mesh CA: its roots, the certificates under them, and the rotation in progress.

use std::collections::BTreeSet;

use carrack_authority::plan::waits;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{OpenWait, OpenWaitState};
use crate::status::Cause;

/// The `Phase` of a rotation that is generating its root.
pub const PHASE_GENERATING: &str = "making the root";
/// The `Phase` of a rotation that is cross-signing its root.
pub const PHASE_CROSS_SIGNING: &str = "making the bridge";
/// The `Phase` of a rotation that is canceled because its root is not valid yet.
pub const PHASE_ABANDONING: &str = "giving up, its root is not valid yet";
/// The `Phase` of a rotation that has activated its root in the primary.
pub const PHASE_ACTIVATED: &str = "activated, other datacenters follow";

/// Returns human-readable text for a rotation's `Phase`. Its values cannot change, because scripts compare them.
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
    /// The cause of the wait, as a value that programs can compare.
    pub kind: WaitKind,
    /// A human-readable description of the condition.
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
    Crls,
    OperatorDecision,
    StepFailed,
    #[default]
    #[serde(other)]
    Other,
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

    /// Returns whether no rotation is in progress, and no connected holder is about to renew a certificate under a
    /// retired root.
    pub fn is_rotation_complete(&self) -> bool {
        let unattended = self.roots.iter().map(|root| root.unattended_leaves).fold(0, u64::saturating_add);
        let awaited = self.awaited_counts().map(|count| count.current).fold(0, u64::saturating_add);

        self.rotation.is_none() && awaited <= unattended.saturating_add(self.pod_certificates())
    }

    /// Returns the counts under the retired roots, except those of the datacenters that the server does not wait for.
    fn awaited_counts(&self) -> impl Iterator<Item = &LeafCounts> {
        let skipped = self.open_waits.iter().filter(|wait| {
            wait.kind == waits::WaitKind::Renewal.rule().name && wait.state == OpenWaitState::NotBlocking
        });
        let skipped: BTreeSet<_> =
            skipped.flat_map(|wait| &wait.parties).filter_map(|party| party.strip_prefix("datacenter/")).collect();

        self.retired_roots().flat_map(|root| &root.leaves).filter(move |count| !skipped.contains(&*count.datacenter))
    }

    /// Returns the open waits that neither the rotation nor a root lists as its own.
    pub fn other_waits(&self) -> impl Iterator<Item = &OpenWait> {
        let mut listed: BTreeSet<&String> = self.roots.iter().flat_map(|root| &root.waits).collect();
        listed.extend(self.rotation.iter().flat_map(|rotation| &rotation.waits));
        listed.extend(self.following.iter().flat_map(|pending| &pending.waits));

        self.open_waits.iter().filter(move |wait| !listed.contains(&wait.message))
    }

    /// Returns the number of certificates under retired roots that a kubelet or a mesh proxy renews on its own schedule.
    pub fn pod_certificates(&self) -> u64 {
        let counts = |root: &CaRoot| [root.pod_certificates, root.linkerd_certificates, root.istio_certificates];
        self.retired_roots().flat_map(counts).fold(0, u64::saturating_add)
    }

    /// Returns the most recent past rotation, if it was rolled back before it activated its root.
    pub fn abandoned_rotation(&self) -> Option<&RotationEntry> {
        self.last_rolled_back
            .as_ref()
            .filter(|rolled_back| self.last_rotation.as_ref().is_none_or(|last| last.id < rolled_back.id))
    }

    /// Returns the other reachable datacenters that still use certificates under a retired root.
    pub fn draining_datacenters(&self) -> BTreeSet<String> {
        let counts = self.awaited_counts().filter(|count| count.current > 0);
        counts.map(|count| count.datacenter.clone()).filter(|name| *name != self.datacenter).collect()
    }
}

/// A removed datacenter that can still sign certificates that verify against the trust bundle.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RemovedDatacenterEntry {
    /// The name that the datacenter had.
    pub name: String,
    /// `pending`, `dismissed` or `revoked`.
    pub decision: String,
    /// The explanation that was recorded with the revocation. `null` unless `Decision` is `revoked`.
    pub reason: Option<String>,
    /// The time at which the datacenter's last issuer expires.
    pub until: String,
    /// The key IDs of the datacenter's issuers.
    #[serde(rename = "IssuerIDs")]
    pub issuers: Vec<String>,
    /// The key IDs of the trusted roots under which the datacenter can sign.
    #[serde(rename = "RootIDs")]
    pub roots: Vec<String>,
}

/// The status of the CA: its roots, the certificates under them, and the rotation in progress.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CaStatus {
    /// The name of the responding datacenter.
    pub datacenter: String,
    /// The primary datacenter, which runs root rotations.
    pub primary: String,
    /// Whether issuance is halted.
    pub halted: bool,
    /// The datacenter that has replaced this one as the primary, if that is why issuance is halted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<String>,
    /// An explanation, if this secondary has stopped issuing because its last contact with the primary is older than
    /// `ca.halt_staleness_max`.
    pub halt_unknown: Option<String>,
    /// The sequence number of the root activation under which this datacenter issues certificates.
    pub activation: u64,
    /// The rotation in progress.
    pub rotation: Option<RotationEntry>,
    /// In a secondary datacenter: a root activation by the primary that this datacenter has not applied yet.
    pub following: Option<PendingActivationEntry>,
    /// The leader's name, if the responding server is not the leader. Only the leader knows which servers are
    /// unreachable.
    pub leader: Option<String>,
    /// The previous rotation.
    pub last_rotation: Option<RotationEntry>,
    /// The most recently rolled-back rotation, with the phase that it reached. `abandoned` means that it never
    /// activated a root.
    #[serde(rename = "TakenBack")]
    pub last_rolled_back: Option<RotationEntry>,
    /// The interval between scheduled rotations.
    pub rotation_period: Option<String>,
    /// The reason why scheduled rotation is blocked.
    pub schedule_held: Option<String>,
    /// The mesh CA's roots.
    pub roots: Vec<CaRoot>,
    /// Each datacenter's progress in applying root changes, as known to the responding datacenter.
    pub datacenters: Vec<DatacenterProgress>,
    /// Compromised servers. A server stays listed until none of the keys that it held is trusted any more.
    pub compromised_servers: Vec<CompromisedEntry>,
    /// The removed datacenters that can still sign certificates that verify against the trust bundle.
    pub removed_datacenters: Vec<RemovedDatacenterEntry>,
    /// The ways in which compromised or revoked keys are still trusted, each with the commands that resolve it.
    pub trust_problems: Vec<String>,
    /// Set if a compromise response would replace the company-signed active root with a self-signed one.
    pub compromise_warning: Option<String>,
    /// In the primary, Linkerd's trust anchors. `null` if they are unknown, or if Linkerd is not in use.
    #[serde(rename = "LinkerdAnchorIDs")]
    pub linkerd_anchors: Option<Vec<String>>,
    /// The roots of this datacenter's server CA.
    pub server_roots: Vec<ServerRootEntry>,
    /// Every open wait of this datacenter on a change of trust.
    pub open_waits: Vec<OpenWait>,
    /// The problems with roots and parties grouped by cause, most urgent first.
    pub causes: Vec<Cause>,
    /// The current cluster time.
    pub log_time: String,
}

/// A server that was revoked as compromised.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CompromisedEntry {
    /// The datacenter that the server belongs or belonged to.
    pub datacenter: String,
    /// The server's Raft node ID in that datacenter.
    #[serde(rename = "NodeID")]
    pub node: u64,
    /// The server's name, or `null` if it is unknown.
    pub node_name: Option<String>,
    /// The explanation that was recorded with the revocation. Can be empty.
    pub reason: String,
    /// When the compromise was reported, in RFC 3339 format.
    pub since: String,
    /// The condition that blocks the recovery from this server's compromise. `null` if the leader is working on the
    /// recovery.
    pub waits: Option<String>,
}

/// A root of the server CA, which signs the servers' TLS certificates.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServerRootEntry {
    /// The root's key ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// `prepared`, `active` or `retired`.
    pub phase: String,
    /// When the root expires, in RFC 3339 format.
    pub not_after: String,
    /// The servers whose TLS certificate was issued under this root.
    pub servers: Vec<String>,
}

/// A root activation by the primary that a secondary has not applied yet.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct PendingActivationEntry {
    /// The sequence number of the primary's activation.
    pub activation: u64,
    /// The key ID of the root that the primary has activated.
    #[serde(rename = "RootID")]
    pub root: String,
    /// The conditions that keep this datacenter from activating the root.
    pub waits: Vec<String>,
    /// The same conditions as structured data.
    pub wait_details: Vec<RotationWait>,
}

/// A current or past root rotation.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct RotationEntry {
    /// The rotation's ID.
    #[serde(rename = "ID")]
    pub id: u64,
    /// A human-readable description of why the rotation started.
    pub cause: String,
    /// A description of the current step. For a past rotation: `finished`, `rolled back`, or `abandoned` (canceled
    /// before activation).
    pub phase: String,
    /// The key ID of the root that the rotation replaces.
    #[serde(rename = "FormerRootID")]
    pub former_root: String,
    /// The key ID of the new root. `null` until that root exists.
    #[serde(rename = "RootID")]
    pub root: Option<String>,
    /// Whether the old root cross-signs the new root.
    #[serde(rename = "Bridged")]
    pub is_cross_signed: bool,
    /// Whether the rotation is paused, by an operator or for Linkerd.
    pub paused: bool,
    /// Whether an operator has forced the activation.
    pub forced: bool,
    /// When the rotation started, in RFC 3339 format.
    pub began_at: String,
    /// When the new root became active, in RFC 3339 format. `null` if it has not been activated.
    pub activated_at: Option<String>,
    /// When the rotation finished or was rolled back, in RFC 3339 format. `null` while it is in progress.
    pub ended_at: Option<String>,
    /// The conditions that block the next step.
    pub waits: Vec<String>,
    /// The same conditions as structured data.
    pub wait_details: Vec<RotationWait>,
    /// Whether this rotation is a rollback, which reactivates the previous root.
    pub rolls_back: bool,
    /// Whether the rotation cannot be rolled back, because it responds to a compromise or has replaced a root that lost
    /// its key or cross-signed a revoked root.
    pub irreversible: bool,
    /// The parties that would temporarily fail to verify certificates if activation were forced now.
    pub cut_off_if_forced: Vec<String>,
    /// The time until which the rotation waits for federated trust domains to fetch the new root.
    pub partner_wait_until: Option<String>,
    /// Before activation, the steps for each mesh that cannot verify the new root.
    pub mesh_warnings: Vec<String>,
    /// The number of Istio proxies that cannot verify the new root.
    pub outdated_istio_proxies: u64,
    /// The expiry of the last certificate of the `OutdatedIstioProxies`.
    pub istio_wait_until: Option<String>,
    /// Whether resuming the rotation confirms the trust bundle as Linkerd's anchors.
    pub resume_confirms_anchors: bool,
}

/// A root in the trust bundle, with the certificates that depend on it.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CaRoot {
    /// The root's key ID.
    #[serde(rename = "ID")]
    pub id: String,
    /// `prepared`, `active` or `retired`.
    pub phase: String,
    /// When the root entered that phase.
    pub since: String,
    /// The sequence number of the root's latest activation.
    pub activation: u64,
    /// The type of the root's key, such as `ec-p256`.
    pub key_type: String,
    /// The ID of the CA provider that holds the key.
    pub provider: String,
    /// The start of the root's validity period, in RFC 3339 format.
    pub not_before: String,
    /// When the root expires, in RFC 3339 format.
    pub not_after: String,
    /// The certificate with which an earlier root has cross-signed this one.
    #[serde(rename = "Bridge")]
    pub cross_cert: Option<CrossCertEntry>,
    /// The reason for the taint, if the root is tainted.
    pub tainted: Option<String>,
    /// The impact and the recovery steps, if an issuer under this root is revoked.
    pub revoked_issuer_advice: Option<String>,
    /// The certificates under this root in each datacenter.
    pub leaves: Vec<LeafCounts>,
    /// In the primary, the reasons why a retired root is still in the trust bundle.
    pub waits: Vec<String>,
    /// Up to 16 of the certificates that no agent renews.
    pub unattended: Vec<UnattendedEntry>,
    /// For a retired root, the number of this datacenter's certificates that are in use and that no connected agent
    /// or server renews. It is a lower bound while more than 10,000 other certificates are being renewed.
    pub unattended_leaves: u64,
    /// Up to 16 connected agents and servers that have yet to renew a certificate.
    pub awaited_holders: Vec<String>,
    /// Up to 16 hosts that were dismissed as gone, and whose last certificates are under this retired root. Its removal
    /// cuts them off if they still run.
    pub gone_holders: Vec<String>,
    /// For a retired root, the number of this datacenter's pod certificates in use. `UnattendedLeaves` excludes
    /// them.
    pub pod_certificates: u64,
    /// When the last of the `PodCertificates` is due for renewal.
    pub last_pod_refresh_at: Option<String>,
    /// The number of this datacenter's Linkerd proxy certificates in use. `UnattendedLeaves` excludes them.
    pub linkerd_certificates: u64,
    /// The number of this datacenter's Istio proxy certificates in use. `UnattendedLeaves` excludes them.
    pub istio_certificates: u64,
}

/// A certificate that no agent renews, usually because a client requested it directly.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct UnattendedEntry {
    /// The certificate's SPIFFE ID or Linkerd DNS name.
    pub identity: String,
    /// The certificate's serial number, as colon-separated hexadecimal.
    pub serial_number: String,
    /// The label of the service instance. A new certificate with the same token, identity and slot supersedes this one.
    pub slot: String,
    /// When the certificate expires, in RFC 3339 format.
    pub not_after: String,
    /// Whether the holder no longer renews the certificate, because it has restarted or lost the token.
    pub abandoned: bool,
    /// The agent or server that held the certificate, if it has been removed.
    pub removed_holder: Option<String>,
    /// The agent, server or program that holds the certificate, if it is disconnected.
    pub disconnected_holder: Option<String>,
    /// The datacenter that issued the certificate.
    pub datacenter: Option<String>,
}

/// A cross-signed certificate, which chains a root to an earlier one.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct CrossCertEntry {
    /// The key ID of the earlier root.
    #[serde(rename = "SignedByRootID")]
    pub signed_by: String,
    /// When the cross-signed certificate expires, in RFC 3339 format.
    pub not_after: String,
}

/// Counts of the certificates that remain under a root in one datacenter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LeafCounts {
    /// The datacenter that issued the certificates.
    pub datacenter: String,
    /// The number in use.
    pub current: u64,
    /// The number of unexpired certificates, including those that are no longer in use.
    pub unexpired: u64,
    /// The latest expiry time.
    pub last_not_after: Option<String>,
}

/// One datacenter's progress in applying root changes.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct DatacenterProgress {
    /// The datacenter's name, as in `?dc=`.
    pub name: String,
    /// The sequence number of the latest root activation that the datacenter has applied, or 0 if it has not reported.
    pub activation: u64,
    /// Whether the datacenter has reported that issuance is halted.
    pub halted: bool,
    /// The number of unreachable servers.
    pub absent_servers: u64,
    /// The number of agents with an outdated trust bundle.
    pub lagging_agents: u64,
    /// When the datacenter's last status report arrived. For the local datacenter, this is the current time.
    #[serde(rename = "HeardAt")]
    pub reported_at: Option<String>,
}
