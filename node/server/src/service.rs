//! The operations that an operator or a workload requests, independent of the protocol. Their rules therefore hold for
//! every caller. A service writes only through its [`Session`], which authorizes and audits each command.

pub mod acl;
pub mod acme;
pub mod address_warnings;
pub mod agent_settings;
pub mod ca_config;
pub mod ca_status;
pub mod catalog;
pub mod client_hosts;
pub mod compromise;
pub mod crl;
pub mod diagnosis;
mod error;
pub mod import;
pub mod intention;
pub mod issuer_withdrawal;
pub mod leaf_revocation;
pub mod live_traffic;
pub mod login;
pub mod mtls_status;
pub mod omissions;
pub mod parties;
pub mod pattern_warnings;
pub mod people;
pub mod promotion;
pub mod restore;
pub mod rotation;
pub mod service_names;
pub mod switchover;

use std::sync::Arc;

use carrack_authority::{Command, State, access::acl::AccessorId, spiffe::Name, time::Timestamp};
use carrack_base::identifiers::parse_uuid;
use carrack_raft::{AppliedState, ProposalResult};
use futures::future::BoxFuture;
use uuid::Uuid;

pub use self::error::ServiceError;
use crate::{audit::trail::RequestTrail, context::ServerContext, keys::RootKeys};

/// One request of an authenticated caller. Every method checks the caller's permission again.
pub trait Session: Sync {
    fn server(&self) -> &Arc<ServerContext>;

    /// Returns the request's entry in the audit log.
    fn trail(&self) -> &RequestTrail;

    /// Reads the committed state. Writes must be based on this view.
    fn committed_view(&self) -> BoxFuture<'_, Result<SessionView, ServiceError>>;

    /// Authorizes a command against the object that it changes, proposes it with the caller as its audit actor, and
    /// waits for its outcome.
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ProposalResult, ServiceError>>;

    /// Waits until this server has applied the log entry at `index`. Returns an earlier state on timeout.
    fn latest_state_after(&self, index: u64) -> BoxFuture<'_, Arc<AppliedState>>;

    /// Returns the current cluster time.
    fn now(&self) -> Timestamp {
        self.server().replica.cluster_time()
    }
}

/// A request to one of the few routes that may use the root keys.
pub trait RootSession: Session {
    fn root_keys(&self) -> &RootKeys;
}

/// One version of the replicated state, in which the caller has the permission for its request.
pub struct SessionView {
    pub applied: Arc<AppliedState>,
    /// The caller's token, unless the caller is anonymous.
    pub accessor: Option<AccessorId>,
}

impl SessionView {
    pub fn state(&self) -> &State {
        &self.applied.state
    }
}

/// Generates a random version 4 UUID (RFC 9562 section 5.4).
pub fn random_uuid(server: &ServerContext) -> Uuid {
    let mut bytes = [0; 16];
    server.entropy.fill(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}

/// Parses an ID. The error does not echo the input, because users paste secrets where accessor IDs belong.
pub fn parse_id(what: &str, text: &str) -> Result<Uuid, ServiceError> {
    parse_uuid(text).ok_or_else(|| ServiceError::Invalid(format!("the {what} is not a UUID")))
}

/// Parses a service name. A name without a namespace belongs to `namespace`.
pub fn parse_service(what: &str, text: &str, namespace: &Name) -> Result<Name, ServiceError> {
    let name = carrack_base::identifiers::parse_service(what, text, namespace);
    name.map_err(|error| ServiceError::Invalid(error.to_string()))
}

/// Parses the namespace of a stored object.
pub fn parse_namespace(name: &str) -> Result<Name, ServiceError> {
    Name::parse_namespace(name).map_err(|error| ServiceError::Internal(format!("a stored object is invalid: {error}")))
}
