//! The limits on the calls of pod agents. Any tenant can obtain such an agent's key, and call without the agent.

use std::sync::Arc;

use carrack_authority::{
    State,
    access::traffic::TrafficObservation,
    cluster::agent::{Agent, ProvenPod},
    issuance::Grant,
    revocation::crl::subscriber::SubscriberId,
    spiffe::Name,
};
use carrack_base::log_limiter::LogLimiter;
use carrack_proto::agent::InstancePage;
use carrack_server::{
    agent_feed::pod_quota::{PodLimits, PodQuota},
    catalog::InstanceRefusal,
    context::ServerContext,
};
use tonic::Status;

use super::{NOT_AN_AGENT, crls::REPORTS_MAX};
use crate::grpc::certificates::TOKEN_LOOKUPS_MAX;

/// An agent has one stream, but the server keeps a broken one until its keep-alive fails.
const STREAMS: PodLimits = PodLimits { resource: "streams", per_pod: 8, per_namespace: 10_000, total: 100_000 };
const TOKEN_LOOKUPS: PodLimits = PodLimits {
    resource: "token lookups",
    per_pod: 4,
    per_namespace: TOKEN_LOOKUPS_MAX / 4,
    total: TOKEN_LOOKUPS_MAX * 3 / 4,
};
const CRL_REPORTS: PodLimits = PodLimits {
    resource: "CRL reports",
    per_pod: CRL_SUBSCRIBERS_MAX,
    per_namespace: REPORTS_MAX / 4,
    total: REPORTS_MAX * 3 / 4,
};
/// Each permit covers 64 addresses, and a subscribed address takes about 200 bytes.
const ADDRESS_BLOCKS: PodLimits =
    PodLimits { resource: "blocks of pod addresses", per_pod: 512, per_namespace: 4_096, total: 16_384 };
/// This also bounds how far concurrent requests can exceed [`OWN_CERTIFICATES_MAX`].
const RENEWALS: PodLimits =
    PodLimits { resource: "requests for agent certificates", per_pod: 4, per_namespace: 512, total: 4_096 };

/// Maximum number of a pod agent's own unexpired certificates. It needs two, and one per rotation or new login.
const OWN_CERTIFICATES_MAX: u64 = 128;
const CRL_SUBSCRIBERS_MAX: usize = 8;

pub(super) struct PodQuotas {
    pub(super) streams: PodQuota,
    pub(super) token_lookups: PodQuota,
    pub(super) crl_reports: PodQuota,
    pub(super) renewals: PodQuota,
    pub(super) address_blocks: PodQuota,
    pub(super) log_limiter: LogLimiter,
}

impl PodQuotas {
    pub(super) fn new() -> Self {
        Self {
            streams: PodQuota::new(STREAMS),
            token_lookups: PodQuota::new(TOKEN_LOOKUPS),
            crl_reports: PodQuota::new(CRL_REPORTS),
            renewals: PodQuota::new(RENEWALS),
            address_blocks: PodQuota::new(ADDRESS_BLOCKS),
            log_limiter: LogLimiter::default(),
        }
    }
}

/// Returns the agent's pod, or `None` if the agent is unrestricted. Fails if the agent was removed after it was
/// authenticated, because its key then has no pod either.
pub(in crate::grpc) fn pod_of(agent: &Agent, context: &ServerContext) -> Result<Option<Arc<ProvenPod>>, Status> {
    let applied = context.replica.state();
    let cluster = applied.state.cluster();

    cluster.agent_by_key(&agent.public_key).ok_or_else(|| Status::permission_denied(NOT_AN_AGENT))?;
    Ok(cluster.proven_pod(&agent.public_key).cloned())
}

/// An agent's own certificates count toward no token's quota and no namespace's share, so they need their own limit.
pub(super) fn check_own_certificates(state: &State, agent: &Name) -> Result<(), Status> {
    let grant = Arc::new(Grant::Agent(agent.clone()));

    if state.issuance().log().count_for_grant(&grant) >= OWN_CERTIFICATES_MAX {
        return Err(Status::resource_exhausted(format!(
            "a pod agent may have at most {OWN_CERTIFICATES_MAX} unexpired certificates of its own; recreate the pod"
        )));
    }
    Ok(())
}

pub(super) fn check_crl_subscriber(state: &State, agent: &Name, id: &SubscriberId) -> Result<(), Status> {
    let subscribers = state.revocation().crls().subscribers();
    let from_agent = subscribers.after(Some(SubscriberId::for_agent(agent, "")));
    let count = from_agent.take_while(|subscriber| subscriber.id.agent().as_ref() == Some(agent)).count();

    if count >= CRL_SUBSCRIBERS_MAX && subscribers.find(id).is_none() {
        return Err(Status::failed_precondition(format!(
            "a pod agent may have at most {CRL_SUBSCRIBERS_MAX} CRL subscribers; remove an unused one with `carrack ca \
             crl-subscribers --remove ID`"
        )));
    }
    Ok(())
}

/// Refuses a report with several pages, which would occupy one of the few permits that all agents share.
pub(super) fn require_single_page(page: InstancePage) -> Result<InstancePage, Status> {
    if page.is_last {
        return Ok(page);
    }
    Err(Status::invalid_argument(InstanceRefusal::PodLimit.to_string()))
}

/// Keeps only the traffic to services whose certificates the agent holds. Operators derive intentions from the traffic.
pub(super) fn retain_own_traffic(
    state: &State,
    agent: &Name,
    flows: &mut Vec<TrafficObservation>,
    dropped_namespaces: &mut Vec<String>,
) {
    let services = state.issuance().log().services_of_agent(agent);
    flows.retain(|flow| services.contains(&flow.destination));
    dropped_namespaces.retain(|namespace| services.iter().any(|service| service.namespace() == namespace));
}
