//! Generates issuance load. Each client sends one signing request at a time, round-robin across the servers, and
//! records the certificates that it receives.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use carrack_authority::{
    key::KeyKind,
    spiffe::{Identity, SpiffeId},
    x509::{RequestedName, build_csr, pem},
};
use carrack_base::keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory};
use serde_json::{Value, json};

use crate::{
    cluster::Cluster,
    http::{Http, HttpResponse},
    wait,
};

/// Delay after a failed request, so that the clients do not use the CPU time that an election needs.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Upper bound on the size of a PEM certificate.
const CERTIFICATE_BYTES_MAX: usize = 16 << 10;

/// A certificate that a client received.
#[derive(Clone, Debug)]
pub struct Received {
    /// The serial number from the response.
    pub serial: String,
    /// The SHA-256 digest of the DER certificate.
    pub digest: String,
    /// When the request was sent.
    pub requested_at: Instant,
    /// When the response arrived.
    pub received_at: Instant,
}

/// The combined results of all clients.
#[derive(Debug, Default)]
struct LoadResults {
    received: Vec<Received>,
    /// Responses with a status other than 200, 429 or 503. They are errors even while servers are failing.
    unexpected: Vec<String>,
}

/// Running load clients. They stop on drop.
pub struct Load {
    is_stopping: Arc<AtomicBool>,
    results: Arc<Mutex<LoadResults>>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts `clients` client threads against `cluster`.
    pub fn start(cluster: &Cluster, clients: usize) -> Self {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let results = Arc::new(Mutex::new(LoadResults::default()));
        let servers: Vec<Http> =
            cluster.servers.iter().map(|server| server.client().with_token(&cluster.token)).collect();

        let start = |number: usize| {
            let is_stopping = is_stopping.clone();
            let results = results.clone();
            let servers = servers.clone();
            let body = json!({ "Csr": csr(cluster, &format!("load-{number}")) });
            thread::spawn(move || run(number, &servers, &body, &is_stopping, &results))
        };
        let clients = (0..clients).map(start).collect();

        Self { is_stopping, results, clients }
    }

    /// Waits until a request sent after `moment` succeeds. Returns the time from `moment` to its response.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_for_one_after(&self, moment: Instant) -> Duration {
        wait::until("a certificate for a client", || {
            let results = self.results.lock().unwrap_or_else(PoisonError::into_inner);
            let recent = results.received.iter().rev().take_while(|received| received.received_at > moment);
            let first =
                recent.filter(|received| received.requested_at > moment).map(|received| received.received_at).min();
            first.map(|at| at - moment).ok_or_else(|| format!("only {} earlier certificates", results.received.len()))
        })
    }

    /// Waits until the clients have received `count` certificates in total.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_for_count(&self, count: usize) {
        wait::until(&format!("{count} certificates"), || {
            let received = self.results.lock().unwrap_or_else(PoisonError::into_inner).received.len();
            wait::holds(received >= count, || format!("{received} were received"))
        });
    }

    /// Stops the clients, and returns all certificates that they received.
    ///
    /// # Panics
    /// Panics if a client got a status other than 200, 429 or 503.
    #[track_caller]
    pub fn stop(mut self) -> Vec<Received> {
        self.is_stopping.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("a client thread panicked");
        }

        let results = std::mem::take(&mut *self.results.lock().unwrap_or_else(PoisonError::into_inner));
        assert!(
            results.unexpected.is_empty(),
            "{} unexpected responses; the first: {}",
            results.unexpected.len(),
            results.unexpected[0]
        );
        results.received
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

/// Returns a PEM CSR for `service` with a new key.
///
/// # Panics
/// Panics if the cluster does not report its trust domain and datacenter.
#[track_caller]
pub fn csr(cluster: &Cluster, service: &str) -> String {
    csr_with_key(cluster, service, KeyKind::EcP256)
}

/// Like [`csr`], for a key of the given type.
pub fn csr_with_key(cluster: &Cluster, service: &str, kind: KeyKind) -> String {
    let status = wait::until("the server status", || cluster.any().status(&cluster.token));
    let domain = status["TrustDomain"].as_str().expect("no `TrustDomain` found");
    let datacenter = status["Datacenter"].as_str().expect("no `Datacenter` found");
    let id: SpiffeId =
        format!("spiffe://{domain}/ns/default/dc/{datacenter}/svc/{service}").parse().expect("invalid SPIFFE ID");

    let key = AwsLcKeyFactory.generate(kind).expect("failed to generate a key");
    let signer = AwsLcKeyFactory.signer(&key).expect("failed to create a signer");
    let csr = build_csr(&*signer, &RequestedName::Leaf(&Identity::Spiffe(id))).expect("failed to build the CSR");
    pem::encode(pem::CERTIFICATE_REQUEST, &csr)
}

/// Extracts the certificate's serial number and digest from a signing response.
///
/// # Panics
/// Panics if the response has no certificate.
pub fn received(response: &HttpResponse, requested_at: Instant) -> Received {
    let response = response.json();
    let certificate = response["CertPEM"].as_str().expect("the signing response has no `CertPEM`");
    let der = pem::decode_one(certificate, pem::CERTIFICATE, CERTIFICATE_BYTES_MAX).expect("invalid PEM certificate");
    let serial = response["SerialNumber"].as_str().expect("the signing response has no `SerialNumber`").to_owned();
    Received { serial, digest: der.digest().to_string(), requested_at, received_at: wait::now() }
}

fn run(number: usize, servers: &[Http], body: &Value, is_stopping: &AtomicBool, results: &Mutex<LoadResults>) {
    for server in servers.iter().cycle().skip(number % servers.len()) {
        if is_stopping.load(Ordering::Relaxed) {
            return;
        }

        let requested_at = wait::now();
        let response = server.send("PUT", "/v1/carrack/sign", Some(body));

        let mut results = results.lock().unwrap_or_else(PoisonError::into_inner);
        match response {
            Ok(response) if response.status == 200 => {
                results.received.push(received(&response, requested_at));
                continue;
            }
            // These statuses are expected during a failover: no leader, an unknown outcome, or an overloaded server.
            Ok(response) if matches!(response.status, 429 | 503) => {}
            Ok(response) => results.unexpected.push(format!("{} {}", response.status, response.body)),
            // A connection error is expected when the test has killed the server.
            Err(_) => {}
        }

        drop(results);
        thread::sleep(RETRY_DELAY);
    }
}
