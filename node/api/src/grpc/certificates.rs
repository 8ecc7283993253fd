//! The `CertificatesService` gRPC service, which issues a leaf for a token and a CSR.

use std::{sync::Arc, time::Duration};

use carrack_agent::issue_error::{ERROR_CODE, FENCED, HALT_UNKNOWN, IssueError, NO_ROOM};
use carrack_authority::{
    access::acl::{Token, token::secret_digest},
    cluster::agent::Agent,
    issuance::HolderId,
    text::stable_text::{PERMISSION_DENIED, RATE_LIMITED},
};
use carrack_base::{identifiers::parse_uuid, tls::peer::PeerIdentity};
use carrack_client::error_reason::ERROR_REASON;
use carrack_http::implement_rpcs;
use carrack_ports::error_chain::format_chain;
use carrack_proto::server::{SignRequest, SignResponse, certificates_server};
use carrack_raft::AppliedState;
use carrack_server::{
    audit::trail::RequestTrail,
    context::ServerContext,
    issuance::service::{DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject},
};
use tokio::{sync::Semaphore, time::Instant};
use tonic::{
    Request, Response, Status,
    metadata::{MetadataMap, MetadataValue},
};

use super::agents::agent_process_id;
use crate::audited_rpc;

/// The maximum number of concurrent token lookups at the leader. An unauthenticated client can cause a round trip with
/// each random UUID.
pub(super) const TOKEN_LOOKUPS_MAX: usize = 64;
/// Timeout for looking up an unknown token at the leader.
pub(super) const TOKEN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The implementation of the `CertificatesService` gRPC service.
pub(super) struct CertificatesService {
    context: Arc<ServerContext>,
    lookups: Semaphore,
}

impl CertificatesService {
    pub(super) fn new(context: Arc<ServerContext>) -> Self {
        Self { context, lookups: Semaphore::new(TOKEN_LOOKUPS_MAX) }
    }

    /// Returns the caller's token. A token that is missing locally is looked up with a linearizable read, because a new
    /// token must work on every server immediately.
    async fn authenticate(&self, metadata: &MetadataMap) -> Result<Arc<Token>, Status> {
        let secret = token_secret(metadata).ok_or_else(|| {
            Status::unauthenticated(format!(
                "{PERMISSION_DENIED}a token is required in the metadata `x-consul-token` or `authorization: Bearer`"
            ))
        })?;
        let unknown = || issue_error_status(IssueError::token_not_found());
        let digest = secret_digest(&parse_uuid(secret).ok_or_else(unknown)?);

        let replica = &self.context.replica;
        let token_in = |applied: &AppliedState| {
            applied.state.access().acl().token_by_secret(&digest, replica.cluster_time()).cloned()
        };
        if let Some(token) = token_in(&replica.state()) {
            return Ok(token);
        }

        let permit = self.lookups.try_acquire();
        let _permit = permit.map_err(|_| Status::resource_exhausted(RATE_LIMITED))?;
        let read = replica.read_linearizable(Instant::now() + TOKEN_LOOKUP_TIMEOUT).await;
        let read = read.map_err(|error| {
            Status::unavailable(format!(
                "this server cannot determine whether the token exists: {}",
                format_chain(&error)
            ))
        })?;
        token_in(&read).ok_or_else(unknown)
    }
}

impl CertificatesService {
    /// Returns the agent if the caller is an agent that requests a leaf for a workload on its host.
    fn calling_agent<T>(&self, request: &Request<T>) -> Option<Arc<Agent>> {
        let key = request.extensions().get::<PeerIdentity>()?.agent_key?;
        self.context.replica.state().state.cluster().agent_by_key(&key).cloned()
    }

    /// Returns a leaf's slot: the label that distinguishes one holder's leaves for the same identity. If cloned agents
    /// share one key, the agent's process id is appended, so that their leaves do not supersede each other.
    fn slot(&self, requested: String, agent: Option<&Agent>, process: u64) -> Option<String> {
        let has_clone = agent.is_some_and(|agent| self.context.agent_feed.agents.is_cloned(&agent.public_key));
        let slot = if has_clone { format!("{requested}/{process:x}") } else { requested };
        (!slot.is_empty()).then_some(slot)
    }
}

fn token_secret(metadata: &MetadataMap) -> Option<&str> {
    if let Some(value) = metadata.get("x-consul-token") {
        return value.to_str().ok();
    }
    metadata.get("authorization")?.to_str().ok()?.strip_prefix("Bearer ")
}

impl certificates_server::Certificates for CertificatesService {
    implement_rpcs! {
        CertificatesService:
        sign(SignRequest) -> SignResponse;
    }
}

impl CertificatesService {
    async fn sign(&self, request: Request<SignRequest>) -> Result<Response<SignResponse>, Status> {
        let trail = audited_rpc::trail(&self.context, &request, audited_rpc::ISSUE);
        audited_rpc::finish(&self.context, &trail, self.issue(request, &trail).await)
    }

    async fn issue(
        &self,
        request: Request<SignRequest>,
        trail: &RequestTrail,
    ) -> Result<Response<SignResponse>, Status> {
        trail.set_secret(token_secret(request.metadata()).and_then(parse_uuid).as_ref());
        let token = self.authenticate(request.metadata()).await?;
        if let Some(peer) = request.extensions().get::<PeerIdentity>() {
            peer.slot.mark_authenticated();
        }

        let agent = self.calling_agent(&request);
        let process = agent_process_id(request.metadata());
        let SignRequest { csr, slot } = request.into_inner();
        let slot = self.slot(slot, agent.as_deref(), process);
        let holder = agent.map_or(HolderId::Login(token.accessor), |agent| HolderId::Agent(agent.node.clone()));
        let request = IssueRequest {
            subject: LeafSubject::Csr(csr.into()),
            granted: IssuanceCredential::Token(token),
            holder,
            slot,
            ttl: None,
            dns_names: DnsNameSelection::All,
        };

        let issued = self.context.issuance.service.issue(request).await.map_err(issue_error_status)?;
        Ok(Response::new(SignResponse {
            certificate: issued.certificate.as_bytes().to_vec().into(),
            chain: issued.chain.iter().map(|der| der.as_bytes().to_vec().into()).collect(),
            sequence: issued.sequence,
            revision: issued.index,
            named_at: issued.named_at.0,
        }))
    }
}

/// Adds carrack's machine-readable error code to the status metadata, as the HTTP API does in a header.
fn with_error_code(mut status: Status, code: &'static str) -> Status {
    status.metadata_mut().insert(ERROR_CODE, MetadataValue::from_static(code));
    status
}

/// Converts an issuance error into a gRPC status.
pub(super) fn issue_error_status(error: IssueError) -> Status {
    let text = error.to_string();
    match error {
        IssueError::InvalidRequest(_)
        | IssueError::CsrRefused(_)
        | IssueError::IdentityMismatch { .. }
        | IssueError::ForeignDnsName(_) => Status::invalid_argument(text),
        IssueError::PermissionDenied { reason, .. } => {
            let mut status = Status::permission_denied(text);
            if let Some(reason) = reason {
                status.metadata_mut().insert(ERROR_REASON, MetadataValue::from_static(reason.as_str()));
            }
            status
        }
        IssueError::RateLimited { .. } | IssueError::QuotaExceeded(_) => Status::resource_exhausted(text),
        IssueError::Halted => Status::failed_precondition(text),
        IssueError::Fenced(_) => with_error_code(Status::failed_precondition(text), FENCED),
        // Unlike a halt, this resolves without an operator, so use a status that clients retry.
        IssueError::HaltUnknown(_) => with_error_code(Status::unavailable(text), HALT_UNKNOWN),
        IssueError::NoDiskSpace(_) => with_error_code(Status::unavailable(text), NO_ROOM),
        IssueError::Unavailable(_) | IssueError::IssuerRefused(_) | IssueError::OutcomeUnknown => {
            Status::unavailable(text)
        }
    }
}
