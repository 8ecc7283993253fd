//! The `FederationService` gRPC service. A new datacenter with a federation token first fetches the primary's identity,
//! and is admitted after it has bootstrapped.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    Command, Rejection, State,
    access::acl::token::federation_secret_digest,
    audit::Actor,
    federation::{AdmitDatacenter, DatacenterInfo},
    id::FeatureLevel,
    levels::readers::PeerTooOld,
    recovery::takeover::LostServers,
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_base::log;
use carrack_http::implement_rpcs;
use carrack_proto::{
    convert::wan::{der_from_wire, der_to_wire, uuid_from_wire, uuid_to_wire},
    server::{JoinFederationRequest, JoinFederationResponse, WelcomeRequest, WelcomeResponse, federation_server},
};
use carrack_raft::ProposeError;
use carrack_server::{
    audit::trail::{AuditAction, RequestTrail},
    context::ServerContext,
    reconciler::PROPOSE_TIMEOUT,
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use uuid::Uuid;

use crate::audited_rpc;

const DATACENTER_JOIN: AuditAction = AuditAction::Always("datacenter.join");

/// The implementation of the `FederationService` gRPC service.
pub(super) struct FederationService {
    context: Arc<ServerContext>,
}

impl FederationService {
    pub(super) fn new(context: Arc<ServerContext>) -> Self {
        Self { context }
    }

    /// Rejects an unknown token before the server verifies or commits anything for the request.
    async fn authenticate(&self, secret: &[u8], datacenter: &str) -> Result<State, Status> {
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        let read = self.context.replica.read_linearizable(deadline).await;
        let state = read.map_err(|error| Status::unavailable(error.to_string()))?.state.clone();

        let refused = |reason: String| Err(rejection_status(&Rejection::FederationTokenRefused { reason }));
        match state.federation().federation_token(&federation_secret_digest(secret)) {
            None => refused("it is unknown or has expired".into()),
            Some(token) if token.datacenter.as_str() != datacenter => {
                let expected = &token.datacenter;
                refused(format!(
                    "the token was created for datacenter `{expected}`, not for `{}`",
                    Redacted::new(datacenter)
                ))
            }
            Some(_) => Ok(state),
        }
    }
}

impl federation_server::Federation for FederationService {
    implement_rpcs! {
        FederationService:
        welcome(WelcomeRequest) -> WelcomeResponse;
        join(JoinFederationRequest) -> JoinFederationResponse;
    }
}

impl FederationService {
    async fn welcome(&self, request: Request<WelcomeRequest>) -> Result<Response<WelcomeResponse>, Status> {
        let trail = audited_rpc::trail(&self.context, &request, DATACENTER_JOIN);
        audited_rpc::finish(&self.context, &trail, self.describe_primary(request, &trail).await)
    }

    async fn describe_primary(
        &self,
        request: Request<WelcomeRequest>,
        trail: &RequestTrail,
    ) -> Result<Response<WelcomeResponse>, Status> {
        let request = request.into_inner();
        trail.set_target("datacenter/{name}", Some(request.datacenter.clone()));
        let state = self.authenticate(&request.secret, &request.datacenter).await?;
        check_level(&request.datacenter, FeatureLevel(request.feature_level))?;

        let token = state.federation().federation_token(&federation_secret_digest(&request.secret));
        if token.is_some_and(|token| token.consumed.is_some()) {
            // The caller may be a different cluster, which must learn nothing about the first one.
            let reason = "it was already used by another cluster".into();
            return Err(rejection_status(&Rejection::FederationTokenRefused { reason }));
        }

        // An expired token stays in the table for a while. The caller must not initialize its data directory or leave
        // its current primary for a join that will be rejected.
        if let Some(expired) = token.filter(|token| token.expires_at < self.context.replica.cluster_time()) {
            let reason = format!("it expired at {}", expired.expires_at);
            return Err(rejection_status(&Rejection::FederationTokenRefused { reason }));
        }

        let own =
            state.own_datacenter().ok_or_else(|| Status::unavailable("this datacenter is not initialized yet"))?;
        let former_primary_cluster_id = match state.recovery().takeover().map(|takeover| &takeover.lost) {
            Some(LostServers::Primary(_, cluster)) => uuid_to_wire(*cluster),
            _ => Default::default(),
        };

        Ok(Response::new(WelcomeResponse {
            superseded_cluster_ids: former_primaries(&state).into_iter().map(uuid_to_wire).collect(),
            former_primary_cluster_id,
            primary: own.name.to_string(),
            cluster_id: uuid_to_wire(own.cluster),
            trust_domain: self.context.identity.trust_domain.to_string(),
            server_roots: own.server_roots.iter().map(der_to_wire).collect(),
            wan_addresses: own.wan_addresses,
        }))
    }

    async fn join(&self, request: Request<JoinFederationRequest>) -> Result<Response<JoinFederationResponse>, Status> {
        let trail = audited_rpc::trail(&self.context, &request, DATACENTER_JOIN);
        audited_rpc::finish(&self.context, &trail, self.admit(request, &trail).await)
    }

    async fn admit(
        &self,
        request: Request<JoinFederationRequest>,
        trail: &RequestTrail,
    ) -> Result<Response<JoinFederationResponse>, Status> {
        let request = request.into_inner();
        trail.set_target("datacenter/{name}", Some(request.datacenter.clone()));
        self.authenticate(&request.secret, &request.datacenter).await?;
        check_level(&request.datacenter, FeatureLevel(request.feature_level))?;

        let admit = AdmitDatacenter {
            secret: federation_secret_digest(&request.secret),
            facts: parse_datacenter_facts(&request)?,
        };
        let name = admit.facts.name.clone();
        trail.set_actor(Actor::Datacenter(name.clone()));

        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        let command = if request.is_reattachment {
            Command::ReattachDatacenter(Box::new(admit))
        } else {
            Command::AdmitDatacenter(Box::new(admit))
        };
        let proposed = trail.propose(&self.context, command, deadline).await;
        let proposed = proposed.map_err(|error| match error {
            ProposeError::Overloaded => Status::resource_exhausted(error.to_string()),
            error => Status::unavailable(format!("{error}; it is safe to retry the join")),
        })?;
        proposed.outcome.into_result().map_err(|rejection| rejection_status(&rejection))?;

        log::info!(datacenter = %name, "a datacenter has joined");
        Ok(Response::new(JoinFederationResponse {}))
    }
}

/// Returns the clusters that this primary knows to have been the primary before it.
fn former_primaries(state: &State) -> BTreeSet<Uuid> {
    let recovery = state.recovery();
    let mut clusters = BTreeSet::from_iter(recovery.history().epochs.iter().map(|epoch| epoch.cluster));

    for takeover in recovery.takeovers() {
        if let LostServers::Primary(_, cluster) = takeover.lost {
            clusters.insert(cluster);
        }
    }

    // Only this record remains of a switchover from before the history was started.
    let switched_from = recovery.switchover().and_then(|switchover| state.federation().datacenter(&switchover.id.from));
    clusters.extend(switched_from.map(|former| former.cluster));

    clusters.retain(|cluster| state.cluster().identity().is_none_or(|own| own.id != *cluster));
    clusters
}

fn check_level(datacenter: &str, level: FeatureLevel) -> Result<(), Status> {
    if level >= FeatureLevel::OLDEST {
        return Ok(());
    }

    let name = Name::parse("datacenter", datacenter).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Err(Status::failed_precondition(PeerTooOld::datacenter(&name, level).to_string()))
}

fn parse_datacenter_facts(request: &JoinFederationRequest) -> Result<DatacenterInfo, Status> {
    let invalid = |error: &dyn std::error::Error| Status::invalid_argument(error.to_string());
    Ok(DatacenterInfo {
        name: Name::parse("datacenter", &request.datacenter).map_err(|error| invalid(&error))?,
        cluster: uuid_from_wire("cluster", &request.cluster_id).map_err(|error| invalid(&error))?,
        server_roots: request.server_roots.iter().map(|der| der_from_wire(der)).collect(),
        wan_addresses: request.wan_addresses.clone(),
    })
}

fn rejection_status(rejection: &Rejection) -> Status {
    let text = rejection.to_string();
    match rejection {
        Rejection::FederationTokenRefused { .. } => Status::permission_denied(text),
        Rejection::InSecondary { .. } | Rejection::LimitReached { .. } => Status::failed_precondition(text),
        Rejection::AlreadyExists { .. } => Status::already_exists(text),
        _ => Status::invalid_argument(text),
    }
}
