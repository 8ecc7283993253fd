//! Sends malformed and unauthorized input to a real server. Each request gets an error status and an explanation.
//! Afterwards the server's state is unchanged, it has not panicked, and it still issues certificates.

mod bodies;
mod connections;
mod joins;
mod names;
mod requests;
mod secrets;

use carrack_tests::{
    cluster::Cluster,
    csr::{CsrKey, San, pem},
    http::{Http, HttpResponse},
    server::Server,
    tokens,
};
use serde_json::{Value, json};

/// Maximum length of an error message. A message describes the problem and does not echo the input.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The server under test, and its status before any bad input was sent.
struct Target {
    cluster: Cluster,
    trust_domain: String,
    /// A leaf and its private key, as returned by the server's leaf endpoint.
    leaf: Value,
    before: Value,
}

impl Target {
    fn new() -> Self {
        let cluster = Cluster::form(1);
        let status = cluster.any().status(&cluster.token).expect("failed to read the server's status");
        let trust_domain = status["TrustDomain"].as_str().expect("the status has no trust domain").to_owned();
        let leaf = cluster.client().read("/v1/agent/connect/ca/leaf/web");
        let leaf = leaf.expect("failed to obtain a leaf certificate");

        let mut target = Self { cluster, trust_domain, leaf, before: Value::Null };
        target.before = target.stable_status();
        target
    }

    fn server(&self) -> &Server {
        self.cluster.any()
    }

    /// Returns a client with the management token.
    fn management(&self) -> Http {
        self.server().client().with_token(&self.cluster.token)
    }

    fn id(&self, service: &str) -> String {
        format!("spiffe://{}/ns/default/dc/dc1/svc/{service}", self.trust_domain)
    }

    /// Creates a token with one service identity.
    fn token_of(&self, service: &str) -> Value {
        tokens::create_for_service(&self.management(), service)
    }

    fn issue(&self) {
        let csr = pem(&CsrKey::generate().request(&[San::Uri(&self.id("web"))]));
        let response = self.management().send("PUT", "/v1/carrack/sign", Some(&json!({ "Csr": csr })));
        let response = response.expect("the HTTP request failed");
        assert_eq!(response.status, 200, "{}", response.body);
    }

    /// Returns the status without the cluster time and the Raft indexes, which change without any request.
    fn stable_status(&self) -> Value {
        let mut status = self.server().status(&self.cluster.token).expect("failed to read the server's status");
        let fields = status.as_object_mut().expect("the status is not a JSON object");
        for volatile in ["LogTime", "LastLogIndex", "CommittedIndex", "AppliedIndex", "SnapshotIndex"] {
            assert!(fields.remove(volatile).is_some(), "the status has no field {volatile}");
        }
        status
    }

    /// Asserts that the status is unchanged, that the server has not panicked, and that it still issues certificates.
    fn assert_unharmed(&mut self) {
        assert_eq!(self.stable_status(), self.before);
        self.issue();
        let log = self.server().log();
        assert!(!log.contains("panicked"), "{log}");
        assert!(self.cluster.servers[0].exit_status().is_none(), "the server has exited");
    }
}

/// Asserts that the response has this status and a printable one-line error message that contains `words`.
#[track_caller]
fn assert_refused(what: &str, response: &HttpResponse, status: u16, words: &str) {
    assert_eq!(response.status, status, "{what}: {}", response.body);
    if response.header("content-type") == Some("application/json") {
        // Vault's clients expect errors as JSON.
        return assert_error_message(what, response.json()["errors"][0].as_str().unwrap_or_default(), words);
    }

    assert_error_message(what, &response.body, words);
    assert!(
        response.header("x-carrack-error-code").is_some_and(|code| !code.is_empty()),
        "{what}: {:?}",
        response.headers
    );
    assert_eq!(response.header("content-type"), Some("text/plain; charset=utf-8"), "{what}");
}

#[track_caller]
fn assert_error_message(what: &str, text: &str, words: &str) {
    assert!(text.contains(words), "{what}: {words:?} is not in {text:?}");
    assert!(
        !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX,
        "{what}: the error message is empty or too long ({} bytes)",
        text.len()
    );
    assert!(text.chars().all(|character| !character.is_control()), "{what}: {text:?}");
}
