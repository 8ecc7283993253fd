//! The roots of the mesh CA and the server CA: their configuration, rotation and cross-signatures, and the reports on
//! which parties trust them.
//!
//! # Invariants
//!
//! - Each CA has at most one active root. Its activation number decreases only when a former primary reattaches, or a
//!   secondary attaches to an unrelated primary.
//! - At most one rotation is in progress. It activates its root only if it is not paused and has the cross-signature
//!   that it requested.
//! - A mesh CA root gets a fence when issuance leaves it, which bounds the expiry of its leaves.
//! - From feature level 3, the key of a tainted or revoked root is banned, and cannot be published again.
//! - From feature level 4, every cross-signature is recorded, and the record outlives the root. Evicting a record from
//!   the full table adds a warning to its signers.

mod acknowledgements;
mod activation;
pub(super) mod banned_keys;
mod configuration;
mod credentials;
mod cross_signatures;
mod fences;
mod inherited;
mod lifecycle;
mod meshes;
mod parties;
mod partners;
mod progress;
mod providers;
mod records;
pub(super) mod refusal;
mod replication;
mod rollback;
pub(super) mod root_sets;
mod rotation;
mod rotation_settings;
mod succession;
mod warnings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use imbl::{OrdMap, OrdSet};

use crate::{
    cluster::agent::Acknowledgement,
    id::{KeyId, NodeId},
    issuance::trust::BundleVersion,
    revocation::exposure::{CrossSignature, RootWarning},
    roots::{
        ca_config::{LeafLifetimes, StoredCaConfig, WrittenCaConfig},
        external_ca::{CredentialHistory, CredentialHolders, ExternalProvider, RequestedRoot},
        mesh::{MeshTrust, ProxyReport},
        partners::PartnerPolling,
        party::Parties,
        root::{NewRoot, RootSet},
        rotation::{Fence, LastRotation, PendingActivation, ReportedProgress, Rotation, TaintedRoot},
    },
    spiffe::Name,
};

/// The roots of both CAs, and their rotation.
#[derive(Clone, Debug, Default)]
pub struct RootsState {
    mesh: RootSet,
    server: RootSet,
    /// The keys of the server CA roots that have been pruned.
    former_server_roots: OrdSet<KeyId>,
    succession_key: Option<Arc<NewRoot>>,
    config: StoredCaConfig,
    written_config: Option<Arc<WrittenCaConfig>>,
    /// The external CA providers that hold root keys. Set only in the primary.
    external_providers: Arc<BTreeMap<String, Arc<ExternalProvider>>>,
    credential_history: Arc<CredentialHistory>,
    credential_holders: Arc<CredentialHolders>,
    /// The root whose CSR is waiting to be signed by a company CA. Set only in the primary.
    requested_root: Option<Arc<RequestedRoot>>,
    rotation: Option<Arc<Rotation>>,
    last_rotation: Option<Arc<LastRotation>>,
    /// The rotation that was most recently rolled back.
    last_rolled_back: Option<Arc<LastRotation>>,
    /// The interval of scheduled root rotations.
    rotation_period: Option<Duration>,
    leaf_lifetimes: LeafLifetimes,
    /// In a secondary, the root that the primary has activated but that this datacenter does not issue under yet.
    pending_activation: Option<PendingActivation>,
    acknowledgements: OrdMap<NodeId, Acknowledgement>,
    parties: Parties,
    /// The latest rotation progress report from each other datacenter. Set only in the primary.
    progress_reports: OrdMap<Name, Arc<ReportedProgress>>,
    /// The latest report of each other datacenter's proxy certificates. Set only in the primary.
    proxy_reports: OrdMap<Name, Arc<ProxyReport>>,
    mesh_trust: Arc<MeshTrust>,
    partner_polling: Arc<PartnerPolling>,
    bundle_version: Option<BundleVersion>,
    /// For each retired root, the point at which this datacenter stopped issuing under it.
    fences: OrdMap<KeyId, Fence>,
    /// The roots that may have certificates that are not in the issuance log.
    unlogged_roots: OrdSet<KeyId>,
    tainted: OrdMap<KeyId, TaintedRoot>,
    banned_root_keys: OrdSet<KeyId>,
    /// The cross-signatures, by root and signer.
    cross_signatures: Arc<BTreeMap<(KeyId, KeyId), CrossSignature>>,
    root_warnings: Arc<BTreeSet<(KeyId, RootWarning)>>,
}
