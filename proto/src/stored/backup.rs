//! The header and trailer of `state.bin` in a backup. The envelopes between them hold state records, as in a Raft
//! snapshot. Users keep backups for years, so these types must never change: a new field needs a new envelope kind.

use carrack_authority::{
    id::{Digest, FeatureLevel},
    key::Der,
    spiffe::Name,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The header of a backup. The schema version of its envelope is the version of the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHead {
    /// The ID of the datacenter's Raft cluster.
    pub cluster: Uuid,
    pub datacenter: Name,
    /// The server that took the backup.
    pub server: Name,
    /// The index of the last Raft entry that the backup includes.
    pub index: u64,
    /// The server's Raft term when it took the backup.
    pub term: u64,
    pub taken_at: Timestamp,
    pub feature_level: FeatureLevel,
    /// The certificate of the active server CA root, whose key signs the backup.
    pub signer: Der,
}

/// The trailer of a backup, which authenticates the SHA-256 digest of all preceding bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSignature {
    /// One HMAC of the digest for each sealed secret in the backup, keyed with that secret. A forger can replace the
    /// signer, but then cannot keep any of the real secrets.
    pub proofs: Vec<Digest>,
    /// The signer's ECDSA signature of the digest and the proofs.
    pub signature: Vec<u8>,
}
