//! Sends connection authorization requests to servers and agents. `deny_takes_effect` checks the decisions that depend
//! on intentions. This module checks the requests that must be denied regardless of intentions (`default_deny`).

use std::collections::BTreeMap;

use carrack_authority::{id::Serial, key::Der, time::Timestamp, x509::pem};
use rand::{RngExt, seq::IndexedRandom};
use serde_json::{Value, json};

use super::{RESPONSE_TIMEOUT, Worker, agent::AgentWorker, issue::identity_of};
use crate::{
    client::{ApiRequest, ApiResponse, RequestFailure},
    coverage::CoveragePoint,
    invariants::observations::{ClientEvent, ConnectionQuery, Observation},
    random::Stream,
    trace::{EventDetail, Kind},
    world::{datacenter_name, shared::RunContext},
};

/// The name of the invariant that this module checks.
const NAME: &str = "default_deny";
const PATH: &str = "/v1/agent/connect/authorize";
/// The percentage of authorization requests that are invalid and must never be allowed.
const INVALID_PERCENT: u32 = 15;
/// How long ago a leaf must have expired for every moderately skewed clock to consider it expired.
const EXPIRED_FOR: std::time::Duration = std::time::Duration::from_secs(7200);

/// Sends authorization requests from a client to random servers.
pub(super) async fn query_servers(mut worker: Worker) {
    while worker.should_continue().await {
        let probe = AuthorizationProbe::draw(&worker.shared, worker.datacenter, &mut worker.random);
        let host = worker.any_server();
        worker.client.set_token(Some(probe.secret.clone()));

        let requested_at = worker.shared.clock.micros();
        let call = ApiRequest { method: "POST", path: PATH, body: Some(probe.body.clone()), within: RESPONSE_TIMEOUT };
        let response = worker.client.call(&host, call).await;
        probe.check_response(&worker.shared, worker.datacenter, &host, requested_at, &response);
    }
}

/// Sends authorization requests from a workload to its local agent.
pub(super) async fn query_agent(mut worker: AgentWorker) {
    let mut allowed: BTreeMap<ConnectionQuery, bool> = BTreeMap::new();
    while worker.should_continue_eagerly().await {
        let shared = worker.shared.clone();
        let agent = worker.agent.clone();
        let probe = AuthorizationProbe::draw(&shared, agent.datacenter, &mut worker.random);
        worker.client.set_token(Some(probe.secret.clone()));

        let requested_at = shared.clock.micros();
        let call = ApiRequest { method: "POST", path: PATH, body: Some(probe.body.clone()), within: RESPONSE_TIMEOUT };
        let response = worker.client.call(&agent.host, call).await;
        if response.as_ref().is_ok_and(ApiResponse::is_success) {
            worker.report_served("a decision", None, requested_at);
        }

        let Some(is_allowed) = probe.check_response(&shared, agent.datacenter, &agent.host, requested_at, &response)
        else {
            continue;
        };
        let Some(question) = probe.question else { continue };
        let was_revoked = response.is_ok_and(|response| response.text().contains("is revoked"));
        if was_revoked {
            shared.mark(CoveragePoint::RevokedAtAgent);
        }
        if allowed.insert(question, is_allowed) == Some(true) && !is_allowed && !was_revoked {
            shared.mark(CoveragePoint::DenyReachedAgent);
        }
    }
}

/// An in-flight connection authorization request.
pub(super) struct AuthorizationProbe {
    /// A description of the request, for the trace and for violations.
    what: String,
    secret: String,
    body: Value,
    /// The connection to evaluate against the intentions. `None` marks an invalid request, which must be denied.
    question: Option<ConnectionQuery>,
}

impl AuthorizationProbe {
    fn draw(shared: &RunContext, datacenter: usize, random: &mut Stream) -> Self {
        let services: Vec<(String, String)> = shared.workload_record().service_tokens.clone().into_iter().collect();
        let mut source = services.choose(random);
        let (mut destination, mut secret) =
            services.choose(random).expect("the operator has created no service tokens").clone();

        // Prefer the service pairs whose intentions were written recently.
        let written: Vec<(String, String)> = shared.workload_record().written_pairs.iter().cloned().collect();
        if let Some((from, to)) = written.choose(random).filter(|_| random.random_ratio(1, 2)) {
            let find = |name: &String| services.iter().find(|(service, _)| service == name);
            source = find(from).or(source);
            (destination, secret) = find(to).cloned().unwrap_or((destination, secret));
        }
        let source = source.expect("the operator has created no service tokens").0.clone();

        if random.random_ratio(INVALID_PERCENT, 100) {
            return Self::invalid(shared, datacenter, random, &source, &destination, secret);
        }

        // The source can be in any datacenter, because intentions match services regardless of datacenter.
        let home = random.random_range(0..shared.scenario.datacenters());
        let uri = identity_of(shared, home, &source).to_string();
        let serial = random.random_ratio(1, 3).then(|| random_leaf_serial(shared, random, &uri)).flatten();
        Self::regular(uri, source, destination, secret, serial)
    }

    pub(super) fn regular(
        uri: String,
        source: String,
        destination: String,
        secret: String,
        serial: Option<Serial>,
    ) -> Self {
        let mut body = json!({"Target": destination, "ClientCertURI": uri});
        if let Some(serial) = serial {
            body["ClientCertSerial"] = serial.to_string().into();
        }

        let what = format!("{source} to {destination}{}", if serial.is_some() { " with a serial" } else { "" });
        Self { what, secret, body, question: Some(ConnectionQuery { source, destination, serial }) }
    }

    /// Builds an invalid request that must never be allowed.
    fn invalid(
        shared: &RunContext,
        datacenter: usize,
        random: &mut Stream,
        source: &str,
        destination: &str,
        secret: String,
    ) -> Self {
        let good = identity_of(shared, datacenter, source).to_string();
        let trust_domain = shared.workload_record().trust_domain.clone();
        let home = datacenter_name(datacenter);
        let trust_domain = trust_domain.expect("the trust domain is not recorded yet");
        let mut body = json!({"Target": destination, "ClientCertURI": good});
        let mut secret = secret;

        let what = match random.random_range(0..6) {
            0 => {
                secret = uuid::Builder::from_random_bytes(random.random()).into_uuid().to_string();
                "an unknown token"
            }
            1 => {
                body["ClientCertURI"] = format!("spiffe://evil.example/ns/default/dc/{home}/svc/{source}").into();
                "a foreign trust domain"
            }
            2 => {
                let wrong = [format!("spiffe://{trust_domain}"), format!("{good}/"), source.to_owned(), String::new()];
                body["ClientCertURI"] =
                    wrong.choose(random).expect("the list of malformed identities is empty").clone().into();
                "a malformed identity"
            }
            3 => {
                body["ClientCertURI"] = format!("spiffe://{trust_domain}/agent/client/dc/{home}/id/{source}").into();
                "an agent's identity"
            }
            4 => {
                body["Unknown"] = "x".into();
                "an unknown field"
            }
            _ => match expired_leaf(shared, datacenter, random) {
                Some((uri, certificate)) => {
                    body["ClientCertURI"] = uri.into();
                    body["ClientCert"] = pem::encode_certificates([&certificate]).into();
                    "an expired certificate"
                }
                None => {
                    body["ClientCertURI"] = good.replace("/svc/", "/svc/a/b/").into();
                    "a SPIFFE ID with an invalid path"
                }
            },
        };

        Self { what: format!("{what} to {destination}"), secret, body, question: None }
    }

    /// Reports a violation if an invalid request was allowed, and passes the decision on a valid request to the
    /// invariants. Returns whether the connection was allowed, or `None` if the request failed.
    fn check_response(
        &self,
        shared: &RunContext,
        datacenter: usize,
        host: &str,
        requested_at: u64,
        response: &Result<ApiResponse, RequestFailure>,
    ) -> Option<bool> {
        let success = response.as_ref().ok().filter(|response| response.is_success());
        let kind = if shared.agents.contains_key(host) { "authorize at an agent" } else { "authorize at a server" };
        // A rejected invalid request counts as a successful operation.
        shared.count_operation(kind, success.is_some() || self.question.is_none());

        let Some(success) = success else {
            let text = response
                .as_ref()
                .map_or_else(ToString::to_string, |response| format!("{} {}", response.status, response.text()));
            shared.note_detail(host, Kind::Client, EventDetail::Failed, format!("{}: {text}", self.what));
            return None;
        };

        let is_allowed = success.json()["Authorized"] == true;
        let reason = success.json()["Reason"].to_string();
        shared.note(host, Kind::Client, format!("{}: {is_allowed}, {reason}", self.what));
        match &self.question {
            Some(question) => {
                let host = host.to_owned();
                let question = question.clone();
                shared.observe(Observation::Client(ClientEvent::Authorized {
                    datacenter,
                    host,
                    question,
                    is_allowed,
                    reason,
                    requested_at,
                }));
            }
            None if is_allowed => shared.violate(NAME, format!("{host} allows {}: {reason}", self.what)),
            None => {}
        }

        Some(is_allowed)
    }
}

/// Returns the serial number of a random host's newest leaf for an identity.
fn random_leaf_serial(shared: &RunContext, random: &mut Stream, uri: &str) -> Option<Serial> {
    let workload_record = shared.workload_record();
    let serials: Vec<Serial> =
        workload_record.newest.iter().filter(|((of, _), _)| of == uri).map(|(_, serial)| *serial).collect();
    serials.choose(random).copied()
}

/// Returns a leaf that has expired according to both the servers' clocks and cluster time. If all clocks of a
/// datacenter are or recently were behind, its servers cannot know that a leaf has expired in true time.
fn expired_leaf(shared: &RunContext, datacenter: usize, random: &mut Stream) -> Option<(String, Der)> {
    let behind =
        shared.servers_of(datacenter).filter(|server| server.belongs()).map(|server| server.clock.ahead().min(0));
    let behind = std::time::Duration::from_millis(behind.max().unwrap_or_default().unsigned_abs());
    let cluster_times = shared
        .servers_of(datacenter)
        .filter_map(|server| server.context())
        .map(|context| context.replica.cluster_time());
    let now = shared.clock.now().minus(behind).min(cluster_times.min()?);

    let has_expired = |end: Timestamp| end.plus(EXPIRED_FOR) < now;
    let workload_record = shared.workload_record();
    let expired: Vec<_> = workload_record.leaves.values().filter(|leaf| has_expired(leaf.not_after)).collect();
    expired.choose(random).map(|leaf| (leaf.identity.clone(), leaf.certificate.clone()))
}
