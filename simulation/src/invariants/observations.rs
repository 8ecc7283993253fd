//! The events that are reported to the invariants: entries that servers apply, snapshots that they install, and client
//! requests and responses. Events are queued until the simulation driver's next check, so invariants never run inside a
//! simulated host.

use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use carrack_authority::{
    State,
    access::acl::AccessorId,
    command::Entry,
    id::{KeyId, Serial},
    key::Der,
    outcome::Outcome,
};
use carrack_base::telemetry::labels::Port;
use carrack_client::status::StatusResponse;
use carrack_proto::stored::{self, Kind, Schema};
use carrack_raft::ports::ApplyObserver;
use sha2::{Digest, Sha256};

use crate::{
    trace::{EventDetail, Kind as Event},
    workloads::Credential,
    world::{PRIMARY, kubernetes::TokenGroundTruth, shared::RunContext},
};

/// The length of an entry's truncated digest. It is long enough to rule out accidental collisions.
pub const DIGEST_BYTES: usize = 16;

/// A log entry that a server applied, with the state before and after it.
#[derive(Clone, Debug)]
pub struct AppliedEntry {
    /// The server's host.
    pub host: Arc<str>,
    /// The entry's index.
    pub index: u64,
    /// The entry's commands and timestamp.
    pub commands: Arc<Entry>,
    /// The outcome of each command.
    pub outcomes: Arc<[Outcome]>,
    /// The digest of the commands and their outcomes.
    pub digest: [u8; DIGEST_BYTES],
    /// The state before the entry was applied.
    pub before: State,
    /// The state after the entry was applied.
    pub after: State,
}

/// A state that a server loaded from a snapshot.
#[derive(Clone, Debug)]
pub struct InstalledSnapshot {
    /// The server's host.
    pub host: Arc<str>,
    /// The index of the last entry that the snapshot covers.
    pub index: u64,
    /// The state in the snapshot.
    pub state: State,
    /// Whether the process loaded this state at startup.
    pub is_start: bool,
}

/// A query about whether one service may connect to another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionQuery {
    /// The service that connects.
    pub source: String,
    /// The service that receives the connection.
    pub destination: String,
    /// The serial number of the source's certificate, if the query includes it.
    pub serial: Option<Serial>,
}

/// A successful login through the Kubernetes auth method.
#[derive(Clone, Debug)]
pub struct Login {
    /// The name of the Kubernetes service account. Its binding rule grants access to the service of the same name.
    pub service: String,
    /// The services that the resulting ACL token grants.
    pub granted: Vec<String>,
    /// Kubernetes' own record of the presented token, or `None` if Kubernetes did not sign it.
    pub truth: Option<TokenGroundTruth>,
    /// When the login was requested, in simulated microseconds.
    pub requested_at: u64,
}

/// A verifier's decision on a stolen credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The verifier accepted the credential.
    Accepted,
    /// The verifier rejected the credential because of a revocation.
    Revoked,
}

/// An action that a client performed, or a result that it received.
#[derive(Clone, Debug)]
pub enum ClientEvent {
    /// A client received an API response.
    ResponseReceived {
        /// A description of the response, for violation messages.
        what: String,
        /// The response body.
        body: Bytes,
    },
    /// A client is about to request a leaf.
    LeafRequested {
        /// The requested identity.
        identity: String,
    },
    /// A client received a leaf from a server.
    LeafReceived {
        /// The number of the datacenter that got the request.
        datacenter: usize,
        /// The requested identity.
        identity: String,
        /// The leaf certificate.
        certificate: Der,
        /// When the request was sent, in simulated microseconds.
        requested_at: u64,
    },
    /// A client received a leaf from an agent. Only the first delivery of each leaf is reported.
    AgentLeafReceived {
        /// The number of the agent's datacenter.
        datacenter: usize,
        /// The requested identity.
        identity: String,
        /// The leaf certificate.
        certificate: Der,
    },
    /// A client received a successful response from an agent.
    AgentResponded {
        /// The number of the agent's datacenter.
        datacenter: usize,
        /// The agent's host.
        agent: String,
        /// A description of the requested resource.
        what: String,
        /// The ACL token that the client presented, if it is one of the tokens that the workload deletes.
        token: Option<AccessorId>,
        /// When the request was sent, in simulated microseconds.
        requested_at: u64,
    },
    /// A server or an agent decided whether a connection is allowed.
    Authorized {
        /// The number of the responder's datacenter.
        datacenter: usize,
        /// The responder's host.
        host: String,
        /// The connection that the client asked about.
        question: ConnectionQuery,
        /// Whether the connection was allowed.
        is_allowed: bool,
        /// The reason given in the response.
        reason: String,
        /// When the request was sent, in simulated microseconds.
        requested_at: u64,
    },
    /// A proxy relayed data to an upstream.
    UpstreamReached {
        /// The number of the agent's datacenter.
        datacenter: usize,
        /// The host of the proxy and its agent.
        host: String,
        /// The serial number of the upstream's certificate.
        serial: Serial,
        /// When the proxy sent the data, minus the time that a proxy may take to apply an update from its agent.
        sent_at: u64,
    },
    /// A program received a response through an upstream that names datacenters.
    DatacenterReached {
        /// The number of the datacenter of the instance that responded.
        datacenter: usize,
        /// The host of the program and its proxy.
        host: String,
        /// The upstream's datacenters.
        named: Vec<String>,
    },
    /// An ACME client received a response to a signed request.
    AcmeResponse {
        datacenter: usize,
        /// The nonce of the request.
        nonce: String,
        is_accepted: bool,
    },
    /// A program in a pod's cgroup received a decision from an agent's socket.
    PodDecided {
        /// The number of the agent's datacenter.
        datacenter: usize,
        /// The Kubernetes node on which the agent runs.
        agent_node: String,
        pod: Box<crate::world::kubernetes::ScheduledPod>,
        /// The SPIFFE IDs that the program received. Empty if it was refused.
        identities: Vec<String>,
    },
    /// A blocking query on a destination's intentions returned.
    BlockingQueryReturned {
        /// The number of the server's datacenter.
        datacenter: usize,
        /// The server's host.
        host: String,
        /// The destination service.
        destination: String,
        /// The index in the blocking query's request. The query waits for a change after this index.
        after: u64,
        /// The index that the server returned in the blocking query's response.
        index: u64,
    },
    /// A client received a secret, such as a token's.
    SecretReceived {
        /// A description of the secret, for violation messages.
        what: String,
        /// The secret in binary form.
        bytes: Vec<u8>,
        /// The secret in text form.
        text: String,
    },
    /// A client has generated an ACL token secret that it sends only to the primary datacenter.
    PrimarySecretChosen(uuid::Uuid),
    /// A pod has logged in through the Kubernetes auth method.
    LoggedIn {
        /// The number of the pod's datacenter.
        datacenter: usize,
        /// The details of the login.
        login: Box<Login>,
    },
    /// A server has signed a JWT-SVID.
    JwtSigned {
        /// The key ID in the JWT's header.
        key: KeyId,
    },
    /// The operator received the response to a request to halt or resume issuance.
    HaltAcknowledged {
        /// The number of the datacenter.
        datacenter: usize,
        /// Whether issuance is now halted.
        is_halted: bool,
    },
    /// The operator is about to request that issuance resumes.
    ResumeRequested {
        /// The number of the datacenter.
        datacenter: usize,
    },
    /// A server, agent or TLS verifier accepted or rejected a stolen credential that the simulated attacker presented.
    StolenCredentialChecked {
        /// The name of the verifier.
        verifier: String,
        /// The stolen credential that the attacker presented.
        credential: Credential,
        /// Whether the verifier accepted the credential or rejected it as revoked.
        verdict: Verdict,
    },
    /// The simulated attacker fetched the status report from the leader of the primary datacenter.
    StatusRead {
        /// The index that the leader had applied before the request.
        index: u64,
        /// The leader's status report.
        status: Box<StatusResponse>,
    },
}

impl ClientEvent {
    /// Returns the datacenter that the event concerns, or `None` if it concerns all datacenters.
    pub const fn datacenter(&self) -> Option<usize> {
        match self {
            Self::LeafReceived { datacenter, .. }
            | Self::AgentLeafReceived { datacenter, .. }
            | Self::AgentResponded { datacenter, .. }
            | Self::Authorized { datacenter, .. }
            | Self::UpstreamReached { datacenter, .. }
            | Self::DatacenterReached { datacenter, .. }
            | Self::PodDecided { datacenter, .. }
            | Self::AcmeResponse { datacenter, .. }
            | Self::BlockingQueryReturned { datacenter, .. }
            | Self::LoggedIn { datacenter, .. }
            | Self::HaltAcknowledged { datacenter, .. }
            | Self::ResumeRequested { datacenter } => Some(*datacenter),
            Self::StolenCredentialChecked { .. } | Self::StatusRead { .. } => Some(PRIMARY),
            Self::ResponseReceived { .. }
            | Self::LeafRequested { .. }
            | Self::SecretReceived { .. }
            | Self::PrimarySecretChosen(_)
            | Self::JwtSigned { .. } => None,
        }
    }

    /// Creates the event for a received token secret, which is normally a UUID.
    pub fn secret(what: &str, text: &str) -> Self {
        let bytes = uuid::Uuid::parse_str(text).map(|secret| secret.as_bytes().to_vec());
        // If a secret is not a UUID, the leak checks search only for its text form.
        let bytes = bytes.unwrap_or_else(|_| text.as_bytes().to_vec());
        Self::SecretReceived { what: what.into(), bytes, text: text.into() }
    }
}

/// Plaintext that one server sent to another over TLS and that may contain a private key.
#[derive(Clone, Debug)]
pub struct PeerTraffic {
    /// The sending server's host.
    pub host: Arc<str>,
    /// The listening port of the connection, regardless of which side opened it.
    pub port: Port,
    /// The plaintext, prefixed with the tail of the previous write so that a key split across two writes is found.
    pub bytes: Bytes,
}

/// Any event that is reported to the invariants.
#[derive(Clone, Debug)]
pub enum Observation {
    /// See [`AppliedEntry`].
    Applied(Box<AppliedEntry>),
    /// See [`InstalledSnapshot`].
    Installed(Box<InstalledSnapshot>),
    /// See [`ClientEvent`].
    Client(ClientEvent),
    /// See [`PeerTraffic`].
    Peer(PeerTraffic),
}

/// Returns the digest of an entry's commands and their outcomes.
pub fn digest_of(commands: &Entry, outcomes: &[Outcome]) -> [u8; DIGEST_BYTES] {
    let bytes = stored::encode(Kind::Commands, Schema::FIRST, &(commands, outcomes));
    let hash = Sha256::digest(bytes.expect("failed to encode an applied log entry"));
    *hash.first_chunk().expect("the SHA-256 digest is shorter than DIGEST_BYTES")
}

/// An observer that reports the entries and snapshots that one server process applies.
pub struct Observer {
    host: Arc<str>,
    shared: Arc<RunContext>,
    last: Mutex<State>,
    has_started: AtomicBool,
}

impl Observer {
    /// Creates the observer for one server process.
    pub fn new(host: &str, shared: Arc<RunContext>) -> Self {
        Self { host: host.into(), shared, last: Mutex::default(), has_started: AtomicBool::new(false) }
    }

    fn replace_state(&self, state: &State) -> State {
        std::mem::replace(&mut *self.last.lock().unwrap_or_else(PoisonError::into_inner), state.clone())
    }
}

impl ApplyObserver for Observer {
    fn applied(&self, index: u64, commands: &Entry, outcomes: &[Outcome], after: &State) {
        self.shared.counts().applied += 1;
        self.shared.check_kill_trigger(&self.host, commands);

        let digest = digest_of(commands, outcomes);
        let short = hex::encode(&digest[..4]);
        let text = format!("{index}: {} outcomes, {short}", outcomes.len());
        self.shared.note_detail(&self.host, Event::Applied, EventDetail::Index(index), text);

        self.shared.observe(Observation::Applied(Box::new(AppliedEntry {
            host: self.host.clone(),
            index,
            commands: Arc::new(commands.clone()),
            outcomes: outcomes.into(),
            digest,
            before: self.replace_state(after),
            after: after.clone(),
        })));
    }

    fn installed(&self, index: u64, state: &State) {
        let is_start = !self.has_started.swap(true, Ordering::Relaxed);
        let how = if is_start { "starts" } else { "installs a snapshot" };
        self.shared.note(&self.host, Event::Applied, format!("{how} at {index}"));

        self.replace_state(state);
        let host = self.host.clone();
        let state = state.clone();
        self.shared.observe(Observation::Installed(Box::new(InstalledSnapshot { host, index, state, is_start })));
    }
}
