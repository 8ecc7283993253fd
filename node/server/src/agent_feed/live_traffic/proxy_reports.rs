//! The latest report of each agent about its proxies and its failing pairs.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    State,
    issuance::{HolderId, IssuanceRecord},
    spiffe::{Identity, Name, SpiffeId},
};
use carrack_base::live_traffic::{HOST_REPORT_BYTES_MAX, POD_REPORT_BYTES_MAX, Pair, Role, age_ms, bounded_text};
use carrack_proto::{
    convert::mesh::decode,
    traffic::{AgentReport, PairFailure, ReportsQuery, ReportsResponse, ServiceReport},
};
use tokio::time::Instant;

use crate::context::ServerContext;

/// Maximum number of a service's newest certificates that one diagnosis reads.
const SEARCHED_LEAVES_MAX: usize = 50_000;
/// Maximum number of agents that are read only because a proxy there waits for a certificate.
const WAITING_AGENTS_MAX: usize = 1_000;
/// Maximum number of entries in each list of one service's report.
const ENTRIES_MAX: usize = 16;

/// It stays encoded, so that its size has a bound.
#[derive(Debug, PartialEq)]
pub struct StoredReport {
    encoded: Box<[u8]>,
    received_at: Instant,
    has_waiting_proxy: bool,
}

impl StoredReport {
    /// Returns `None` if the report is empty, too large or malformed. The agent's services are then unknown.
    pub fn new(encoded: &[u8], is_pod: bool) -> Option<Self> {
        let bytes_max = if is_pod { POD_REPORT_BYTES_MAX } else { HOST_REPORT_BYTES_MAX };
        if encoded.is_empty() || encoded.len() > bytes_max {
            return None;
        }

        let report: AgentReport = decode(encoded).ok()?;
        let has_waiting_proxy = report.services.iter().any(|service| !service.waiting.is_empty());
        Some(Self { encoded: encoded.into(), received_at: Instant::now(), has_waiting_proxy })
    }

    /// Returns the report of one service, with its ages as of now.
    fn for_service(&self, service: &Name) -> Option<ServiceReport> {
        let services = decode::<AgentReport>(&self.encoded).ok()?.services;
        let mut report = services.into_iter().find(|report| report.service == service.as_str())?;

        let elapsed_ms = age_ms(self.received_at);
        let failures = report.failures.iter_mut().filter_map(|listed| listed.failure.as_mut());
        let ages = report.proxies.iter_mut().map(|proxy| &mut proxy.change_age_ms);
        for age in ages.chain(failures.map(|failure| &mut failure.age_ms)) {
            *age = age.saturating_add(elapsed_ms);
        }
        Some(report)
    }
}

/// Returns the unexpired certificates of a service in this datacenter, newest first.
pub(crate) fn leaves_of<'a>(
    context: &ServerContext,
    state: &'a State,
    service: &Name,
) -> impl Iterator<Item = &'a IssuanceRecord> + use<'a> {
    let identity = &context.identity;
    let id = SpiffeId::service(identity.trust_domain.clone(), identity.datacenter.clone(), service.clone());
    state.issuance().log().for_identity(&Arc::new(Identity::Spiffe(id))).rev().take(SEARCHED_LEAVES_MAX)
}

pub(super) fn read(context: &ServerContext, query: &ReportsQuery) -> ReportsResponse {
    let Ok(service) = Name::parse_service("service", &query.service) else { return ReportsResponse::default() };

    // A proxy still presents a certificate that its agent has replaced or released, so those count too.
    let applied = context.replica.state();
    let holders = leaves_of(context, &applied.state, &service).filter_map(|record| match &record.issuance.holder.id {
        HolderId::Agent(name) => Some(name),
        HolderId::Login(_) | HolderId::Server(_) | HolderId::Pod(_) => None,
    });
    let holders = BTreeSet::from_iter(holders);

    let has_waiting_proxy = |stored: Option<&StoredReport>| stored.is_some_and(|stored| stored.has_waiting_proxy);
    let selected =
        context.agent_feed.agents.proxy_reports(|agent, stored| holders.contains(agent) || has_waiting_proxy(stored));
    let (of_holders, of_others): (Vec<_>, Vec<_>) =
        selected.into_iter().partition(|(agent, _)| holders.contains(agent));

    let mut response = ReportsResponse::default();
    for (agent, stored) in of_holders {
        let report = stored.and_then(|stored| stored.for_service(&service)).unwrap_or_default();
        response.by_agent.insert(agent.to_string(), narrow(context, report, query));
    }

    // An agent without a certificate of the service can only say that a proxy waits for one.
    for (agent, stored) in of_others.into_iter().take(WAITING_AGENTS_MAX) {
        let waiting = stored.and_then(|stored| stored.for_service(&service)).unwrap_or_default().waiting;
        if !waiting.is_empty() {
            let report = ServiceReport { waiting, ..ServiceReport::default() };
            response.by_agent.insert(agent.to_string(), narrow(context, report, query));
        }
    }
    response
}

/// Keeps what concerns the query's peer, and truncates the strings, which a tenant's agent chooses.
fn narrow(context: &ServerContext, mut report: ServiceReport, query: &ReportsQuery) -> ServiceReport {
    let role = if query.is_outbound { Role::Source } else { Role::Destination };
    let is_of_peer = |listed: &PairFailure| {
        let Some(pair) = listed.pair.as_ref().and_then(Pair::from_wire) else { return false };
        let peer = pair.peer.service(&context.identity.trust_domain);
        pair.role == role && peer.is_some_and(|(peer, _)| peer.as_str() == query.peer)
    };

    report.failures.retain(is_of_peer);
    report.failures.truncate(ENTRIES_MAX);
    report.proxies.truncate(ENTRIES_MAX);
    report.waiting.truncate(ENTRIES_MAX);

    let mut texts = Vec::from_iter(report.waiting.iter_mut().map(|waiting| &mut waiting.reason));
    texts.extend(report.failures.iter_mut().filter_map(|listed| Some(&mut listed.failure.as_mut()?.detail)));

    for proxy in &mut report.proxies {
        // A prepared query without a definition may be meant for the peer.
        proxy.upstreams.retain(|upstream| {
            upstream.service == query.peer || (upstream.service.is_empty() && !upstream.problem.is_empty())
        });
        proxy.upstreams.truncate(ENTRIES_MAX);

        texts.extend([&mut proxy.start_problem, &mut proxy.down_application, &mut proxy.login_refusal]);
        texts.extend(proxy.upstreams.iter_mut().flat_map(|upstream| [&mut upstream.name, &mut upstream.problem]));
    }

    for text in texts {
        *text = bounded_text(text);
    }
    report
}
