//! Requests leaf certificates from an agent and validates them. Each must have the requested identity, match the
//! returned key, have a complete and ordered chain, and be valid according to the agent's clock. Its root must be in
//! the trust bundle of that agent and of every other agent that is connected to its servers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    id::{Revision, Serial},
    key::{Der, Signer},
    time::Timestamp,
    x509::{CertificateFacts, pem},
};
use carrack_base::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};
use futures::future::join_all;
use rand::{RngExt, seq::IndexedRandom};

use super::{AgentWorker, get};
use crate::{
    client::{ApiResponse, Client, RequestFailure},
    coverage::CoveragePoint,
    crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
    invariants::{
        observations::{ClientEvent, Observation},
        received_leaf::{check_chain_nesting, find_mismatch},
        rotation::every_live_leaf_verifies::verify_twice,
    },
    trace::Kind,
    workloads::{Leaf, handshake::LeafKey, issue::identity_of},
    world::{agent::AgentHost, shared::RunContext},
};

/// The name of the invariant that this module checks.
const NAME: &str = "served_chain_minimal";
/// How long a connected agent may lack a root that another agent already uses.
const PUBLISHED_WITHIN_MICROS: u64 = 3_000_000;
/// The maximum number of simulation steps between an agent's cache lookup and the check of its response.
const RESPONSE_TICKS: u32 = 4;
/// The number of requests per service in a burst.
const BURST_REQUESTS_PER_SERVICE: usize = 4;

pub(super) async fn run(mut worker: AgentWorker) {
    let mut indices = ServiceIndexes::default();
    let mut woke_at = 0;
    while worker.should_continue().await {
        if woke_at != worker.agent.woke_at() {
            woke_at = worker.agent.woke_at();
            worker.wait_until_ready().await;
            send_burst(&worker).await;
            continue;
        }

        let services: Vec<(String, String)> =
            worker.shared.workload_record().service_tokens.clone().into_iter().collect();
        let (service, secret) =
            services.choose(&mut worker.random).expect("the operator has created no service tokens").clone();
        worker.client.set_token(Some(secret));
        let path = match indices.0.get(&service).filter(|_| worker.random.random_ratio(1, 3)) {
            Some(index) => format!("{}?index={index}&wait=2s", path(&service)),
            None => path(&service),
        };

        let pending = AgentLeafRequest::begin(&worker.shared, &worker.agent);
        let response = worker.fetch(&path).await;
        worker.note("leaf of an agent", &format!("leaf of {service}"), pending.requested_at, &response);

        let Some(response) = response.ok().filter(ApiResponse::is_success) else { continue };
        indices.check(&worker, &service, &response);
        pending.take(&service, &response);
    }
}

/// The latest blocking query index for each service.
#[derive(Default)]
struct ServiceIndexes(BTreeMap<String, u64>);

impl ServiceIndexes {
    fn check(&mut self, worker: &AgentWorker, service: &str, response: &ApiResponse) {
        let index = response.index.unwrap_or(0);
        let newest = self.0.entry(service.to_owned()).or_default();
        if index < *newest {
            let host = &worker.agent.host;
            let text = format!("the agent {host} returned index {index} after {newest} for the leaf of {service}");
            worker.shared.violate("watch_monotone", text);
        }
        *newest = index.max(*newest);
    }
}

pub(super) fn path(service: &str) -> String {
    format!("/v1/agent/connect/ca/leaf/{service}")
}

/// Sends a burst of concurrent leaf requests after the agent has started or resumed. Each has its own connection.
async fn send_burst(worker: &AgentWorker) {
    let services: Vec<(String, String)> = worker.shared.workload_record().service_tokens.clone().into_iter().collect();
    let all = services.iter().cycle().take(services.len() * BURST_REQUESTS_PER_SERVICE);
    let requests = all.map(|(service, secret)| {
        let shared = worker.shared.clone();
        let agent = worker.agent.clone();
        let mut client = Client::for_agent(&shared, Some(secret.clone()));
        async move {
            let pending = AgentLeafRequest::begin(&shared, &agent);
            let response = get(&mut client, &agent, &path(service)).await;
            (service.clone(), pending, response)
        }
    });

    let mut served = 0;
    for (service, pending, response) in join_all(requests).await {
        let response: Result<ApiResponse, RequestFailure> = response;
        worker.note("leaf of an agent in a herd", &format!("leaf of {service}"), pending.requested_at, &response);
        if let Some(response) = response.ok().filter(ApiResponse::is_success) {
            served += 1;
            pending.take(&service, &response);
        }
    }

    if served > services.len() {
        worker.shared.mark(CoveragePoint::HerdAtAgent);
    }
}

/// An in-flight request to an agent for a leaf certificate.
pub(super) struct AgentLeafRequest {
    shared: Arc<RunContext>,
    agent: Arc<AgentHost>,
    pub(super) requested_at: u64,
    /// The time on the agent's clock when the request started.
    started_by_agent_clock: Timestamp,
}

impl AgentLeafRequest {
    pub(super) fn begin(shared: &Arc<RunContext>, agent: &Arc<AgentHost>) -> Self {
        let requested_at = shared.clock.micros();
        let started_by_agent_clock = agent_time(agent);
        Self { shared: shared.clone(), agent: agent.clone(), requested_at, started_by_agent_clock }
    }

    /// Validates the leaf in a successful HTTP response, and records it for the workloads on this host. Returns the
    /// parsed certificate, or `None` after reporting a violation.
    pub(super) fn take(&self, service: &str, response: &ApiResponse) -> Option<CertificateFacts> {
        if self.agent.connection().is_none() && response.is_cached {
            self.shared.mark(CoveragePoint::AgentServedAlone);
        }
        self.accept_leaf(service, read(response))
    }

    /// Validates and records a leaf that the caller has already parsed, such as an SVID from the Workload API.
    pub(super) fn accept_leaf(&self, service: &str, served: Result<ServedLeaf, String>) -> Option<CertificateFacts> {
        let shared = &self.shared;
        let served = match served {
            Ok(served) => served,
            Err(reason) => {
                shared.violate(NAME, format!("the leaf of {service} that {} served: {reason}", self.agent.host));
                return None;
            }
        };

        let facts = served.facts.clone();
        if let Err((name, reason)) = self.validate(service, &served) {
            shared.violate(name, format!("the leaf of {service} that {} served: {reason}", self.agent.host));
            return None;
        }

        self.record_leaf(facts.serial, served);
        Some(facts)
    }

    fn validate(&self, service: &str, served: &ServedLeaf) -> Result<(), (&'static str, String)> {
        let identity = identity_of(&self.shared, self.agent.datacenter, service);
        if let Some(text) = find_mismatch(&served.facts, &identity, served.signer.public_key()) {
            return Err(("exactly_one_identity", text));
        }
        if served.identity != identity.to_string() {
            return Err((NAME, format!("the response reports the identity {}; expected {identity}", served.identity)));
        }
        check_chain_nesting(&self.shared, &served.facts, &self.leaf(served));

        // The agent's clock may have jumped, or its host may have been suspended, while the response was in flight.
        let times = [self.started_by_agent_clock, agent_time(&self.agent)];
        let is_valid_at = |at: &Timestamp| served.facts.not_before <= *at && *at < served.facts.not_after;
        let Some(at) = times.into_iter().find(is_valid_at) else {
            let from = served.facts.not_before;
            let to = served.facts.not_after;
            return Err((
                NAME,
                format!("valid from {from} to {to}, but requested at {} and received at {}", times[0], times[1]),
            ));
        };

        self.verify(served, at)
    }

    /// Verifies the chain against the trust bundle of the serving agent, and of every other agent that has been
    /// connected for longer than `PUBLISHED_WITHIN_MICROS`.
    fn verify(&self, served: &ServedLeaf, at: Timestamp) -> Result<(), (&'static str, String)> {
        let leaf = served.certificate.as_bytes();
        let chain: Vec<&[u8]> = served.chain.iter().map(Der::as_bytes).collect();
        let now = self.shared.clock.micros();

        let mut verified: Vec<Vec<Der>> = Vec::new();
        let others = self.shared.agents.values().filter(|other| other.host != self.agent.host);
        for agent in std::iter::once(&self.agent).chain(others) {
            let is_own = agent.host == self.agent.host;
            let Some(bundle) = agent.caches().and_then(|caches| caches.followed.bundle()) else { continue };
            let within = PUBLISHED_WITHIN_MICROS * u64::from(self.shared.scenario.slowness());
            let is_connected = agent.connection().is_some_and(|connection| connection.since + within < now);
            let anchors: Vec<Der> = bundle.anchors().into_iter().cloned().collect();
            if (!is_own && !is_connected) || verified.contains(&anchors) {
                continue;
            }

            if is_own && served.chain.iter().any(|der| anchors.contains(der)) {
                return Err((NAME, "the chain includes a root".into()));
            }

            let bytes: Vec<&[u8]> = anchors.iter().map(Der::as_bytes).collect();
            if let Err(error) = verify_twice(leaf, &chain, &bytes, at)
                && !self.may_reject(&served.chain, agent)
            {
                let name = if is_own { NAME } else { "published_before_used" };
                return Err((name, format!("the trust bundle of {} rejects it: {error}", agent.host)));
            }
            verified.push(anchors);
        }

        Ok(())
    }

    /// Returns whether `agent` may reject the chain. The serving agent may do so only if it removed the root as
    /// compromised while the response was in flight. For another agent, there are two cases:
    ///
    /// - The root was removed as compromised, and the serving agent has not received the new trust bundle yet.
    /// - The root is not cross-signed, and the other agent's server is partitioned from its leader and lacks it.
    fn may_reject(&self, chain: &[Der], agent: &AgentHost) -> bool {
        let issuer = chain.first().and_then(|der| CertificateFacts::read(der.as_bytes()).ok());
        let root = issuer.and_then(|issuer| issuer.authority_key_id);

        let server = agent.connection().and_then(|connection| self.shared.servers.get(&connection.server).cloned());
        let applied = server.and_then(|server| server.context()).map(|context| context.replica.status().applied);
        let revision = Revision(applied.unwrap_or(0));

        let lineage = &self.shared.workload_record().generations;
        root.is_some_and(|root| {
            if agent.host == self.agent.host {
                let in_flight = self.shared.scenario.tick * RESPONSE_TICKS;
                let since = |at| Duration::from_micros(self.shared.clock.micros().saturating_sub(at));
                let was_trusted = agent.last_trusted_at(&root).is_some_and(|at| since(at) <= in_flight);
                return was_trusted && lineage.is_removed_as_compromised(&root);
            }
            lineage.is_removed_as_compromised(&root) || lineage.is_unknown(agent.datacenter, revision, &root)
        })
    }

    fn leaf(&self, served: &ServedLeaf) -> Leaf {
        Leaf {
            identity: served.identity.clone(),
            holder: self.agent.host.clone(),
            key: LeafKey(served.signer.clone()),
            certificate: served.certificate.clone(),
            chain: served.chain.clone(),
            not_after: served.facts.not_after,
        }
    }

    fn record_leaf(&self, serial: Serial, served: ServedLeaf) {
        let shared = &self.shared;
        let leaf = self.leaf(&served);

        {
            let mut workload_record = shared.workload_record();
            if workload_record.leaves.contains_key(&serial) {
                return;
            }
            let former = workload_record.newest.get(&(leaf.identity.clone(), leaf.holder.clone()));
            let former_expiry =
                former.and_then(|former| workload_record.leaves.get(former)).map(|former| former.not_after);
            if former_expiry.is_some_and(|expiry| expiry < shared.clock.now()) {
                shared.mark(CoveragePoint::AgentOutlivedLeaf);
            }
            workload_record.receive(serial, leaf);
        }

        let text = format!("leaf of {}: {serial}, expires {}", served.identity, served.facts.not_after);
        shared.note(&self.agent.host, Kind::Issued, text);
        let datacenter = self.agent.datacenter;
        let identity = served.identity;
        let certificate = served.certificate;
        shared.observe(Observation::Client(ClientEvent::AgentLeafReceived { datacenter, identity, certificate }));
    }
}

/// The certificate, chain and key that an agent returned.
pub(super) struct ServedLeaf {
    certificate: Der,
    chain: Vec<Der>,
    facts: CertificateFacts,
    identity: String,
    signer: Arc<dyn Signer>,
}

fn read(response: &ApiResponse) -> Result<ServedLeaf, String> {
    let json = response.json();
    let text = |field: &str| json[field].as_str().ok_or_else(|| format!("the response has no {field}"));
    let certificates = text("CertPEM")?;
    let key = text("PrivateKeyPEM")?;
    for (field, text) in [("CertPEM", certificates), ("PrivateKeyPEM", key)] {
        if !text.ends_with("-----\n") {
            return Err(format!("{field} does not end in a newline"));
        }
    }

    let certificates = pem::decode_certificates(certificates).map_err(|error| error.to_string())?;
    ServedLeaf::new(certificates, key, text("ServiceURI")?.to_owned())
}

impl ServedLeaf {
    /// Parses a leaf with its chain, its PEM private key, and the identity that the agent reported for it.
    pub(super) fn new(mut certificates: Vec<Der>, key: &str, identity: String) -> Result<Self, String> {
        if certificates.len() < 2 {
            return Err("the chain has no issuer certificate".into());
        }

        let certificate = certificates.remove(0);
        let facts = CertificateFacts::read(certificate.as_bytes()).map_err(|error| error.to_string())?;

        let key = AwsLcKeyFactory.import(key).map_err(|error| error.to_string())?;
        // The key factory is needed only for deterministic signatures. It generates no key, so its seed is arbitrary.
        let signers = SeededKeyFactory::new(
            crate::random::Seed(0),
            &ProcessIncarnation::new("workload", 0),
            KeyRegistry::default(),
        );
        let signer = signers.signer(&key).map_err(|error| error.to_string())?;
        if facts.public_key != *signer.public_key() {
            return Err("the private key does not match the certificate".into());
        }

        Ok(Self { certificate, chain: certificates, facts, identity, signer })
    }
}

/// Returns the current time on an agent's clock.
pub(super) fn agent_time(agent: &AgentHost) -> Timestamp {
    carrack_ports::WallClock::now(&agent.clock)
}
