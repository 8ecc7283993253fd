//! Requests and renews leaf certificates. Each identity has clients that request certificates with their own keys and
//! validate each result immediately. Occasionally a client sends an invalid request that must never be signed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    id::Serial,
    key::{Der, KeyKind, Signer},
    spiffe::{Identity, Name, SpiffeId},
    time::Timestamp,
    x509::{CertificateFacts, RequestedName, build_csr, pem},
};
use carrack_base::keys::secret::KeyFactory;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::json;

use super::{Leaf, RESPONSE_TIMEOUT, Worker, handshake::LeafKey};
use crate::{
    client::{ApiRequest, ApiResponse, RequestFailure},
    coverage::CoveragePoint,
    crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
    invariants::{
        observations::{ClientEvent, Observation},
        received_leaf,
    },
    trace::{EventDetail, Kind},
    world::{
        datacenter_name,
        shared::{RunContext, Stage},
    },
};

/// The percentage of requests that are invalid and must never be signed.
const INVALID_PERCENT: u32 = 8;

pub(super) async fn run(mut worker: Worker) {
    let keys = SeededKeyFactory::new(
        worker.shared.seed,
        &ProcessIncarnation::new(worker.host.as_str(), 1),
        KeyRegistry::default(),
    );
    let mut holder = ClientKeys { keys, signers: BTreeMap::new() };

    while worker.should_continue().await {
        let services: Vec<String> = worker.shared.workload_record().service_tokens.keys().cloned().collect();
        let Some(service) = services.choose(&mut worker.random).cloned() else { continue };
        if worker.random.random_ratio(INVALID_PERCENT, 100) {
            holder.send_invalid_csr(&mut worker, &service).await;
        } else {
            holder.request_leaf(&mut worker, &service).await;
        }
    }
}

/// The private keys of one client's leaf certificates.
struct ClientKeys {
    keys: SeededKeyFactory,
    signers: BTreeMap<String, Arc<dyn Signer>>,
}

impl ClientKeys {
    fn signer(&mut self, service: &str, kind: KeyKind) -> Arc<dyn Signer> {
        let generate = || {
            let key = self.keys.generate(kind).expect("failed to generate a leaf key");
            self.keys.signer(&key).expect("failed to create a signer for the new key")
        };
        self.signers.entry(service.to_owned()).or_insert_with(generate).clone()
    }

    async fn request_leaf(&mut self, worker: &mut Worker, service: &str) {
        if worker.random.random_ratio(1, 10) {
            self.signers.remove(service);
        }
        let kind = *[KeyKind::EcP256, KeyKind::EcP256, KeyKind::Ed25519]
            .choose(&mut worker.random)
            .expect("the list of key types is empty");
        let signer = self.signer(service, kind);

        let pending = PendingLeafRequest::new(&worker.shared, worker.datacenter, service, signer);
        let response = sign(worker, service, &pending.csr()).await;

        let what = format!("leaf of {service}");
        match response {
            // The simulation skipped time while the response was in flight, so the leaf may have expired.
            Ok(_) if pending.spans_time_skip(&worker.shared) => {}
            Ok(response) if response.is_success() => {
                let Some((serial, leaf)) = pending.receive(&worker.shared, &worker.host, &response) else { return };
                worker.shared.note(&worker.host, Kind::Issued, format!("{what}: {serial}, expires {}", leaf.not_after));
                worker.shared.workload_record().receive(serial, leaf);
                worker.shared.count_operation("issue", true);
            }
            Ok(response) => {
                if response.status == 429 {
                    worker.shared.mark(CoveragePoint::RateLimited);
                }
                trace_failure(worker, format!("{what}: {} {}", response.status, response.text()));
                worker.shared.count_operation("issue", false);
            }
            Err(failure) => {
                worker.shared.mark(CoveragePoint::OutcomeUnknown);
                trace_failure(worker, format!("{what}: {failure}"));
                worker.shared.count_operation("issue", false);
            }
        }
    }

    /// Sends an invalid CSR. Reports a violation if a server signs it.
    async fn send_invalid_csr(&mut self, worker: &mut Worker, service: &str) {
        let signer = self.signer(service, KeyKind::EcP256);
        let number = worker.random.random_range(0..invalid_csrs::KINDS);
        let (what, csr) =
            invalid_csrs::request(number, &*signer, worker.shared.scenario.identities, &identity(worker, service));

        let response = sign(worker, service, &csr).await;
        match &response {
            Ok(response) if response.is_success() => {
                worker
                    .shared
                    .violate("exactly_one_identity", format!("a leaf was signed for {what}: {}", response.text()));
            }
            Ok(response) if response.status < 500 => worker.shared.mark(CoveragePoint::BadCsrRefused),
            _ => {}
        }

        let text = response.map_or_else(|failure| failure.to_string(), |response| response.status.to_string());
        worker.shared.note(&worker.host, Kind::Client, format!("{what}: {text}"));
        worker.shared.count_operation("bad request", true);
    }
}

/// An in-flight request to a server for a leaf certificate.
pub(crate) struct PendingLeafRequest {
    datacenter: usize,
    signer: Arc<dyn Signer>,
    identity: Identity,
    requested_at_micros: u64,
    requested_at: Timestamp,
    skipped: Duration,
}

impl PendingLeafRequest {
    /// Starts a request for a service's leaf with the given key, and reports the request to the invariants.
    pub(super) fn new(shared: &RunContext, datacenter: usize, service: &str, signer: Arc<dyn Signer>) -> Self {
        let identity = identity_of(shared, datacenter, service);
        shared.observe(Observation::Client(ClientEvent::LeafRequested { identity: identity.to_string() }));
        let requested_at_micros = shared.clock.micros();
        let requested_at = shared.clock.now();
        Self { datacenter, signer, identity, requested_at_micros, requested_at, skipped: shared.clock.skipped() }
    }

    /// Starts a request with a key that is derived from `number`, so that each request in a burst has its own key.
    pub(crate) fn with_numbered_key(shared: &RunContext, datacenter: usize, service: &str, number: u32) -> Self {
        let keys =
            SeededKeyFactory::new(shared.seed, &ProcessIncarnation::new("herd", number.into()), KeyRegistry::default());
        let key = keys.generate(KeyKind::Ed25519).expect("failed to generate a leaf key");
        Self::new(shared, datacenter, service, keys.signer(&key).expect("failed to create a signer for the new key"))
    }

    /// Builds the CSR for this request.
    pub(crate) fn csr(&self) -> Der {
        build_csr(&*self.signer, &RequestedName::Leaf(&self.identity)).expect("failed to build the leaf's CSR")
    }

    /// Returns whether the simulation has skipped time since this request started.
    pub(super) fn spans_time_skip(&self, shared: &RunContext) -> bool {
        shared.clock.skipped() != self.skipped
    }

    /// Validates the leaf in a successful response, and reports it to the invariants.
    pub(super) fn receive(&self, shared: &RunContext, holder: &str, response: &ApiResponse) -> Option<(Serial, Leaf)> {
        let Some(leaf) = parse_leaf(response, holder, &self.signer) else {
            let text = format!("cannot parse the signing response for {}: {}", self.identity, response.text());
            shared.violate("served_chain_minimal", text);
            return None;
        };

        let serial = CertificateFacts::read(leaf.certificate.as_bytes()).map(|facts| facts.serial);
        received_leaf::validate_received_leaf(
            shared,
            &leaf,
            &self.identity,
            self.signer.public_key(),
            response,
            self.requested_at,
        );

        shared.observe(Observation::Client(ClientEvent::LeafReceived {
            datacenter: self.datacenter,
            identity: self.identity.to_string(),
            certificate: leaf.certificate.clone(),
            requested_at: self.requested_at_micros,
        }));
        Some((serial.expect("failed to read the leaf's serial number"), leaf))
    }
}

fn trace_failure(worker: &Worker, text: String) {
    worker.shared.note_detail(&worker.host, Kind::Client, EventDetail::Failed, text);
}

pub(super) fn identity(worker: &Worker, service: &str) -> Identity {
    identity_of(&worker.shared, worker.datacenter, service)
}

pub(super) fn identity_of(shared: &RunContext, datacenter: usize, service: &str) -> Identity {
    let trust_domain = shared.workload_record().trust_domain.clone().expect("the trust domain is not recorded yet");
    let datacenter =
        Name::parse("datacenter", &datacenter_name(datacenter)).expect("a simulated datacenter name is invalid");
    let service = Name::parse_service("service", service).expect("a simulated service name is invalid");
    Identity::Spiffe(SpiffeId::service(trust_domain, datacenter, service))
}

pub(super) async fn sign(worker: &mut Worker, service: &str, csr: &Der) -> Result<ApiResponse, RequestFailure> {
    let token = worker.shared.workload_record().service_tokens.get(service).cloned();
    worker.client.set_token(token);

    let host = worker.any_server();
    let body = json!({"Csr": pem::encode(pem::CERTIFICATE_REQUEST, csr), "Slot": worker.host});
    let is_late = worker.shared.stage() != Stage::Living;
    let within = if is_late { RESPONSE_TIMEOUT / 2 } else { RESPONSE_TIMEOUT };
    worker.client.call(&host, ApiRequest { method: "PUT", path: "/v1/carrack/sign", body: Some(body), within }).await
}

fn parse_leaf(response: &ApiResponse, holder: &str, signer: &Arc<dyn Signer>) -> Option<Leaf> {
    let json = response.json();
    let certificate = pem::decode_one(json["CertPEM"].as_str()?, pem::CERTIFICATE, 1 << 16).ok()?;
    let facts = CertificateFacts::read(certificate.as_bytes()).ok()?;
    let chain_pem = json["ChainPEM"].as_str()?;
    let chain = pem::decode_certificates(chain_pem).ok()?;

    let identity = json["SpiffeID"].as_str()?.to_owned();
    let holder = holder.to_owned();
    let key = LeafKey(signer.clone());
    Some(Leaf { identity, holder, key, certificate, chain, not_after: facts.not_after })
}

/// CSRs that must never be signed.
mod invalid_csrs;

pub(super) use invalid_csrs::with_names;
