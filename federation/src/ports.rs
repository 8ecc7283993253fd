//! The traits (ports) that this crate depends on: the local Raft log, the client for the primary datacenter, and the
//! signer that holds the root keys.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    Command, Outcome, State, WatchKey,
    federation::{Change, Cursor, Datacenter, DatacenterInfo, KnownServers, Table},
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision},
    key::{Der, PublicKey},
    levels::readers::PeerTooOld,
    roots::{mesh::ProxyReport, root::Root, rotation::RotationProgress},
    spiffe::Name,
    time::Timestamp,
    x509::{authority::SignedCertificate, csr::VerifiedIssuerCsr},
};
use futures::{future::BoxFuture, stream::BoxStream};
use tokio::time::Instant;

/// The Raft log of this datacenter.
pub trait Log: Send + Sync {
    /// Returns the state that this server has applied so far.
    fn state(&self) -> State;

    /// Returns the current cluster time.
    fn cluster_time(&self) -> Timestamp;

    /// Performs a linearizable read: returns the committed state, confirmed by a majority after this call started.
    fn confirmed_state(&self, within: Duration) -> BoxFuture<'_, Result<State, LogError>>;

    /// Waits until one of the tables changes after its given revision, or until the deadline.
    fn changed(&self, after: Vec<(WatchKey, Revision)>, deadline: Instant) -> BoxFuture<'_, ()>;

    /// Waits until this server has applied `index`. Returns `false` if the deadline passes first.
    fn applied(&self, index: u64, deadline: Instant) -> BoxFuture<'_, bool>;

    /// Returns the servers in this datacenter that have not responded for a while and are no longer waited for. Only
    /// meaningful on the leader.
    fn absent_servers(&self) -> BTreeSet<NodeId>;

    /// Computes a digest of the records in a replicated table. A fully synced secondary gets the same digest as the
    /// primary. Returns `None` if the table has no digest.
    ///
    /// The digest covers the records that expire after `ending_after`. With `None`, it covers those that never expire.
    /// The computation does not block the async runtime.
    fn digest(&self, state: State, table: Table, ending_after: Option<Timestamp>) -> BoxFuture<'_, Option<Digest>>;

    /// Proposes a command, and returns its outcome once this server has applied it.
    fn propose(&self, command: Command, within: Duration) -> BoxFuture<'_, Result<Outcome, LogError>>;
}

/// A failed read from or write to the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LogError(pub String);

/// One message from the primary on a table's replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationMessage {
    pub change: Change,
    /// The replication cursor after this change.
    pub to: Cursor,
    /// Whether the secondary is fully caught up after this message.
    pub is_all: bool,
    /// The primary's log revision when it sent the message.
    pub primary_revision: Revision,
    /// The primary's digests of the table, which the secondary compares with its own [`Log::digest`] results. Set only
    /// periodically, on messages without changes.
    pub digests: TableDigests,
}

/// The primary's digests of a table, which a secondary compares with its own replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableDigests {
    /// The digest of the records that never expire.
    pub permanent: Option<Digest>,
    /// A cutoff time and the digest of the records that expire after it. Each datacenter drops earlier records
    /// according to its own clock.
    pub expiring: Option<(Timestamp, Digest)>,
}

/// A secondary's request for the primary to sign an issuer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerSigningRequest {
    /// The server that generated the key.
    pub node: NodeId,
    /// The name of the server that generated the key.
    pub node_name: Name,
    /// The root that should sign the issuer.
    pub root: KeyId,
    /// The PKCS#10 CSR.
    pub csr: Der,
}

/// The information that a secondary reports about itself to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The datacenter's identity, WAN addresses and server CA roots.
    pub facts: DatacenterInfo,
    /// The datacenter's server list.
    pub servers: KnownServers,
    /// The datacenter's feature level.
    pub reads: FeatureLevel,
    /// The pending namespace deletions that the datacenter confirms. It no longer issues certificates in these
    /// namespaces.
    pub deleted_namespaces: Vec<Name>,
    /// The JWT-SVID signing keys that the datacenter now publishes and has not yet confirmed to the primary.
    pub jwt_keys: Vec<KeyId>,
    /// The longest SPIFFE bundle refresh hint (polling interval) among the datacenter's servers that federated trust
    /// domains poll.
    pub refresh_hint: Option<Duration>,
    /// The datacenter's revoked servers that never had the key of one of the announced server CA roots.
    pub revoked_servers_without_ca_key: BTreeSet<NodeId>,
}

/// An open replication stream for one table.
pub struct ReplicationStream {
    /// The address of the server in the primary that sends the stream.
    pub server: String,
    /// The replication messages received from the primary.
    pub messages: BoxStream<'static, Result<ReplicationMessage, WanError>>,
}

/// A secondary's client for the primary datacenter.
pub trait PrimaryPort: Send + Sync {
    /// Opens a replication stream for a table, starting at the cursor `from`. `reads` is this datacenter's feature
    /// level.
    fn watch_table<'a>(
        &'a self,
        primary: &'a Datacenter,
        table: Table,
        from: Cursor,
        reads: FeatureLevel,
    ) -> BoxFuture<'a, Result<ReplicationStream, WanError>>;

    /// Reports that a server in the primary has stopped sending on a stream. If the client is still using that server,
    /// the next request goes to another one.
    fn avoid_server(&self, primary: &Datacenter, server: &str);

    /// Requests a signed issuer certificate.
    fn sign_issuer<'a>(
        &'a self,
        primary: &'a Datacenter,
        request: IssuerSigningRequest,
    ) -> BoxFuture<'a, Result<Der, WanError>>;

    /// Reports this datacenter's addresses, server CA roots and server list.
    fn announce<'a>(
        &'a self,
        primary: &'a Datacenter,
        announcement: Announcement,
    ) -> BoxFuture<'a, Result<(), WanError>>;

    /// Reports this datacenter's root rotation status, with its proxy certificates in the same state.
    fn report_rotation_status<'a>(
        &'a self,
        primary: &'a Datacenter,
        progress: RotationProgress,
        proxies: ProxyReport,
    ) -> BoxFuture<'a, Result<(), WanError>>;

    /// Requests that this server's JWT-SVID signing key be published in every datacenter.
    fn publish_jwt_key<'a>(&'a self, primary: &'a Datacenter, key: PublicKey) -> BoxFuture<'a, Result<(), WanError>>;
}

/// A failed request to another datacenter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WanError {
    /// None of the datacenter's servers could be reached.
    #[error("datacenter `{datacenter}` cannot be reached: {reason}")]
    Unreachable {
        datacenter: Name,
        /// Each server's address with its error.
        reason: String,
    },
    /// A server is reachable, but one side does not accept the other's certificate.
    #[error("the TLS handshake with datacenter `{datacenter}` failed: {reason}")]
    Tls {
        datacenter: Name,
        /// Each server's address with its TLS error.
        reason: String,
    },
    /// The datacenter rejected the request.
    #[error("datacenter `{datacenter}` rejected the request: {reason}")]
    Refused { datacenter: Name, reason: String },
    /// The datacenter is overloaded and did not process the request.
    #[error("datacenter `{datacenter}` is busy: {reason}")]
    Busy { datacenter: Name, reason: String },
    /// The primary's feature level is too low, so the request was not sent.
    #[error(transparent)]
    TooOld(PeerTooOld),
    /// The datacenter's response is malformed.
    #[error("datacenter `{datacenter}` sent a response that cannot be read: {reason}")]
    Unreadable { datacenter: Name, reason: String },
}

/// An error whose type is defined by a port's implementation. This crate only displays it, without its sources.
pub type PortError = Box<dyn std::error::Error + Send + Sync>;

/// The signer in the primary that has access to the root keys.
pub trait IssuerSigner: Send + Sync {
    /// Signs an issuer for a server in another datacenter.
    fn sign<'a>(&'a self, root: &'a Root, issuer: IssuerToSign) -> BoxFuture<'a, Result<SignedCertificate, PortError>>;
}

/// The parameters for signing an issuer for a server in another datacenter.
#[derive(Clone, Debug)]
pub struct IssuerToSign {
    /// The verified CSR.
    pub csr: VerifiedIssuerCsr,
    /// The server's datacenter.
    pub datacenter: Name,
    /// The server's name.
    pub server: Name,
    /// The signing time.
    pub now: Timestamp,
    /// The maximum lifetime of the issuer.
    pub ttl: Duration,
}
