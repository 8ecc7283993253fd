//! The `AgentsService` gRPC service. An agent joins with a token, gets its own certificates, and subscribes to the
//! state that its workloads need.

mod crls;
mod instance_reports;
mod large_updates;
pub(super) mod pod_restrictions;
mod readable_topics;
pub(super) mod response_body;
mod revoked_leaves;
mod stream;
mod token_lookups;

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::http::StatusCode;
use carrack_authority::{
    Command, Outcome, Rejection,
    access::{
        acl::token::agent_secret_digest,
        traffic::{DECIDER_BYTES_MAX, FLOWS_PER_REPORT_MAX},
    },
    audit::Actor,
    cluster::agent::Agent,
    id::FeatureLevel,
    issuance::{HolderId, RELEASE_BATCH_MAX},
    levels::readers::{PeerTooOld, Reader},
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    x509::csr::{CsrLimits, VerifiedCsr},
};
use carrack_base::{http_date, log, tls::peer::PeerIdentity};
use carrack_http::{error::HttpError, implement_rpcs, rpcs::RpcStream};
use carrack_proto::{
    agent::{
        Caller, CrlAdmission, CrlSubscriber, FollowRequest, FollowResponse, InstancePage, JoinRequest, LeaveRequest,
        LoggedIn, Nothing, OwnCertificate, PodCaller, RenewRequest, ReportResult, Traffic, agents_server,
    },
    convert::{
        agent::{NODE_KEY, PROCESS_KEY, READS_KEY, traffic_from_wire},
        mesh,
    },
};
use carrack_raft::ProposeError;
use carrack_server::{
    agent_feed::{AgentFeedContext, shared_messages::bundle},
    audit::trail::{AuditAction, RequestTrail},
    context::ServerContext,
    issuance::service::{DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject, missing_issuer_reason},
    reconciler::PROPOSE_TIMEOUT,
    service::{
        ServiceError,
        login::{
            leave::release_commands,
            node_pods::log_in_pod,
            pod_agent::require_host_agent,
            unix::{HostProgram, log_in_program},
        },
    },
};
use tokio::{sync::Semaphore, time::Instant};
use tonic::{Request, Response, Status, Streaming, metadata::MetadataMap};

use self::pod_restrictions::{PodQuotas, check_own_certificates, pod_of, retain_own_traffic};
use super::certificates::{TOKEN_LOOKUP_TIMEOUT, TOKEN_LOOKUPS_MAX, issue_error_status};
use crate::{
    audited_rpc,
    http::{ApiState, login::rpc_session},
};

/// How long opening an agent's stream waits for the agent's feature level to be committed.
const RECORD_LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The label (slot) that distinguishes an agent's own certificate from the leaves that it holds for workloads.
const OWN_SLOT: &str = "agent";

/// The implementation of the `AgentsService` gRPC service.
pub(super) struct AgentsService {
    context: Arc<ServerContext>,
    api_state: Arc<ApiState>,
    lookups: Arc<Semaphore>,
    large_updates: Arc<large_updates::LargeUpdates>,
    crl_reports: Semaphore,
    report_reader: instance_reports::ReportReader,
    pod_quotas: Arc<PodQuotas>,
}

impl AgentsService {
    pub(super) fn new(context: Arc<ServerContext>, api_state: Arc<ApiState>) -> Self {
        Self {
            context,
            api_state,
            lookups: Arc::new(Semaphore::new(TOKEN_LOOKUPS_MAX)),
            large_updates: Arc::default(),
            crl_reports: Semaphore::new(crls::REPORTS_MAX),
            report_reader: instance_reports::ReportReader::new(),
            pod_quotas: Arc::new(PodQuotas::new()),
        }
    }

    /// Rejects an unknown token before the server verifies or commits anything for the request.
    async fn authenticate(&self, secret: &[u8]) -> Result<(), Status> {
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        let read = self.context.replica.read_linearizable(deadline).await;
        let read = read.map_err(|error| Status::unavailable(error.to_string()))?;

        match read.state.cluster().agent_token(&agent_secret_digest(secret)) {
            Some(_) => Ok(()),
            None => {
                Err(rejection_status(&Rejection::AgentTokenRefused { reason: "it is unknown or has expired".into() }))
            }
        }
    }

    /// Refuses a join that cannot get its certificate until a lost root is replaced. The replacing rotation would
    /// otherwise wait for the admitted agent, which cannot connect without that certificate.
    fn check_not_awaiting_new_root(&self) -> Result<(), Status> {
        let state = &self.context.replica.state().state;
        let is_key_lost = state.roots().mesh().active().is_some_and(|root| root.material.is_key_lost());

        if is_key_lost && self.context.issuance.service.issuer().is_none() {
            let reason = missing_issuer_reason(state, self.context.identity.node);
            return Err(Status::unavailable(format!("this server has {reason}")));
        }
        Ok(())
    }

    async fn admit(&self, command: Command, trail: &RequestTrail) -> Result<(), Status> {
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        let proposed = trail.propose(&self.context, command, deadline).await.map_err(|error| match error {
            ProposeError::Overloaded => Status::resource_exhausted(error.to_string()),
            error => Status::unavailable(format!("{error}; it is safe to retry the request")),
        })?;

        let index = proposed.index;
        match proposed.outcome.into_result() {
            Ok(Outcome::Done) => {
                // Wait until the entry is applied locally, because the certificate request is first checked against the
                // local state.
                self.context.replica.wait_index(index, deadline).await;
                Ok(())
            }
            Ok(other) => Err(Status::internal(format!(
                "unexpected result of admitting an agent: {}",
                carrack_authority::text::error_text::variant_words(&other)
            ))),
            Err(rejection) => Err(rejection_status(&rejection)),
        }
    }

    /// Records the highest feature level that an agent supports. This commits once after each upgrade of the agent.
    /// After a failure, the agent's next stream tries again.
    async fn record_level(&self, agent: &Agent, reads: FeatureLevel) {
        let update =
            self.context.replica.state().state.cluster().reader_level_update(Reader::Agent(agent.public_key), reads);
        let Some(command) = update else { return };

        let proposed = self.context.replica.propose(command, Instant::now() + RECORD_LEVEL_TIMEOUT).await;
        let outcome = proposed
            .map_err(|error| error.to_string())
            .and_then(|proposed| proposed.outcome.into_result().map_err(|rejection| rejection.to_string()));
        if let Err(reason) = outcome {
            log::info!(agent = %agent.node, %reads, %reason, "cannot record the feature level of an agent");
        }
    }

    /// Issues the agent's own certificate. The certificate is returned only after its record is committed.
    async fn issue_agent_certificate(&self, node: &Name, csr: Vec<u8>) -> Result<Response<OwnCertificate>, Status> {
        let pod = self.context.replica.state().state.cluster().pod_of_agent(node).cloned();
        let _pod_permit = self.pod_quotas.renewals.try_acquire(pod.as_ref())?;
        if pod.is_some() {
            check_own_certificates(&self.context.replica.state().state, node)?;
        }

        let granted = IssuanceCredential::Agent(node.clone());
        let holder = HolderId::Agent(node.clone());
        let slot = Some(OWN_SLOT.to_owned());
        let issued = self
            .context
            .issuance
            .service
            .issue(IssueRequest {
                subject: LeafSubject::Csr(csr),
                granted,
                holder,
                slot,
                ttl: None,
                dns_names: DnsNameSelection::Requested,
            })
            .await;
        let issued = issued.map_err(issue_error_status)?;

        let state = &self.context.replica.state().state;
        let bundle = bundle(state, &self.context.settings)
            .ok_or_else(|| Status::unavailable("this datacenter is not initialized yet"))?;
        Ok(Response::new(OwnCertificate {
            certificate: issued.certificate.as_bytes().to_vec().into(),
            chain: issued.chain.iter().map(|der| der.as_bytes().to_vec().into()).collect(),
            server_roots: bundle.server_roots.iter().map(|der| der.as_bytes().to_vec().into()).collect(),
            servers: bundle.servers,
        }))
    }
}

/// Returns the random id that the agent's process chose at startup. Returns 0 if the caller sends none.
pub(super) fn agent_process_id(metadata: &MetadataMap) -> u64 {
    let hex = metadata.get(PROCESS_KEY).and_then(|value| value.to_str().ok());
    hex.and_then(|hex| u64::from_str_radix(hex, 16).ok()).unwrap_or_default()
}

/// Returns the highest feature level that the agent supports, or level 0 if it reports none.
fn agent_level(metadata: &MetadataMap) -> FeatureLevel {
    let reported = metadata.get(READS_KEY).and_then(|value| value.to_str().ok()?.parse().ok());
    FeatureLevel(reported.unwrap_or_default())
}

/// Refuses an agent that would misinterpret intentions or revocations. An agent requests leaves only from a server whose
/// stream has delivered a trust bundle, so a refused one obtains none. It may still renew its own certificate, with
/// which it reconnects after its upgrade.
fn check_agent_level(agent: &Agent, level: FeatureLevel) -> Result<(), Status> {
    if level >= FeatureLevel::OLDEST {
        return Ok(());
    }

    // `PermissionDenied` would tell the agent that it was removed.
    Err(Status::failed_precondition(PeerTooOld::agent(&agent.node, level).to_string()))
}

fn peer_address<T>(request: &Request<T>) -> Result<SocketAddr, Status> {
    let address = request.extensions().get::<PeerIdentity>().map(|peer| peer.address);
    address.ok_or_else(|| Status::internal("the connection has no peer address"))
}

/// Like [`identify_agent`], and protects the connection from eviction.
pub(super) fn authenticate_agent<T>(request: &Request<T>, context: &ServerContext) -> Result<Arc<Agent>, Status> {
    let agent = identify_agent(request, context)?;

    if let Some(peer) = request.extensions().get::<PeerIdentity>() {
        peer.slot.mark_authenticated();
    }
    Ok(agent)
}

/// Returns the agent whose key the client presented in the TLS handshake. A connection that only forwards requests
/// stays evictable, so that it cannot keep another agent from connecting to a full port.
pub(super) fn identify_agent<T>(request: &Request<T>, context: &ServerContext) -> Result<Arc<Agent>, Status> {
    let peer = request.extensions().get::<PeerIdentity>();
    let key = peer.and_then(|peer| peer.agent_key);
    let key = key.ok_or_else(|| Status::unauthenticated("the client did not present an agent certificate"))?;
    context.check_not_excluded()?;

    let state = &context.replica.state().state;
    let agent = state.cluster().agent_by_key(&key);

    agent.cloned().ok_or_else(|| {
        let claimed_name = request.metadata().get(NODE_KEY).and_then(|value| value.to_str().ok());
        let node = claimed_name.and_then(|claimed_name| Name::parse("node name", claimed_name).ok());
        let other = node.and_then(|node| state.cluster().agent(&node));
        Status::permission_denied(
            other.map_or_else(|| NOT_AN_AGENT.to_owned(), |other| name_taken_message(other, &context.agent_feed)),
        )
    })
}

/// Returns the error message for an agent whose name another host has taken.
fn name_taken_message(other: &Agent, agent_feed: &AgentFeedContext) -> String {
    let node = &other.node;
    let joined_at = other.joined_at;
    let from = connected_address(other, agent_feed).map_or_else(String::new, |address| format!(", from {address}"));
    format!(
        "another host has joined as `{node}` at {joined_at}{from}, and each host needs a unique name: create a \
         token for this host with `carrack token agent --node <another name>`, and start the agent with `--join` \
         and an empty data directory. If this host itself joined again at that time, this agent is running with \
         the old data directory"
    )
}

/// Returns the IP address of an agent that has a stream open to this server.
fn connected_address(agent: &Agent, agent_feed: &AgentFeedContext) -> Option<IpAddr> {
    agent_feed.agents.by_key().get(&agent.public_key).map(|connected| connected.address.ip())
}

/// The error message for an agent that was removed.
const NOT_AN_AGENT: &str = "the client's key does not belong to a registered agent: the agent was removed, or its host \
    has joined again; create a new token with `carrack token agent`, and start the agent with `--join` and an empty \
    data directory. Then repeat its HTTP service registrations. An agent that uses `--login` only needs a restart";

impl agents_server::Agents for AgentsService {
    type FollowStream = RpcStream<FollowResponse>;

    implement_rpcs! {
        AgentsService:
        join(JoinRequest) -> OwnCertificate;
        renew(RenewRequest) -> OwnCertificate;
        leave(LeaveRequest) -> Nothing;
        log_in(Caller) -> LoggedIn;
        log_in_pod(PodCaller) -> LoggedIn;
        report(Traffic) -> Nothing;
        report_instances(Streaming<InstancePage>) -> ReportResult;
        subscribe_to_crls(CrlSubscriber) -> CrlAdmission;
        follow(Streaming<FollowRequest>) -> RpcStream<FollowResponse>;
    }
}

impl AgentsService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<OwnCertificate>, Status> {
        let trail = audited_rpc::trail(&self.context, &request, AuditAction::Always("agent.join"));
        audited_rpc::finish(&self.context, &trail, self.admit_with_token(request, &trail).await)
    }

    async fn admit_with_token(
        &self,
        request: Request<JoinRequest>,
        trail: &RequestTrail,
    ) -> Result<Response<OwnCertificate>, Status> {
        let from = request.extensions().get::<PeerIdentity>().map(|peer| peer.address.ip());
        let JoinRequest { secret, node_name, csr } = request.into_inner();
        trail.set_target("agent/{name}", Some(node_name.clone()));
        self.authenticate(&secret).await?;

        let invalid = |error: &dyn std::error::Error| Status::invalid_argument(error.to_string());
        let node = Name::parse("node name", &node_name).map_err(|error| invalid(&error))?;
        let verified = VerifiedCsr::verify(&csr, &CsrLimits::default()).map_err(|error| invalid(&error))?;
        let expected = self.agent_identity(&node);
        if *verified.identity() != expected {
            return Err(Status::invalid_argument(format!(
                "the CSR is for `{}`, not for `{expected}`",
                verified.identity()
            )));
        }

        let secret = agent_secret_digest(&secret);
        let public_key = verified.public_key().digest();
        let former = self.context.replica.state().state.cluster().agent(&node).cloned();
        let former = former.filter(|former| former.public_key != public_key);
        let connected = former.and_then(|former| connected_address(&former, &self.context.agent_feed));

        trail.set_actor(Actor::Agent(node.clone()));
        self.check_not_awaiting_new_root()?;
        self.admit(Command::AdmitAgent { secret, node: node.clone(), public_key }, trail).await?;
        log::info!(%node, "an agent joined");
        let is_pod_agent = self.context.replica.state().state.cluster().proven_pod(&public_key).is_some();
        if let Some(former) = connected.filter(|_| !is_pod_agent) {
            log::error!(
                %node, from = from.map(log::display), %former,
                "an agent has joined under the name of a running agent; the older agent can no longer serve \
                 requests, and each host needs a unique name"
            );
        }

        self.issue_agent_certificate(&node, csr.to_vec()).await
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<OwnCertificate>, Status> {
        let agent = authenticate_agent(&request, &self.context)?;
        self.issue_agent_certificate(&agent.node, request.into_inner().csr.to_vec()).await
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> Result<Response<Nothing>, Status> {
        let agent = authenticate_agent(&request, &self.context)?;
        let node = agent.node.clone();
        let trail = audited_rpc::trail(&self.context, &request, AuditAction::Always("agent.leave"));
        trail.set_actor(Actor::Agent(node.clone()));

        if self.context.agent_feed.agents.has_second_host(&agent.public_key) {
            let refusal = Status::aborted(
                "another process uses this agent's key, and would be removed too; if this data directory is a copy, \
                 delete it",
            );
            return audited_rpc::finish(&self.context, &trail, Err(refusal));
        }

        if let Err(status) = self.log_out(&agent, request.get_ref(), &trail).await {
            log::warn!(%node, error = status.message(), "cannot log out a leaving agent; its tokens will expire");
        }

        let retirement = self.context.replica.state().state.cluster().retirement_command(&agent);
        let removed = self.admit(retirement, &trail).await;
        audited_rpc::finish(&self.context, &trail, removed)?;
        log::info!(%node, "an agent has left");
        Ok(Response::new(Nothing {}))
    }

    /// Deletes the login tokens of a leaving agent, and releases the leaves that end with it.
    async fn log_out(&self, agent: &Agent, request: &LeaveRequest, trail: &RequestTrail) -> Result<(), Status> {
        let secrets = request.login_secrets.iter().take(RELEASE_BATCH_MAX);
        let secrets: Vec<_> = secrets.filter_map(|secret| uuid::Uuid::from_slice(secret).ok()).collect();
        let is_cloned = self.context.agent_feed.agents.is_cloned(&agent.public_key);

        // Another server may have issued the agent's latest leaves.
        let read = self.context.replica.read_linearizable(Instant::now() + TOKEN_LOOKUP_TIMEOUT).await;
        let read = read.map_err(|error| Status::unavailable(error.to_string()))?;

        for command in release_commands(&read.state, agent, &secrets, is_cloned) {
            self.admit(command, trail).await?;
        }
        Ok(())
    }

    async fn log_in(&self, request: Request<Caller>) -> Result<Response<LoggedIn>, Status> {
        let agent = authenticate_agent(&request, &self.context)?;
        let trail = audited_rpc::trail(&self.context, &request, AuditAction::Always("login"));
        self.authorize_caller_login(&agent, &trail)?;

        let Caller { auth_method, uid, gid, user, group, path, systemd_unit } = request.into_inner();
        let program = HostProgram { auth_method, uid, gid, user, group, path, systemd_unit };

        let session = rpc_session(self.api_state.clone(), trail.clone());
        self.finish_login(&trail, log_in_program(&session, &agent.node, &program).await)
    }

    async fn log_in_pod(&self, request: Request<PodCaller>) -> Result<Response<LoggedIn>, Status> {
        let agent = authenticate_agent(&request, &self.context)?;
        let trail = audited_rpc::trail(&self.context, &request, AuditAction::Always("login"));
        self.authorize_caller_login(&agent, &trail)?;

        let PodCaller { auth_method, pod_uid } = request.into_inner();

        let session = rpc_session(self.api_state.clone(), trail.clone());
        self.finish_login(&trail, log_in_pod(&session, &agent, &auth_method, &pod_uid).await)
    }

    /// Refuses a pod agent, and records the refusal in the audit log.
    fn authorize_caller_login(&self, agent: &Agent, trail: &RequestTrail) -> Result<(), Status> {
        let Err(error) = require_host_agent(&self.context.replica.state().state, agent) else { return Ok(()) };

        trail.set_actor(Actor::Agent(agent.node.clone()));
        self.finish_login(trail, Err(error)).map(drop)
    }

    fn finish_login(
        &self,
        trail: &RequestTrail,
        secret: Result<uuid::Uuid, ServiceError>,
    ) -> Result<Response<LoggedIn>, Status> {
        let secret = secret.map_err(HttpError::from).map_err(|error| {
            let text = error.to_string();
            match error.status_and_code().0 {
                StatusCode::FORBIDDEN => Status::permission_denied(text),
                StatusCode::TOO_MANY_REQUESTS => Status::resource_exhausted(text),
                status if status.is_client_error() => Status::invalid_argument(text),
                _ => Status::unavailable(text),
            }
        });

        let secret = audited_rpc::finish(&self.context, trail, secret)?;
        Ok(Response::new(LoggedIn { secret: secret.as_bytes().to_vec().into() }))
    }

    async fn report(&self, request: Request<Traffic>) -> Result<Response<Nothing>, Status> {
        let agent = authenticate_agent(&request, &self.context)?;
        let traffic = request.into_inner();
        let ports = traffic.ports.clone();
        let mut dropped = traffic.dropped_namespaces.clone();
        let samples = mesh::decode(&traffic.samples).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut flows = traffic_from_wire(traffic).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if flows.len() > FLOWS_PER_REPORT_MAX || flows.iter().any(|flow| flow.decider.len() > DECIDER_BYTES_MAX) {
            return Err(Status::invalid_argument(format!(
                "a traffic report may contain at most {FLOWS_PER_REPORT_MAX} service pairs"
            )));
        }

        if let Some(pod) = pod_of(&agent, &self.context)? {
            retain_own_traffic(&self.context.replica.state().state, &agent.node, &mut flows, &mut dropped);

            if !ports.is_empty() {
                let report = mesh::decode(&ports).and_then(mesh::port_report_from_wire);
                let report = report.map_err(|error| Status::invalid_argument(error.to_string()))?;
                self.context.agent_feed.port_traffic.add_report(&self.context, &agent.node, &pod, report);
            }
        }

        self.context.agent_feed.live_traffic.add_report(&self.context, &agent.node, &samples);

        log::debug!(agent = %agent.node, pairs = flows.len(), "received a traffic report from an agent");
        let denied = flows.iter().map(|flow| flow.denied).fold(0, u64::saturating_add);
        self.context.status.denied_connections.add(denied, self.context.replica.cluster_time());
        for namespace in dropped.iter().filter(|name| Name::parse_namespace(name).is_ok()) {
            self.context.agent_feed.traffic.note_dropped(namespace);
        }
        for flow in flows {
            self.context.agent_feed.traffic.add(flow);
        }
        Ok(Response::new(Nothing {}))
    }

    async fn follow(
        &self,
        request: Request<Streaming<FollowRequest>>,
    ) -> Result<Response<RpcStream<FollowResponse>>, Status> {
        let caught_up = self.context.catch_up(Instant::now() + TOKEN_LOOKUP_TIMEOUT).await;
        caught_up.map_err(|error| {
            Status::unavailable(format!(
                "this server has just started and has not caught up with the leader yet: {error}"
            ))
        })?;

        let agent = authenticate_agent(&request, &self.context)?;
        if let Some(reason) = self.context.hold_reason(&self.context.replica.state().state) {
            return Err(Status::unavailable(reason));
        }

        let pod = pod_of(&agent, &self.context)?;
        let pod_permit = self.pod_quotas.streams.try_acquire(pod.as_ref())?;

        // The level is recorded first, so that `carrack status` names a refused agent.
        let level = agent_level(request.metadata());
        self.record_level(&agent, level).await;
        check_agent_level(&agent, level)?;

        let address = peer_address(&request)?;
        let key = agent.public_key;
        let agents = &self.context.agent_feed.agents;
        // Pod agents are not checked for clones, so that a tenant cannot fill the table of suspected clones.
        let process = if pod.is_some() { 0 } else { agent_process_id(request.metadata()) };
        let presence = agents.register_stream(key, &agent.node, address, process);
        // Wait for the other servers to report any cloned agent with this key, so that this process's first leaf does
        // not supersede the clone's leaf.
        agents.wait_until_announced(&key).await;

        let agent_stream = stream::AgentStream::new(self, (agent, presence), (pod, pod_permit));
        let applied = self.context.replica.state();
        let time = applied.state.cluster().clock().to_wall_time(applied.cluster_time());

        let mut response = response_body::stream_response(Box::pin(agent_stream.run(request.into_inner())));
        // Send the time that the servers agree on, because this server's own clock may be wrong.
        if let Some(date) = http_date::write(time).and_then(|date| date.parse().ok()) {
            response.metadata_mut().insert(http_date::HEADER, date);
        }
        Ok(response)
    }
}

impl AgentsService {
    fn agent_identity(&self, node: &Name) -> Identity {
        let own = &self.context.identity;
        let path = SpiffePath::Agent { datacenter: own.datacenter.clone(), node: node.clone() };
        Identity::Spiffe(SpiffeId { trust_domain: own.trust_domain.clone(), path })
    }
}

fn rejection_status(rejection: &Rejection) -> Status {
    let text = rejection.to_string();
    match rejection {
        Rejection::AgentTokenRefused { .. } => Status::permission_denied(text),
        Rejection::LimitReached { .. } => Status::failed_precondition(text),
        Rejection::AlreadyExists { .. } => Status::already_exists(text),
        _ => Status::invalid_argument(text),
    }
}
