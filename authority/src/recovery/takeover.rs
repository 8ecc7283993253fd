//! The records of a takeover: a datacenter that was recovered from a backup, or promoted to primary, continues the work
//! of lost servers. Its state may be older than that of the secondaries, which hand back what it lacks.
//! docs/internals/takeover.md describes the protocol.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::history::{LogPosition, PrimaryHistory};
use crate::{
    access::acl::AccessorId,
    cluster::member::Member,
    federation::{CaTable, DatacenterInfo, EmergencyControls, KnownServers, Page, RemoteIssuer},
    id::{Digest, KeyId, NodeId, Revision},
    revocation::{
        Revocation, RevokedIssuer,
        exposure::{CrossSignature, RemovedDatacenter, RevokedServer},
        tombstone::Tombstone,
    },
    roots::root::{NewRoot, SealedKey},
    spiffe::Name,
    time::Timestamp,
};

/// How long the leader of a recovered datacenter waits for the other datacenters before it serves clients. A secondary
/// that can reach it connects within 10 s.
pub const HANDBACK_HOLD_MAX: Duration = Duration::from_secs(30);
/// The advice for a primary that a handback has left without a management token.
pub const NO_MANAGEMENT_TOKEN: &str = "no management token is left, because those in this datacenter's state were deleted \
    later. To create one, run `carrack acl bootstrap` on a server's machine, and follow its instructions for the file \
    acl-bootstrap-reset";
/// Number of finished takeovers whose lost servers are remembered.
pub const FORMER_TAKEOVERS_MAX: usize = 8;

/// A takeover whose lost servers may still return, or whose secondaries have not all handed back their records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    pub lost: LostServers,
    /// The addresses at which the lost servers are fenced if they return.
    pub addresses: Vec<String>,
    pub at: Timestamp,
    /// The revision of the takeover. Records that were created before it came from the lost servers.
    pub revision: Revision,
    /// The roots under which the lost servers can sign.
    pub roots: BTreeSet<KeyId>,
    /// How much of the lost primary's log this datacenter's state includes.
    pub position: ReplicaPosition,
    /// Whether an operator has confirmed that the lost servers cannot return.
    pub is_dismissed: bool,
}

/// This datacenter's latest declared return to an older state: `go-on-alone`, `--all-restored`, or a recovery from a
/// backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    pub at: Timestamp,
    pub revision: Revision,
    /// In a primary, the position up to which its log survived the rollback.
    pub position: Option<LogPosition>,
    /// The awaited secondaries whose positions may be in the part of the log that this datacenter has written again.
    /// Their handbacks adopt no roots, and delete tokens only by tombstone.
    pub secondaries: BTreeSet<Name>,
}

/// The servers that a takeover replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LostServers {
    /// All servers of this datacenter, which was recovered from a backup. The certificate is `None` if the backup had
    /// no succession key.
    Own(Option<GenerationCertificate>),
    /// The servers of the former primary, identified by its name and cluster ID.
    Primary(Name, Uuid),
}

/// The proof that a datacenter was recovered from a backup. Only the holder of a recovery key can sign it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationCertificate {
    /// The ID of the recovered server. Every server with a lower ID belongs to an earlier generation.
    pub first_node: NodeId,
    /// The succession key's ECDSA signature of [`Self::message`].
    pub signature: Vec<u8>,
}

impl GenerationCertificate {
    /// Returns the bytes to sign. They are not valid DER, so the signature cannot be reused in an X.509 certificate.
    pub fn message(cluster: &Uuid, first_node: NodeId) -> Vec<u8> {
        [&b"carrack generation v1\0"[..], cluster.as_bytes(), &first_node.0.to_be_bytes()].concat()
    }
}

/// The revisions in a primary's log up to which a copy of its CA table and its token table is complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPosition {
    pub ca: Revision,
    pub tokens: Revision,
}

/// One part of the records that a secondary hands back to a primary that has taken over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandbackPart {
    /// The roots and emergency controls as the lost primary last sent them, at the revision `position`.
    Ca {
        position: Revision,
        table: Box<CaTable>,
        controls: EmergencyControls,
    },
    /// Issuers of the secondary's servers.
    Issuers(Vec<RemoteIssuer>),
    RevokedIssuers(Vec<RevokedIssuer>),
    Revocations(Vec<Revocation>),
    /// The accessor and secret digest of every global token in `page`, at the revision `position`.
    Tokens {
        position: Revision,
        page: Page,
        tokens: Vec<(AccessorId, Digest)>,
    },
    /// The last part, with the secondary's current addresses, server CA and servers.
    Done(Box<DatacenterInfo>, KnownServers),
    /// The cross-signatures that the secondary knows. This part is sent first.
    CrossSignatures(Vec<CrossSignature>),
    /// A datacenter that the lost primary had removed or revoked.
    RemovedDatacenter(Box<RemovedDatacenter>),
    RevokedServers(Vec<RevokedServer>),
    Tombstones(Vec<Tombstone>),
    History(PrimaryHistory),
    /// The datacenters whose promotion is forbidden, if the secondary may know of more than the primary.
    ForbiddenPromotions(BTreeSet<Name>),
}

/// The place from which a root's key becomes available again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootKeyLocation {
    /// The key itself, sealed to the servers.
    Sealed(SealedKey),
    /// The ID of the external provider that holds the key.
    Provider(String),
}

/// The inputs for recovering a datacenter from a backup.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// The Raft index of the recovered state. It must exceed every index that the lost servers have used.
    pub index: u64,
    pub now: Timestamp,
    /// The only server of the recovered datacenter. Its ID must exceed every ID that the lost servers have assigned.
    pub member: Member,
    /// The root that replaces all roots of the server CA.
    pub server_root: NewRoot,
    pub certificate: Option<GenerationCertificate>,
    /// Roots that were published after the backup, and that must stay trusted.
    pub later_roots: Vec<NewRoot>,
}
