//! The keys by which the issuance log finds records.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use super::record::{Grant, Holder, HolderId, Issuance};
use crate::{
    id::Serial,
    spiffe::{Identity, Name},
};

/// A key that an index can read from a record, and therefore does not have to store.
pub(super) trait RecordKey: Clone + Ord + Hash {
    /// Returns `None` if the leaf has no such key.
    fn from_issuance(issuance: &Issuance) -> Option<Self>;

    /// Returns a short hash of the key. It may differ between builds, so no result or iteration order may depend on it.
    /// A client can find keys that collide.
    fn fingerprint(&self) -> u32 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        (hasher.finish() >> 32) as u32
    }
}

/// A leaf supersedes the previous leaf with the same key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RenewalKey(pub(super) Arc<Holder>, pub(super) Arc<Identity>);

/// The agent that holds a leaf.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct AgentKey(pub(super) Name);

impl RecordKey for RenewalKey {
    fn from_issuance(issuance: &Issuance) -> Option<Self> {
        Some(Self(issuance.holder.clone(), issuance.identity.clone()))
    }
}

impl RecordKey for AgentKey {
    fn from_issuance(issuance: &Issuance) -> Option<Self> {
        match &issuance.holder.id {
            HolderId::Agent(agent) => Some(Self(agent.clone())),
            HolderId::Login(_) | HolderId::Server(_) | HolderId::Pod(_) => None,
        }
    }
}

impl RecordKey for Serial {
    fn from_issuance(issuance: &Issuance) -> Option<Self> {
        Some(issuance.serial)
    }
}

impl RecordKey for Arc<Identity> {
    fn from_issuance(issuance: &Issuance) -> Option<Self> {
        Some(issuance.identity.clone())
    }
}

impl RecordKey for Arc<Grant> {
    fn from_issuance(issuance: &Issuance) -> Option<Self> {
        Some(issuance.grant.clone())
    }
}

impl RecordKey for Arc<Holder> {
    fn from_issuance(issuance: &Issuance) -> Option<Self> {
        Some(issuance.holder.clone())
    }
}
