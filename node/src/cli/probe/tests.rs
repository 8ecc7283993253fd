//! Tests of the prober against fake agents.

use std::net::SocketAddr;

use axum::{
    Json, Router,
    extract::{Path, Query, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::get,
};
use carrack_base::system::SystemClock;
use carrack_cli::client::connection::Connection;
use carrack_http::response::CONTENT_HASH;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SanType,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::*;

/// How long a test waits for a condition on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A root with its key.
struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, "a root");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.subject_alt_names = vec![uri("spiffe://example.org")];
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn root(&self) -> String {
        self.0.pem()
    }

    /// An agent's response with a leaf for `service`.
    fn leaf(&self, service: &str) -> Value {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.subject_alt_names = vec![uri(&format!("spiffe://example.org/ns/default/dc/dc1/svc/{service}"))];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;

        let leaf = params.signed_by(&key, &self.0).unwrap();
        json!({ "CertPEM": leaf.pem(), "PrivateKeyPEM": key.serialize_pem() })
    }
}

fn uri(text: &str) -> SanType {
    SanType::URI(text.try_into().unwrap())
}

/// A fake agent on loopback. A request with the current content hash blocks until the content changes.
#[derive(Clone)]
struct Agent {
    address: SocketAddr,
    responses: watch::Sender<Responses>,
}

#[derive(Clone)]
struct Responses {
    leaf: Value,
    roots: Vec<String>,
    trust_domain: &'static str,
}

#[derive(Deserialize)]
struct HashQuery {
    hash: Option<String>,
}

impl Agent {
    async fn start(leaf: Value, roots: &[&Ca]) -> Self {
        let roots = roots.iter().map(|ca| ca.root()).collect();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let responses = watch::Sender::new(Responses { leaf, roots, trust_domain: "example.org" });
        let agent = Self { address: listener.local_addr().unwrap(), responses };

        let router = Router::new()
            .route("/v1/agent/connect/ca/roots", get(roots_of))
            .route("/v1/agent/connect/ca/leaf/{service}", get(leaf_of))
            .with_state(agent.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        agent
    }

    fn trust(&self, roots: &[&Ca]) {
        self.responses.send_modify(|responses| responses.roots = roots.iter().map(|ca| ca.root()).collect());
    }

    fn workload(&self, service: &str) -> (Target, Client) {
        let address = format!("http://{}", self.address);
        let connection = Connection { address: address.clone(), ..Connection::default() };
        (Target::parse(&format!("{service}@{address}")).unwrap(), Client::new(connection).unwrap())
    }

    async fn respond(&self, known_hash: Option<String>, render: fn(&Responses) -> Value) -> Response {
        let hash = |responses: &Responses| hash_of(&render(responses));
        let mut responses = self.responses.subscribe();
        let changed = responses.wait_for(|responses| Some(hash(responses)) != known_hash).await.unwrap().clone();

        let mut response = Json(render(&changed)).into_response();
        response.headers_mut().insert(CONTENT_HASH, hash(&changed).parse().unwrap());
        response
    }
}

fn hash_of(value: &Value) -> String {
    carrack_http::response::content_hash([value.to_string().as_bytes()])
}

async fn roots_of(State(agent): State<Agent>, Query(query): Query<HashQuery>) -> Response {
    let roots = |responses: &Responses| {
        let roots: Vec<Value> = responses.roots.iter().map(|pem| json!({ "ID": "a", "RootCert": pem })).collect();
        json!({ "ActiveRootID": "a", "TrustDomain": responses.trust_domain, "Roots": roots })
    };
    agent.respond(query.hash, roots).await
}

async fn leaf_of(State(agent): State<Agent>, Path(service): Path<String>, Query(query): Query<HashQuery>) -> Response {
    if service == "forbidden" {
        return (StatusCode::FORBIDDEN, "Permission denied").into_response();
    }
    agent.respond(query.hash, |responses| responses.leaf.clone()).await
}

/// Polls until `condition` holds, and returns the results at that point.
async fn wait_until(prober: &Prober, condition: impl Fn(&ProbeResults) -> bool) -> ProbeResults {
    let poll = async {
        loop {
            let results = prober.results();
            if condition(&results) {
                return results;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(WAIT_TIMEOUT, poll).await.unwrap_or_else(|_| panic!("timed out: {:?}", prober.results()))
}

#[tokio::test]
async fn handshakes_fail_only_while_a_bundle_is_missing_the_root() {
    let ca = Ca::new();
    let other = Ca::new();
    let one = Agent::start(ca.leaf("web"), &[&ca]).await;
    let two = Agent::start(ca.leaf("api"), &[&ca]).await;
    let prober = Prober::start(vec![one.workload("web"), two.workload("api")], Arc::new(SystemClock));

    prober.wait_for_round(WAIT_TIMEOUT).await;
    let results = wait_until(&prober, |results| results.succeeded >= 4).await;
    assert_eq!((results.failed, results.failures.len(), results.errors.len()), (0, 0, 0), "{results:?}");

    two.trust(&[&other]);
    let results = wait_until(&prober, |results| results.failed >= FAILURES_MAX as u64 + 2).await;

    let web = one.workload("web").0;
    let api = two.workload("api").0;
    let find = |prefix: String| results.failures.iter().find(|reason| reason.starts_with(&prefix)).cloned();
    let server_side =
        find(format!("the connection from {web} to {api} failed: the TLS handshake failed on the server side"))
            .unwrap_or_else(|| panic!("{results:?}"));
    let client_side =
        find(format!("the connection from {api} to {web} failed: the TLS handshake failed on the client side"))
            .unwrap_or_else(|| panic!("{results:?}"));
    for reason in [server_side, client_side] {
        assert!(reason.contains("the certificate does not chain to a trusted root"), "{reason}");
    }
    assert!(results.failures.len() <= FAILURES_MAX);

    // A leaf under the other root, and bundles with both: as after the activation of a root.
    [&one, &two].iter().for_each(|agent| agent.trust(&[&ca, &other]));
    let succeeded = prober.results().succeeded;
    let before = ca.leaf("web");
    wait_until(&prober, |results| results.succeeded > succeeded + 4).await;

    one.responses.send_modify(|responses| responses.leaf = other.leaf("web"));
    assert_ne!(one.responses.borrow().leaf, before);
    let succeeded = prober.results().succeeded;
    wait_until(&prober, |results| results.succeeded > succeeded + 4).await;

    // Removing the other root causes failures only if the prober has picked up the new leaf.
    let failed = prober.results().failed;
    [&one, &two].iter().for_each(|agent| agent.trust(&[&ca]));
    wait_until(&prober, |results| results.failed > failed).await;
    prober.stop().await;
}

/// CVE-2021-32574 (Consul): any service of the mesh could answer for the one that was called.
#[tokio::test]
async fn a_workload_of_another_trust_domain_or_with_the_leaf_of_another_service_is_refused() {
    let ca = Ca::new();
    let one = Agent::start(ca.leaf("web"), &[&ca]).await;
    let two = Agent::start(ca.leaf("db"), &[&ca]).await;
    let prober = Prober::start(vec![one.workload("web"), two.workload("api")], Arc::new(SystemClock));

    let results = wait_until(&prober, |results| results.failed >= 2).await;
    assert_eq!(results.succeeded, 0);
    let reason =
        "expected the service api, but the peer's certificate is for spiffe://example.org/ns/default/dc/dc1/svc/db";
    assert!(results.failures.iter().all(|failure| failure.ends_with(reason)), "{results:?}");

    two.responses.send_modify(|responses| responses.trust_domain = "elsewhere.org");
    let results =
        wait_until(&prober, |results| results.failures.iter().all(|reason| !reason.contains("expected the service")))
            .await;
    assert!(
        results.failures.iter().all(|reason| reason.contains("the certificate belongs to another trust domain")),
        "{results:?}"
    );
    assert_eq!(results.succeeded, 0);
}

#[tokio::test]
async fn leaf_fetch_error_is_reported_and_no_handshake_is_counted() {
    let ca = Ca::new();
    let agent = Agent::start(ca.leaf("web"), &[&ca]).await;
    let prober = Prober::start(vec![agent.workload("web"), agent.workload("forbidden")], Arc::new(SystemClock));

    let results = wait_until(&prober, |results| !results.errors.is_empty()).await;
    assert!(results.errors[0].starts_with(&format!("forbidden@http://{}: ", agent.address)), "{results:?}");
    assert!(results.errors[0].contains("with status 403: Permission denied"), "{results:?}");

    // The round does not wait for a pair that cannot be probed.
    prober.wait_for_round(WAIT_TIMEOUT).await;
    assert_eq!((prober.results().succeeded, prober.results().failed), (0, 0));
}
