//! The mesh prober, which performs TLS handshakes between unexpired leaf certificates. Each side uses the trust bundle
//! that its host last fetched, which may be stale. No handshake may fail (`no_failed_handshake`) unless a bundle has
//! missed two rotations.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    id::Revision,
    key::Der,
    time::Timestamp,
    x509::{CertificateFacts, pem},
};
use rand::{RngExt, seq::SliceRandom};
use tokio::time::sleep;

use super::{
    Leaf, POLL_INTERVAL, RESPONSE_TIMEOUT, Worker,
    handshake::{HandshakePeer, perform_handshake},
    record::WorkloadRecord,
};
use crate::{
    client::ApiRequest,
    trace::{EventDetail, Kind},
    world::shared::Stage,
};

/// The interval between probe rounds in a long run.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum number of rounds. A short run reduces the interval to reach it.
const ROUNDS_MIN: u32 = 6;
/// The limit on handshakes per host and round. Each one costs a few milliseconds of real CPU time.
const HANDSHAKES_MAX: usize = 8;
/// The maximum age of a trust bundle in a handshake. A host with an older bundle must fetch a new one first.
const BUNDLE_AGE_MAX: Duration = Duration::from_secs(3600);

/// The trust bundle that a client's host last fetched.
#[derive(Clone, Debug)]
pub(crate) struct Bundle {
    /// The root certificates.
    pub(crate) roots: Arc<[Der]>,
    /// The time at which the request for the bundle started.
    pub(crate) fetched_at: Timestamp,
    /// The datacenter that served the bundle.
    pub(crate) datacenter: usize,
    /// The revision at which the bundle last changed in that datacenter.
    pub(crate) revision: Revision,
}

pub(super) async fn run(mut worker: Worker) {
    worker.client.set_token(None);
    fetch(&mut worker).await;
    while wait_for_next_round(&mut worker).await {
        // A bundle is fetched in half of the rounds, so that its age varies.
        if !has_bundle(&worker) || worker.random.random_ratio(1, 2) {
            fetch(&mut worker).await;
        }
        probe(&mut worker);
    }
    probe(&mut worker);
}

/// Waits for the next round. Returns false if the workload stage of the run has ended.
async fn wait_for_next_round(worker: &mut Worker) -> bool {
    let round =
        ROUND_INTERVAL.min(worker.shared.scenario.chaos / ROUNDS_MIN).mul_f64(worker.random.random_range(0.7..1.3));
    let polls = round.as_millis() / POLL_INTERVAL.as_millis();
    for _ in 0..polls {
        if worker.shared.stage() != Stage::Living {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

fn has_bundle(worker: &Worker) -> bool {
    let now = worker.shared.clock.now();
    worker.shared.workload_record().bundles.get(&worker.host).is_some_and(|bundle| is_fresh(bundle, now))
}

fn is_fresh(bundle: &Bundle, now: Timestamp) -> bool {
    bundle.fetched_at.plus(BUNDLE_AGE_MAX) > now
}

async fn fetch(worker: &mut Worker) {
    let host = worker.any_server();
    let requested_at = worker.shared.clock.now();
    let path = "/v1/connect/ca/roots?pem=true&stale";
    let response =
        worker.client.call(&host, ApiRequest { method: "GET", path, body: None, within: RESPONSE_TIMEOUT }).await;

    let is_success = response.as_ref().is_ok_and(|response| response.is_success());
    worker.shared.count_operation("fetch bundle", is_success);
    let Some(response) = response.ok().filter(|response| response.is_success()) else { return };

    match pem::decode_certificates(&String::from_utf8_lossy(&response.body)) {
        Ok(roots) if !roots.is_empty() => {
            let revision = Revision(response.index.unwrap_or(u64::MAX));
            let bundle =
                Bundle { roots: roots.into(), fetched_at: requested_at, datacenter: worker.datacenter, revision };
            worker.shared.workload_record().bundles.insert(worker.host.clone(), bundle);
        }
        _ => {
            let text = format!("cannot parse the trust bundle from {host}: {}", response.text());
            worker.shared.violate("no_failed_handshake", text);
        }
    }
}

/// Performs up to `HANDSHAKES_MAX` handshakes between this host's leaves and random usable leaves.
fn probe(worker: &mut Worker) {
    let now = worker.shared.clock.now();
    let live = live_leaves(worker, now);
    let mut pairs: Vec<(&ProbeCredentials, &ProbeCredentials)> = Vec::new();
    for client in live.iter().filter(|credentials| credentials.leaf.holder == worker.host) {
        pairs.extend(live.iter().map(|server| (client, server)));
    }
    let (chosen, _) = pairs.partial_shuffle(&mut worker.random, HANDSHAKES_MAX);

    let Some(trust_domain) = worker.shared.workload_record().trust_domain.clone() else { return };
    for (client, server) in chosen {
        let workload_record = worker.shared.workload_record();
        if client.is_too_old_for(server, &workload_record) || server.is_too_old_for(client, &workload_record) {
            continue;
        }
        drop(workload_record);

        let result = perform_handshake(&client.peer(), &server.peer(), &trust_domain, now);
        let what =
            format!("{} of {} to {} of {}", client.name(), client.leaf.holder, server.name(), server.leaf.holder);
        worker.shared.counts().handshakes += 1;

        match result {
            Ok(()) => worker.shared.note(&worker.host, Kind::Handshake, format!("{what}: ok")),
            Err(error) => {
                let text = format!("{what}: {error}");
                worker.shared.note_detail(&worker.host, Kind::Handshake, EventDetail::Failed, text);
                let text = format!(
                    "{what} at {now}: {error}; the leaves expire {} and {}, the bundles were fetched {} and {}",
                    client.leaf.not_after, server.leaf.not_after, client.bundle.fetched_at, server.bundle.fetched_at
                );
                worker.shared.violate("no_failed_handshake", text);
            }
        }
    }
}

/// A usable leaf certificate and the trust bundle of its host.
struct ProbeCredentials {
    leaf: Leaf,
    bundle: Bundle,
}

impl ProbeCredentials {
    fn peer(&self) -> HandshakePeer<'_> {
        let chain = std::iter::once(&self.leaf.certificate).chain(self.leaf.chain.iter()).collect();
        HandshakePeer { key: &self.leaf.key, chain, bundle: self.bundle.roots.clone() }
    }

    /// Returns whether this side's trust bundle is too old to verify the peer's leaf, for example after two rotations.
    fn is_too_old_for(&self, other: &Self, workload_record: &WorkloadRecord) -> bool {
        workload_record.generations.is_too_old_for(self.bundle.datacenter, self.bundle.revision, &other.leaf.chain)
    }

    /// Returns the service name, which is the last segment of the SPIFFE ID.
    fn name(&self) -> &str {
        self.leaf.identity.rsplit('/').next().unwrap_or(&self.leaf.identity)
    }
}

/// Returns whether a leaf and its chain have reached their `not_before` times. If all servers' clocks were ahead, a
/// leaf becomes valid later and workloads keep their previous one. Every other leaf must be valid immediately, which is
/// checked when it is received.
fn has_become_valid(leaf: &Leaf, now: Timestamp) -> bool {
    let is_started = |der: &Der| CertificateFacts::read(der.as_bytes()).is_ok_and(|facts| facts.not_before <= now);
    is_started(&leaf.certificate) && leaf.chain.iter().all(is_started)
}

/// Returns the newest leaf of each identity and host, if it is currently valid and its host has a fresh trust bundle.
fn live_leaves(worker: &Worker, now: Timestamp) -> Vec<ProbeCredentials> {
    let workload_record = worker.shared.workload_record();
    let live = workload_record.newest.values().filter_map(|serial| {
        let leaf = workload_record.leaves.get(serial)?;
        let bundle = workload_record.bundles.get(&leaf.holder).filter(|bundle| is_fresh(bundle, now))?;
        (leaf.not_after > now && has_become_valid(leaf, now))
            .then(|| ProbeCredentials { leaf: leaf.clone(), bundle: bundle.clone() })
    });
    live.collect()
}
