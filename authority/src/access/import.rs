//! The records of a migration from Consul. The state tracks the imported objects, so that a repeated import can update
//! and delete them without touching any others.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    access::{
        acl::annotations::{AclObjectId, AnnotatedObject},
        intention::{Intention, IntentionKey, Party},
    },
    id::KeyId,
    time::Timestamp,
};

/// Maximum number of imported objects that a datacenter tracks.
pub const IMPORTED_MAX: usize = 2_000_000;

/// The progress of a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// The random ID of the latest import. Only that import may write.
    pub run: Uuid,
    /// The highest Raft index of Consul that was imported.
    pub consul_index: u64,
    /// The public keys of the roots under which Consul issues certificates.
    pub roots: BTreeSet<KeyId>,
    /// The longest `LeafCertTTL` that Consul had during any import.
    pub leaf_ttl: Duration,
    /// The time at which an operator confirmed that Consul has stopped.
    pub finished_at: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ImportKey {
    Acl(AclObjectId),
    Intention(IntentionKey),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportStatus {
    /// Each import overwrites the object with Consul's version.
    Tracked,
    /// The object is a token that was deleted in carrack. No import creates it again.
    Revoked,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportChange {
    Put(Arc<AnnotatedObject>),
    PutIntention(Arc<Intention>),
    /// Sets the order of a destination's sources.
    SourceOrder(Party, Arc<[Party]>),
    /// Deletes an imported object if it still exists, and stops tracking it.
    Delete(ImportKey),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportStep {
    /// Starts an import, and supersedes any that is still running.
    Begin(Arc<Migration>),
    /// Applies a batch of changes atomically.
    Apply { run: Uuid, changes: Vec<ImportChange> },
    /// Records that Consul has stopped. The imported objects stay tracked, because the operator may go back to Consul.
    Finish,
}
