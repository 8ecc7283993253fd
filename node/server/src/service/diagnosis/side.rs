//! Collects the holders of one service's certificates, and their agents' reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use carrack_authority::{
    State,
    id::{KeyId, Serial},
    issuance::{HolderId, IssuanceRecord},
    roots::party::{PartyConnection, PartyId, PartyRecord},
    spiffe::Name,
    time::format_short_duration,
};
use carrack_base::live_traffic::Role;
use carrack_client::diagnosis::{FindingStatus, SideSummary, Step};
use carrack_proto::traffic::{ProxyStatus, ReportsQuery, ServiceReport, Upstream, WaitingProxy, peer_query::Query};

use super::{Diagnoser, report::Findings};
use crate::agent_feed::live_traffic::{
    peers::{Responses, read_from_all},
    proxy_reports::leaves_of,
};

/// Maximum number of roots, and of issuers, in a summary.
const SUMMARY_KEYS_MAX: usize = 32;
/// Maximum number of holders that one message names.
const NAMED_MAX: usize = 3;

/// The source or the destination of a connection.
pub struct Side<'a> {
    pub(super) role: Role,
    pub(super) service: &'a Name,
    /// If not, the lists are empty.
    pub(super) is_readable: bool,
    pub(super) holders: Vec<Holder<'a>>,
    /// The proxies that wait for a certificate, each with its host or pod.
    pub(super) waiting: Vec<(String, WaitingProxy)>,
}

/// A host, a pod or a program that has a certificate of the service.
pub(super) struct Holder<'a> {
    /// Follows the service's name in a message, as in "web on the host n1".
    pub(super) location: String,
    pub(super) agent: Option<&'a Name>,
    pub(super) party: Option<&'a PartyRecord>,
    /// The certificates that have not been replaced.
    pub(super) leaves: Vec<&'a IssuanceRecord>,
    pub(super) report: Result<ServiceReport, NoReport>,
}

pub(super) enum NoReport {
    NoAgent,
    Disconnected,
    /// The agent's server has not responded, for this reason.
    Server(String),
}

impl<'a> Side<'a> {
    pub(super) async fn read(diagnoser: &Diagnoser<'a>, role: Role) -> Self {
        let Diagnoser { context, state, authorizer, connection, .. } = diagnoser;
        let (service, peer) = match role {
            Role::Source => (&connection.source, &connection.destination),
            Role::Destination => (&connection.destination, &connection.source),
        };

        // The same permissions list a namespace's certificates.
        let is_readable = authorizer.operator_read() || authorizer.acl_write(&service.to_namespace());
        let mut side = Self { role, service, is_readable, holders: Vec::new(), waiting: Vec::new() };
        if !is_readable {
            return side;
        }

        let query =
            ReportsQuery { service: service.to_string(), peer: peer.to_string(), is_outbound: role == Role::Source };
        let Responses { received, missing } = read_from_all(context, state, Query::Reports(query)).await;
        let responses = received.into_iter().filter_map(|(_, response)| response.reports);
        let mut reports = BTreeMap::from_iter(responses.flat_map(|response| response.by_agent));

        let mut leaves_by_holder = BTreeMap::<&HolderId, Vec<&IssuanceRecord>>::new();
        for record in leaves_of(context, state, service) {
            let current = leaves_by_holder.entry(&record.issuance.holder.id).or_default();
            current.extend(record.superseded_by.is_none().then_some(record));
        }

        for (id, leaves) in leaves_by_holder {
            let agent = if let HolderId::Agent(name) = id { Some(name) } else { None };
            let party = agent.and_then(|name| state.roots().parties().find(&PartyId::Agent(name.clone())));

            let server = missing.iter().find(|(server, _)| {
                party.is_some_and(|party| party.connection == PartyConnection::Connected(server.node))
            });
            let report = match (agent.map(|name| reports.remove(name.as_str())), server) {
                (None, _) => Err(NoReport::NoAgent),
                (Some(Some(report)), _) => Ok(report),
                (Some(None), Some((server, error))) => {
                    Err(NoReport::Server(format!("server {}: {error}", server.name)))
                }
                (Some(None), None) => Err(NoReport::Disconnected),
            };

            let mut holder = Holder { location: describe_holder(state, id), agent, party, leaves, report };
            let waiting = holder.report.as_mut().map(|report| std::mem::take(&mut report.waiting)).unwrap_or_default();
            side.waiting.extend(waiting.into_iter().map(|proxy| (holder.location.clone(), proxy)));

            if holder.is_present(state) {
                side.holders.push(holder);
            }
        }

        // The remaining agents hold no certificate of the service, so they may belong to another tenant.
        if authorizer.operator_read() {
            for (agent, report) in reports {
                let Ok(agent) = Name::parse("node name", &agent) else { continue };
                let location = describe_holder(state, &HolderId::Agent(agent));
                side.waiting.extend(report.waiting.into_iter().map(|proxy| (location.clone(), proxy)));
            }
        }
        side
    }

    /// Returns the datacenter that the source's proxies try first.
    pub fn preferred_datacenter(&self) -> Option<Name> {
        let first = self.upstreams().find_map(|(_, upstream)| upstream.datacenters.first())?;
        Name::parse("datacenter", first).ok()
    }

    pub fn summary(&self, diagnoser: &Diagnoser<'_>) -> SideSummary {
        let state = diagnoser.state;
        if self.holders.is_empty() {
            return default_summary(state);
        }

        let in_use = self.holders.iter().filter(|holder| !holder.has_exited());
        let issuers =
            BTreeSet::from_iter(in_use.flat_map(|holder| holder.presented(state)).map(|record| record.issuance.issuer));
        let roots = BTreeSet::from_iter(issuers.iter().filter_map(|id| Some(state.issuance().issuer(id)?.root)));
        let to_texts = |ids: BTreeSet<KeyId>| ids.iter().take(SUMMARY_KEYS_MAX).map(KeyId::to_string).collect();

        let mut reports = self.holders.iter().filter_map(|holder| holder.report.as_ref().ok());
        SideSummary {
            roots: to_texts(roots),
            issuers: to_texts(issuers),
            change_age_ms: self.proxies().map(|(_, proxy)| proxy.change_age_ms).min(),
            has_failures: reports.any(|report| !report.failures.is_empty()),
            is_disconnected: self.holders.iter().all(|holder| matches!(holder.report, Err(NoReport::Disconnected))),
            // It depends on the destination's datacenter, which the caller knows.
            has_fixed_addresses: false,
        }
    }

    /// Returns the running instances of `carrack proxy` that report.
    pub(super) fn proxies(&self) -> impl Iterator<Item = (&Holder<'a>, &ProxyStatus)> {
        self.holders.iter().flat_map(|holder| holder.proxies().iter().map(move |proxy| (holder, proxy)))
    }

    /// Returns the source's upstreams for the destination, and its prepared queries without a definition.
    pub(super) fn upstreams(&self) -> impl Iterator<Item = (&Holder<'a>, &Upstream)> {
        self.proxies().flat_map(|(holder, proxy)| proxy.upstreams.iter().map(move |upstream| (holder, upstream)))
    }

    /// Returns the source's upstreams that can reach the destination in `datacenter`.
    pub(super) fn upstreams_to(&self, datacenter: &Name) -> impl Iterator<Item = (&Holder<'a>, &Upstream)> {
        self.upstreams().filter(move |(_, upstream)| {
            upstream.accepts_any_datacenter || upstream.datacenters.iter().any(|name| name == datacenter.as_str())
        })
    }

    /// Returns whether no program other than the reporting proxies can be using a certificate.
    pub(super) fn is_fully_reported(&self) -> bool {
        self.holders.iter().all(|holder| !holder.proxies().is_empty() || holder.has_exited())
    }

    /// Returns the holders whose proxy has exited, if nothing else serves the service.
    pub(super) fn exited_everywhere(&self) -> Option<String> {
        let has_exited = !self.holders.is_empty() && self.holders.iter().all(Holder::has_exited);
        has_exited.then(|| list_locations(self.holders.iter()))
    }

    /// Records an unknown step if the caller may not read this side. Returns whether it did.
    pub(super) fn report_if_unreadable(&self, step: Step, findings: &mut Findings) -> bool {
        if !self.is_readable {
            let service = self.service;
            let namespace = self.service.namespace();
            let message = format!("checking {service} needs operator:read, or acl:write in the namespace {namespace}");
            findings.add(step, FindingStatus::Unknown, "not_permitted", message);
        }
        !self.is_readable
    }
}

impl<'a> Holder<'a> {
    pub(super) fn proxies(&self) -> &[ProxyStatus] {
        self.report.as_ref().map_or(&[], |report| &report.proxies)
    }

    pub(super) fn has_exited(&self) -> bool {
        self.report.as_ref().is_ok_and(|report| report.has_exited_proxy && report.proxies.is_empty())
    }

    /// Returns the certificates that the holder presents, as far as the issuance log has them.
    pub(super) fn presented(&self, state: &'a State) -> Vec<&'a IssuanceRecord> {
        if self.proxies().is_empty() {
            return self.leaves.clone();
        }

        let find = |proxy: &ProxyStatus| {
            let record = state.issuance().log().find(&Serial(proxy.serial.as_ref().try_into().ok()?))?;

            // An agent chooses this serial number, and must not learn about another holder's certificate.
            matches!(&record.issuance.holder.id, HolderId::Agent(name) if Some(name) == self.agent).then_some(record)
        };
        self.proxies().iter().filter_map(find).collect()
    }

    /// Records why the holder's report is missing or incomplete. Returns whether it is.
    pub(super) fn report_if_silent(
        &self,
        diagnoser: &Diagnoser<'_>,
        service: &Name,
        step: Step,
        status: FindingStatus,
        findings: &mut Findings,
    ) -> bool {
        let holder = format!("{service} {}", self.location);
        let (code, message) = match &self.report {
            Ok(report) if report.is_truncated => {
                ("not_reported", format!("the report of {holder} is incomplete, because many of its pairs fail"))
            }
            Ok(report) if report.proxies.is_empty() => {
                let reason = "it uses Envoy or its own TLS, or it does not run there";
                ("not_reported", format!("{holder} does not report its state; {reason}"))
            }
            Ok(_) => return false,
            Err(NoReport::NoAgent) => {
                ("not_reported", format!("{holder} has no agent, so it does not report its state"))
            }
            Err(NoReport::Server(reason)) => {
                ("server_unreachable", format!("cannot read the report of {holder} from {reason}"))
            }
            Err(NoReport::Disconnected) => {
                let duration = self.party.and_then(|party| party.disconnected_for(diagnoser.context.now()));
                let since =
                    duration.map(|duration| format!(", and has been for {}", format_age(duration))).unwrap_or_default();

                findings
                    .add(step, status, "agent_disconnected", format!("the agent of {holder} is disconnected{since}"))
                    .advise("start the agent; if its host is destroyed, dismiss it with `carrack ca dismiss`")
                    .run("carrack status".into());
                return true;
            }
        };

        findings.add(step, status, code, message);
        true
    }

    /// A host that has left, or that an operator has dismissed, keeps its certificates until they expire.
    fn is_present(&self, state: &State) -> bool {
        if self.report.is_ok() {
            return !self.leaves.is_empty() || !self.proxies().is_empty();
        }

        let is_removed = self.agent.is_some_and(|name| state.cluster().agent(name).is_none());
        !self.leaves.is_empty()
            && !is_removed
            && !self.party.is_some_and(|party| party.is_dismissed || party.has_left())
    }
}

/// Without knowledge of a side, the active root is the one that it will present.
pub(super) fn default_summary(state: &State) -> SideSummary {
    let roots = state.roots().mesh().active().map(|root| root.material.id.to_string());
    SideSummary { roots: Vec::from_iter(roots), ..SideSummary::default() }
}

pub(super) fn list_locations<'h>(holders: impl Iterator<Item = &'h Holder<'h>>) -> String {
    let mut locations = Vec::from_iter(holders.map(|holder| holder.location.as_str()));
    locations.dedup();

    let others = locations.split_off(locations.len().min(NAMED_MAX)).len();
    if others > 0 { format!("{} and {others} more", locations.join(", ")) } else { locations.join(", ") }
}

pub(super) fn format_age(age: Duration) -> String {
    format_short_duration(Duration::from_secs(age.as_secs()))
}

fn describe_holder(state: &State, id: &HolderId) -> String {
    match id {
        HolderId::Agent(name) => match state.cluster().pod_of_agent(name) {
            Some(pod) => format!("in the pod {pod}"),
            None => format!("on the host {name}"),
        },
        HolderId::Pod(pod) => format!("in the pod {pod}"),
        HolderId::Login(accessor) => format!("in a program with the token {accessor}"),
        HolderId::Server(node) => match state.cluster().member(*node) {
            Some(server) => format!("on the server {}", server.name),
            None => "on a removed server".into(),
        },
    }
}
