//! The clients that run during the faults: they write intentions, rotate and revoke roots, and obtain and revoke
//! certificates. They present each certificate to every agent's `authorize` route, and to rustls with the agent's CRLs.

use std::{
    collections::VecDeque,
    error::Error,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, Scope},
    time::Duration,
};

use carrack_tests::{binary, cluster::Cluster, http::Http, load, mesh::Mesh, wait};
use rustls::{
    CertificateError, RootCertStore,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime, pem::PemObject},
    server::WebPkiClientVerifier,
};
use serde_json::{Value, json};

use super::faults::Random;
use crate::rotation_under_load::root_of;

/// The number of services whose certificates are revoked in turn. Each must get fewer than 50 certificates in 10
/// minutes, or the status reports `renewal_loop`.
const SERVICES: usize = 64;
const PAUSE: Duration = Duration::from_millis(500);
const UNOPTIMIZED_PAUSE: Duration = Duration::from_secs(3);
const ROTATION_PAUSE: Duration = Duration::from_secs(3);
/// Above this number of roots, the oldest one is revoked.
const ROOTS_MAX: usize = 3;

enum Verifier {
    Agent(Http),
    /// A directory with `roots.pem` and `crl.pem`.
    Files(PathBuf),
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Accepted,
    Revoked,
    /// A rejection for another reason.
    Rejected(String),
    /// The agent is down, or has not reached a server since it started.
    Unavailable(String),
}

impl Verifier {
    /// Presents the certificate in a response of the signing route.
    fn verify(&self, leaf: &Value) -> Verdict {
        match self {
            Self::Files(directory) => match verify_with_crls(directory, leaf) {
                Ok(()) => Verdict::Accepted,
                Err(error) if error.downcast_ref() == Some(&rustls::Error::from(CertificateError::Revoked)) => {
                    Verdict::Revoked
                }
                Err(error) => Verdict::Rejected(error.to_string()),
            },
            Self::Agent(agent) => {
                let uri = &leaf["SpiffeID"];
                let serial = &leaf["SerialNumber"];
                let request = json!({ "Target": "db", "ClientCertURI": uri, "ClientCertSerial": serial });
                match agent.send("POST", "/v1/agent/connect/authorize", Some(&request)) {
                    Err(error) => Verdict::Unavailable(error),
                    Ok(response) if response.status == 503 => Verdict::Unavailable(response.body),
                    Ok(response) if response.status != 200 => Verdict::Rejected(response.body),
                    Ok(response) if response.json()["Authorized"] == true => Verdict::Accepted,
                    Ok(response) if response.body.contains("is revoked") => Verdict::Revoked,
                    Ok(response) => Verdict::Rejected(response.body),
                }
            }
        }
    }
}

fn verify_with_crls(directory: &Path, leaf: &Value) -> Result<(), Box<dyn Error>> {
    let pem = ["CertPEM", "ChainPEM"].map(|field| leaf[field].as_str().unwrap_or_default()).concat();
    let chain = CertificateDer::pem_slice_iter(pem.as_bytes());
    let chain = chain.collect::<Result<Vec<_>, _>>()?;

    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_file_iter(directory.join("roots.pem"))? {
        roots.add(root?)?;
    }

    let crls =
        CertificateRevocationListDer::pem_file_iter(directory.join("crl.pem"))?.collect::<Result<Vec<_>, _>>()?;
    let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), default_provider().into());
    builder.with_crls(crls).build()?.verify_client_cert(&chain[0], &chain[1..], UnixTime::now())?;
    Ok(())
}

#[derive(Clone)]
struct Certificate {
    datacenter: usize,
    response: Value,
    /// Whether a server has acknowledged the revocation.
    is_revoked: bool,
    /// For each verifier, whether it has enforced the revocation.
    is_enforced: Vec<bool>,
}

#[derive(Default)]
struct History {
    certificates: Vec<Certificate>,
    /// The destinations of the acknowledged intentions.
    destinations: Vec<String>,
    rotations: u64,
    revoked_roots: u64,
    rotation_status: String,
    /// The checks of valid certificates that an agent could not answer.
    unavailable: u64,
    rechecks: u64,
    violations: Vec<String>,
}

pub(super) struct Workloads {
    /// The servers of each datacenter, and a CSR for each of its services.
    datacenters: Vec<(Vec<Http>, Vec<String>)>,
    verifiers: Vec<Verifier>,
    history: Mutex<History>,
    is_stopping: AtomicBool,
}

/// Stops the workloads when it is dropped, so that a failed assertion also ends their threads.
pub(super) struct Running<'a>(&'a AtomicBool);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the body of an acknowledged write.
fn put(server: &Http, path: &str, body: &Value) -> Option<Value> {
    server.send("PUT", path, Some(body)).ok().filter(|response| response.status == 200).map(|response| response.json())
}

impl Workloads {
    pub(super) fn new(datacenters: &[Cluster], agents: Vec<Http>, files: Vec<PathBuf>) -> Self {
        let clients = |cluster: &Cluster| {
            cluster.servers.iter().map(|server| server.client().with_token(&cluster.token)).collect()
        };
        Self {
            datacenters: datacenters.iter().map(|cluster| (clients(cluster), create_csrs(cluster))).collect(),
            verifiers: agents.into_iter().map(Verifier::Agent).chain(files.into_iter().map(Verifier::Files)).collect(),
            history: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("a workload panicked")
    }

    pub(super) fn start<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>, mesh: &'scope Mesh) -> Running<'scope> {
        let pause = if binary::is_test_build() { UNOPTIMIZED_PAUSE } else { PAUSE };

        for datacenter in 0..self.datacenters.len() {
            scope.spawn(move || self.repeat(pause, |turn| self.write_intention(datacenter, turn)));
            scope.spawn(move || self.repeat(pause, |turn| self.issue_and_revoke(datacenter, turn)));
        }

        let mut roots = VecDeque::new();
        let mut random = Random::new(0);
        scope.spawn(move || self.repeat(ROTATION_PAUSE, |turn| self.rotate(&mut roots, mesh, turn)));
        scope.spawn(move || self.repeat(pause / 5, |turn| self.recheck_any(&mut random, turn)));
        Running(&self.is_stopping)
    }

    /// Runs `step` until the workloads stop.
    pub(super) fn repeat(&self, pause: Duration, mut step: impl FnMut(usize)) {
        for turn in (0..).take_while(|_| !self.is_stopping.load(Ordering::Relaxed)) {
            step(turn);
            thread::sleep(pause);
        }
    }

    fn server(&self, datacenter: usize, turn: usize) -> &Http {
        let servers = &self.datacenters[datacenter].0;
        &servers[turn % servers.len()]
    }

    fn write_intention(&self, datacenter: usize, turn: usize) {
        let destination = format!("db-{datacenter}-{turn}");
        let path = format!("/v1/connect/intentions/exact?source=web&destination={destination}");
        if put(self.server(datacenter, turn), &path, &json!({ "Action": "allow" })).is_some() {
            self.history().destinations.push(destination);
        }
    }

    /// Obtains a certificate, which no verifier may reject, and then revokes it.
    fn issue_and_revoke(&self, datacenter: usize, turn: usize) {
        let (_, csrs) = &self.datacenters[datacenter];
        let request = json!({ "Csr": csrs[turn % SERVICES] });
        let Some(response) = put(self.server(datacenter, turn), "/v1/carrack/sign", &request) else { return };
        let revocation = json!({ "SerialNumber": response["SerialNumber"] });

        for (number, verdict) in self.verifiers.iter().map(|verifier| verifier.verify(&response)).enumerate() {
            match verdict {
                Verdict::Accepted => {}
                Verdict::Unavailable(_) => self.history().unavailable += 1,
                _ => self.history().violations.push(format!("verifier {number}, valid {revocation}: {verdict:?}")),
            }
        }

        let revoke = |turn| put(self.server(datacenter, turn), "/v1/carrack/revocation", &revocation).is_some();
        let is_revoked = (turn..turn + 3).any(revoke);
        let is_enforced = vec![false; self.verifiers.len()];
        self.history().certificates.push(Certificate { datacenter, response, is_revoked, is_enforced });
    }

    /// Starts a rotation, or revokes the oldest root once no workload depends on it.
    fn rotate(&self, roots: &mut VecDeque<String>, mesh: &Mesh, turn: usize) {
        let server = self.server(0, turn);
        let Ok(status) = server.read("/v1/carrack/ca") else { return };
        self.history().rotation_status = status.to_string();

        let with_phase =
            |phase| status["Roots"].as_array().into_iter().flatten().filter(move |root| root["Phase"] == phase);
        let active = with_phase("active").find_map(|root| root["ID"].as_str());
        let Some(active) = active.filter(|_| status["Rotation"].is_null()) else { return };
        if roots.back().is_none_or(|newest| newest != active) {
            self.history().rotations += u64::from(!roots.is_empty());
            roots.push_back(active.into());
        }

        // The result of each request shows in the next status.
        if roots.len() <= ROOTS_MAX {
            put(server, "/v1/carrack/ca/rotation", &json!({}));
        } else if with_phase("retired").all(|root| root["ID"] != roots[0]) {
            roots.pop_front();
            self.history().revoked_roots += 1;
        } else if mesh.workloads().all(|workload| root_of(&workload.leaf()) != roots[0]) {
            // Certificates whose response was lost count as in use, so the revocation must be forced.
            put(server, "/v1/carrack/ca/root-revocation", &json!({ "RootID": roots[0], "Force": true }));
        }
    }

    /// Presents a revoked certificate to one verifier. Every other one is a recent certificate.
    fn recheck_any(&self, random: &mut Random, turn: usize) {
        let count = self.history().certificates.len();
        if count > 0 {
            let age = random.below(if turn.is_multiple_of(2) { count } else { count.min(10) });
            self.recheck(count - 1 - age, random.below(self.verifiers.len()), false);
        }
    }

    /// Presents a certificate whose revocation was acknowledged, and returns whether the verifier rejects it. With
    /// `skips_enforced`, an earlier rejection is enough.
    fn recheck(&self, position: usize, verifier: usize, skips_enforced: bool) -> bool {
        let Certificate { response, is_revoked, is_enforced, .. } = self.history().certificates[position].clone();
        if !is_revoked || skips_enforced && is_enforced[verifier] {
            return true;
        }

        let verdict = self.verifiers[verifier].verify(&response);
        let mut history = self.history();
        history.rechecks += 1;
        if verdict == Verdict::Accepted && is_enforced[verifier] {
            history.violations.push(format!("verifier {verifier} accepted {} again", response["SerialNumber"]));
        }

        // The files reject a certificate under a revoked root as unknown.
        let is_rejected = matches!(verdict, Verdict::Revoked | Verdict::Rejected(_));
        history.certificates[position].is_enforced[verifier] |= is_rejected;
        is_rejected
    }

    /// Waits until every verifier has enforced every acknowledged revocation. After the workloads have stopped, each
    /// certificate is presented again.
    pub(super) fn wait_until_revocations_are_enforced(&self, timeout: Duration) {
        let count = self.history().certificates.len();
        let is_running = !self.is_stopping.load(Ordering::Relaxed);

        for position in 0..count {
            for verifier in 0..self.verifiers.len() {
                wait::until_within(&format!("verifier {verifier} to enforce a revocation"), timeout, || {
                    let is_rejected = self.recheck(position, verifier, is_running);
                    wait::holds(is_rejected, || self.history().certificates[position].response.to_string())
                });
            }
        }
    }

    pub(super) fn rotations(&self) -> u64 {
        self.history().rotations
    }

    pub(super) fn rotation_status(&self) -> String {
        self.history().rotation_status.clone()
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.history().violations.clone()
    }

    pub(super) fn destinations(&self) -> Vec<String> {
        self.history().destinations.clone()
    }

    pub(super) fn serials_from(&self, datacenter: usize) -> Vec<String> {
        let history = self.history();
        let own = history.certificates.iter().filter(|certificate| certificate.datacenter == datacenter);
        own.map(|certificate| {
            certificate.response["SerialNumber"].as_str().expect("a certificate has no serial").into()
        })
        .collect()
    }

    pub(super) fn summary(&self) -> String {
        let History { certificates, destinations, rotations, revoked_roots, unavailable, rechecks, .. } =
            &*self.history();
        let issued = certificates.len();
        let revoked = certificates.iter().filter(|certificate| certificate.is_revoked).count();
        format!(
            "{rotations} rotations, {revoked_roots} revoked roots, {} intentions, {issued} certificates \
             ({unavailable} checks at an unavailable agent), {revoked} revocations ({rechecks} checks)",
            destinations.len()
        )
    }
}

fn create_csrs(cluster: &Cluster) -> Vec<String> {
    (0..SERVICES).map(|number| load::csr(cluster, &format!("revoked-{number}"))).collect()
}
