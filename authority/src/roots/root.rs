//! Root certificates and their lifecycle: prepared, active, retired, pruned. The mesh CA and the server CA each have
//! their own set of roots.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{
    id::{KeyId, NodeId, Revision},
    key::{Der, KeyKind},
    time::Timestamp,
};

/// Maximum number of roots in one CA's bundle: one active, one prepared, and the retired roots that are still draining.
pub const ROOTS_MAX: usize = 10;
/// Maximum number of banned root keys. Bans are permanent, so no more roots can be published once the limit is reached.
/// At one ban per day, that takes 270 years.
pub const BANNED_ROOT_KEYS_MAX: usize = 100_000;

/// The name of the CA provider that seals root keys in the replicated state.
pub const BUILTIN: &str = "builtin";
/// The provider name of a root whose key was lost with the primary's servers.
pub const LOST_PROVIDER: &str = "lost";
/// Maximum length of a CA provider's name.
pub const PROVIDER_BYTES_MAX: usize = 64;
/// Maximum number of parent certificates that are served with a root.
pub const ROOT_CHAIN_MAX: usize = 4;
/// Maximum size of a sealed key. An RSA 4096 key is under 3 KiB, and each recipient adds a few hundred bytes.
pub const SEALED_KEY_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of recovery recipients of a datacenter.
pub const RECOVERY_RECIPIENTS_MAX: usize = 8;
/// The separator between recovery recipients in their stored form.
pub const RECIPIENT_SEPARATOR: &str = ",";

/// Splits the stored form of the recovery recipients. The released record types have a single string for them, which
/// holds a sorted list from feature level 3.
pub fn recovery_recipients(stored: Option<&str>) -> impl Iterator<Item = &str> {
    stored.into_iter().flat_map(|list| list.split(RECIPIENT_SEPARATOR))
}

/// The CA that a root belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Ca {
    /// The mesh CA, which signs issuers and, through them, leaves.
    Mesh,
    /// This datacenter's server CA, which secures connections to its servers.
    Server,
}

/// The phase of a root's lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RootPhase {
    /// The root is in the trust bundle and signs issuers, but no leaves are issued under it yet.
    Prepared,
    /// Leaves are issued under the root. Each CA has at most one active root.
    Active,
    /// The root is still in the trust bundle, but no longer signs anything.
    Retired,
}

impl RootPhase {
    /// Returns the phase's name in lowercase.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Prepared => "prepared",
            Self::Active => "active",
            Self::Retired => "retired",
        }
    }
}

/// A private key that is encrypted with age to the servers and to the operator's recovery recipient.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedKey {
    /// The age file.
    pub ciphertext: Der,
    /// The node ID and age recipient of each server that can unseal the key, sorted by node ID.
    pub slots: Vec<(NodeId, String)>,
    /// The operator's recovery recipients, in the format of [`recovery_recipients`].
    pub recovery: Option<String>,
}

impl SealedKey {
    /// Returns whether the key is sealed to the server.
    pub fn has_slot(&self, node: NodeId) -> bool {
        self.slots.iter().any(|(slot, _)| *slot == node)
    }
}

/// A certificate for a root that is cross-signed by the previous root. It lets verifiers that trust only the previous
/// root accept chains under the new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Bridge")]
pub struct CrossCert {
    pub certificate: Der,
    /// The previous root, which signed the certificate.
    pub signed_by: KeyId,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// A root as its provider generated it, before it is published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRoot {
    /// The root's subject key identifier.
    pub id: KeyId,
    /// The CA provider that holds the private key.
    pub provider: String,
    /// The certificate, which is either self-signed or an intermediate under the operator's own CA.
    pub certificate: Der,
    /// The parent certificates that are served with the root, nearest first. Empty for a self-signed root.
    pub chain: Vec<Der>,
    pub key_kind: KeyKind,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The sealed private key, if the provider stores it in the replicated state.
    pub sealed_key: Option<SealedKey>,
}

impl NewRoot {
    /// Returns this root as a primary records it if it does not have the key.
    pub fn without_key(&self) -> Self {
        Self { provider: LOST_PROVIDER.into(), sealed_key: None, ..self.clone() }
    }

    pub fn is_key_lost(&self) -> bool {
        self.provider == LOST_PROVIDER
    }

    /// Returns the provider that generates this root's successor, unless an operator chooses another one.
    pub fn next_provider(&self) -> String {
        if self.is_key_lost() { BUILTIN.into() } else { self.provider.clone() }
    }
}

/// A trust anchor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// The certificate and key, as the provider generated them.
    pub material: NewRoot,
    pub phase: RootPhase,
    /// The number of the root's most recent activation, or zero if it was never active.
    pub activation: u64,
    /// The certificate with which the previous root cross-signed this one.
    pub cross_cert: Option<CrossCert>,
    /// The time at which the root entered its current phase.
    pub phase_since: Timestamp,
    /// The revision at which the root was published.
    pub created: Revision,
    pub modified: Revision,
}

/// The roots of one CA.
#[derive(Clone, Debug, Default)]
pub struct RootSet {
    pub(crate) roots: OrdMap<KeyId, Arc<Root>>,
    /// The number of the most recent activation. It never decreases.
    pub(crate) activation: u64,
}

impl RootSet {
    /// Returns the root under which leaves are issued.
    pub fn active(&self) -> Option<&Arc<Root>> {
        self.roots.values().find(|root| root.phase == RootPhase::Active)
    }

    pub fn find(&self, id: &KeyId) -> Option<&Arc<Root>> {
        self.roots.get(id)
    }

    /// Returns the trust bundle, which is every root that has not been pruned. The active root comes first, followed by
    /// the others in order of publication.
    pub fn bundle(&self) -> Vec<Arc<Root>> {
        let mut roots: Vec<_> = self.roots.values().cloned().collect();
        roots.sort_by_key(|root| (root.phase != RootPhase::Active, root.created, root.material.id));
        roots
    }

    /// Returns the number of the most recent activation.
    pub const fn activation(&self) -> u64 {
        self.activation
    }
}
