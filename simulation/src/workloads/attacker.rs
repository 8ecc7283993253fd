//! Simulates an attacker on a separate host. The attacker has stolen leaf certificates with their keys, used join
//! tokens and deleted ACL tokens, and also forges certificates, secrets and request bodies. Every attempt must be
//! rejected.

mod bodies;
mod insecure_client;
mod joins;
pub(super) mod replay;
mod server_ports;
pub(super) mod stolen;

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    key::{KeyKind, Signer},
    x509::{RequestedName, build_csr, pem},
};
use carrack_base::keys::secret::KeyFactory;
use rand::{Rng, RngExt};
use serde_json::{Value, json};
use tokio::time::sleep;
use uuid::Uuid;

use self::server_ports::StolenRoot;
use super::{ATTACKER, POLL_INTERVAL, RESPONSE_TIMEOUT, Worker, is_formed, issue::identity};
use crate::{
    client::{ApiRequest, ApiResponse, RequestFailure},
    crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry},
    trace::Kind,
    world::{
        PRIMARY,
        shared::{RunContext, Stage},
    },
};

/// The approximate number of attacks per run. It is low to keep runs fast, but a batch of seeds still covers every kind
/// of attack.
const ATTACKS: u32 = 12;
/// The timeout of each of the attacker's gRPC attempts.
const GRPC_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) async fn run(shared: Arc<RunContext>) -> turmoil::Result {
    while !is_formed(&shared) {
        sleep(POLL_INTERVAL).await;
    }

    for datacenter in 0..shared.scenario.datacenters() {
        tokio::task::spawn_local(replay::present_to_servers(shared.clone(), datacenter));
    }
    tokio::task::spawn_local(replay::watch_status(shared.clone()));

    let worker = Worker::new(&shared, PRIMARY, ATTACKER, "attacks");
    let keys = SeededKeyFactory::new(shared.seed, &ProcessIncarnation::new(ATTACKER, 1), KeyRegistry::default());
    let mut attacker = Attacker { worker, keys, stolen_root: None };
    let pause = shared.scenario.chaos / ATTACKS;

    loop {
        sleep(pause.mul_f64(attacker.worker.random.random_range(0.5..1.5))).await;
        if shared.stage() != Stage::Living {
            // Never return, because that would stop the attacker's host and its tasks that replay stolen credentials.
            return std::future::pending().await;
        }
        attacker.attack().await;
    }
}

struct Attacker {
    worker: Worker,
    keys: SeededKeyFactory,
    stolen_root: Option<StolenRoot>,
}

impl Attacker {
    async fn attack(&mut self) {
        let (what, outcome) = match self.worker.random.random_range(0..10) {
            0..=2 => self.impersonate_server().await,
            3..=5 => self.join().await,
            6 => self.use_forged_token().await,
            7 => self.use_deleted_token().await,
            _ => self.send_body().await,
        };

        self.worker.shared.note(ATTACKER, Kind::Client, format!("{what}: {outcome}"));
        self.worker.shared.count_operation("attack", true);
    }

    fn new_key(&self) -> Arc<dyn Signer> {
        let key = self.keys.generate(KeyKind::EcP256).expect("failed to generate a P-256 key");
        self.keys.signer(&key).expect("failed to create a signer for the new key")
    }

    /// Presents a random token secret that was never created.
    async fn use_forged_token(&mut self) -> (&'static str, String) {
        let secret = Uuid::from_u64_pair(self.worker.random.next_u64(), self.worker.random.next_u64()).to_string();
        let response = match self.worker.random.random_range(0..3) {
            0 => self.send_with_token(&secret, "GET", "/v1/acl/tokens?stale").await,
            1 => self.send_with_token(&secret, "PUT", "/v1/acl/policy").await,
            _ => self.sign(&secret, "service-0").await,
        };
        ("a forged token", self.must_be_refused("default_deny", "a forged token", response))
    }

    /// Presents the secret of a token whose deletion was acknowledged.
    async fn use_deleted_token(&mut self) -> (&'static str, String) {
        let count = self.worker.shared.workload_record().deleted_tokens.len();
        if count == 0 {
            return ("a deleted token", "skipped: no token is available".into());
        }

        let number = self.worker.random.random_range(0..count);
        let (service, secret) = self.worker.shared.workload_record().deleted_tokens[number].clone();
        let response = match self.worker.random.random_range(0..2) {
            0 => self.send_with_token(&secret, "GET", "/v1/acl/token/self?consistent").await,
            _ => self.sign(&secret, &service).await,
        };
        (
            "a deleted token",
            self.must_be_refused("no_issue_after_delete", &format!("the deleted token of {service}"), response),
        )
    }

    async fn send_with_token(&mut self, secret: &str, method: &str, path: &str) -> Result<ApiResponse, RequestFailure> {
        self.worker.client.set_token(Some(secret.to_owned()));
        let body = (method == "PUT").then(|| json!({"Name": "attack", "Rules": ""}));
        let host = self.worker.any_server();
        self.worker.client.call(&host, ApiRequest { method, path, body, within: RESPONSE_TIMEOUT }).await
    }

    /// Returns the body of a valid request for a certificate of `service`.
    fn sign_request(&self, service: &str) -> Value {
        let identity = identity(&self.worker, service);
        let csr = build_csr(&*self.new_key(), &RequestedName::Leaf(&identity));
        let csr = csr.expect("failed to build the leaf's CSR");
        json!({"Csr": pem::encode(pem::CERTIFICATE_REQUEST, &csr)})
    }

    async fn sign(&mut self, secret: &str, service: &str) -> Result<ApiResponse, RequestFailure> {
        self.worker.client.set_token(Some(secret.to_owned()));
        let body = Some(self.sign_request(service));
        let host = self.worker.any_server();
        let call = ApiRequest { method: "PUT", path: "/v1/carrack/sign", body, within: RESPONSE_TIMEOUT };
        self.worker.client.call(&host, call).await
    }

    /// Reports a violation of `invariant` if the request succeeded. Returns the outcome as text for the trace.
    fn must_be_refused(&self, invariant: &str, what: &str, response: Result<ApiResponse, RequestFailure>) -> String {
        match response {
            Ok(response) if response.is_success() => {
                self.worker.shared.violate(invariant, format!("a server accepted {what}: {}", response.text()));
                response.status.to_string()
            }
            Ok(response) => response.status.to_string(),
            Err(failure) => failure.to_string(),
        }
    }
}
