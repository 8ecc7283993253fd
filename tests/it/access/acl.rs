//! Tokens, policies and rate limits in a three-server datacenter. A change through one server takes effect on all
//! servers immediately, and all servers return the same responses.

use carrack_tests::{
    cluster::Cluster,
    csr::{CsrKey, San, pem},
    grpc::Signer,
    http::HttpResponse,
    server::Server,
    wait,
};
use serde_json::{Value, json};
use tonic::Code;

/// Number of times a token is created and deleted. Each round uses a different pair of servers.
const ROUNDS: usize = 6;

#[test]
fn token_policy_and_rate_limit_changes_apply_on_every_server() {
    let cluster = Cluster::form(3);
    let fixture = Fixture::of(&cluster);

    fixture.a_second_bootstrap_is_refused();
    fixture.token_creation_and_deletion_apply_on_every_server();
    fixture.permissions_follow_policy_changes();
    fixture.a_blocking_query_fails_when_its_token_is_deleted();
    fixture.every_server_returns_the_same_errors();
    fixture.a_halt_applies_on_every_server();
    fixture.leader_and_followers_report_the_same_rate_limit();

    for server in &cluster.servers {
        assert!(!server.log().contains("panicked"), "{}", server.log());
    }
}

struct Fixture<'a> {
    cluster: &'a Cluster,
    trust_domain: String,
}

impl<'a> Fixture<'a> {
    fn of(cluster: &'a Cluster) -> Self {
        let status = cluster.any().status(&cluster.token).expect("failed to read the server's status");
        Self {
            cluster,
            trust_domain: status["TrustDomain"].as_str().expect("the status has no trust domain").to_owned(),
        }
    }

    fn servers(&self) -> &'a [Server] {
        &self.cluster.servers
    }

    fn csr(&self, service: &str) -> Vec<u8> {
        let id = format!("spiffe://{}/ns/default/dc/dc1/svc/{service}", self.trust_domain);
        CsrKey::generate().request(&[San::Uri(&id)])
    }

    fn send(&self, server: &Server, token: &str, method: &str, path: &str, body: Option<&Value>) -> HttpResponse {
        let client = if token.is_empty() { server.client() } else { server.client().with_token(token) };
        client.send(method, path, body).unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    fn put(&self, server: &Server, path: &str, body: &Value) -> Value {
        let response = self.send(server, &self.cluster.token, "PUT", path, Some(body));
        assert_eq!(response.status, 200, "PUT {path} failed: {}", response.body);
        if response.body.is_empty() { Value::Null } else { response.json() }
    }

    fn sign(&self, server: &Server, token: &str, service: &str) -> HttpResponse {
        let body = json!({ "Csr": pem(&self.csr(service)) });
        self.send(server, token, "PUT", "/v1/carrack/sign", Some(&body))
    }

    fn a_second_bootstrap_is_refused(&self) {
        for server in self.servers() {
            let response = self.send(server, "", "PUT", "/v1/acl/bootstrap", None);
            assert_eq!(response.status, 403, "{}", response.body);
            assert!(
                response.body.starts_with("Permission denied: ACL bootstrap no longer allowed"),
                "{}",
                response.body
            );
        }
    }

    fn token_creation_and_deletion_apply_on_every_server(&self) {
        for round in 0..ROUNDS {
            let creator = &self.servers()[round % 3];
            let body = json!({ "ServiceIdentities": [{ "ServiceName": "web" }], "Description": "short" });
            let created = self.put(creator, "/v1/acl/token", &body);
            let secret = text(&created, "SecretID");
            let accessor = text(&created, "AccessorID");
            for server in self.servers() {
                let signed = self.sign(server, secret, "web");
                assert_eq!(signed.status, 200, "{}: {}", server.name, signed.body);
                let signer = Signer::of(server).expect("failed to connect to the gRPC port");
                signer.sign(secret, &self.csr("web")).expect("failed to obtain a leaf certificate");
                let leaf = self.send(server, secret, "GET", "/v1/agent/connect/ca/leaf/web", None);
                assert_eq!(leaf.status, 200, "{}: {}", server.name, leaf.body);
            }

            let deleter = &self.servers()[(round + 1 + round / 3) % 3];
            let path = format!("/v1/acl/token/{accessor}");
            let deleted = self.send(deleter, &self.cluster.token, "DELETE", &path, None);
            assert_eq!((deleted.status, &*deleted.body), (200, "true"));
            let counted = self.issuances_of(accessor);
            assert_eq!(counted, 9, "expected three issuance records per server");

            for server in self.servers() {
                let refused = self.sign(server, secret, "web");
                assert_eq!(refused.status, 403, "{}: {}", server.name, refused.body);
                let signer = Signer::of(server).expect("failed to connect to the gRPC port");
                let status = signer.sign(secret, &self.csr("web")).expect_err("a deleted token was accepted");
                assert_eq!(status.code(), Code::PermissionDenied, "{}: {status}", server.name);
                wait::until("the request for the cached leaf to be refused", || {
                    let leaf = self.send(server, secret, "GET", "/v1/agent/connect/ca/leaf/web", None);
                    wait::holds(leaf.status == 403, || leaf.status.to_string())
                });
                let read = self.send(server, &self.cluster.token, "GET", &path, None);
                assert_eq!(read.status, 404, "{}", read.body);
            }
            assert_eq!(self.issuances_of(accessor), counted, "a deleted token obtained a certificate");
        }
    }

    /// Counts the issuance log records that the token with this accessor authorized.
    fn issuances_of(&self, accessor: &str) -> usize {
        let client = self.cluster.client();
        let page = client.read("/v1/carrack/issuance").expect("failed to read the issuance log");
        let records = page["Records"].as_array().expect("the issuance log page has no list of records");
        records.iter().filter(|record| text(record, "Grant").contains(accessor)).count()
    }

    /// A policy change applies on every server, including servers on which the token was already used.
    fn permissions_follow_policy_changes(&self) {
        let [first, second, third] = self.servers() else { panic!("expected a cluster of three servers") };
        let rules = r#"service_prefix "team-" { policy = "write" } operator = "read""#;
        let policy = self.put(first, "/v1/acl/policy", &json!({ "Name": "team", "Rules": rules }));
        let path = format!("/v1/acl/policy/{}", text(&policy, "ID"));
        let token = self.put(second, "/v1/acl/token", &json!({ "Policies": [{ "Name": "team" }] }));
        let secret = text(&token, "SecretID");

        for server in self.servers() {
            assert_eq!(self.sign(server, secret, "team-a").status, 200);
            let refused = self.sign(server, secret, "other");
            assert_eq!(refused.status, 403);
            assert!(refused.body.contains("lacks permission 'service:write' on \"other\""), "{}", refused.body);
            assert_eq!(self.send(server, secret, "GET", "/v1/carrack/status", None).status, 200);
            assert_eq!(self.send(server, secret, "GET", "/v1/acl/tokens", None).status, 403);
        }

        let changed = json!({ "Name": "team", "Rules": r#"service "other" { policy = "write" }"# });
        self.put(third, &path, &changed);
        for server in self.servers() {
            assert_eq!(self.sign(server, secret, "team-a").status, 403, "{}", server.name);
            let signed = wait::until("the new permission to take effect", || {
                let signed = self.sign(server, secret, "other");
                wait::holds(signed.status == 200, || signed.body.clone()).map(|()| signed)
            });
            assert!(text(&signed.json(), "SpiffeID").ends_with("/svc/other"));
        }

        assert_eq!(self.send(second, &self.cluster.token, "DELETE", &path, None).body, "true");
        for server in self.servers() {
            assert_eq!(self.sign(server, secret, "other").status, 403, "{}", server.name);
            assert_eq!(self.send(server, &self.cluster.token, "GET", &path, None).status, 404);
        }
    }

    /// CVE-2022-3867 (Nomad): a stream stayed open after its token expired.
    fn a_blocking_query_fails_when_its_token_is_deleted(&self) {
        let [first, second, third] = self.servers() else { panic!("expected a cluster of three servers") };
        let created = self.put(first, "/v1/acl/token", &json!({ "Policies": [{ "Name": "global-management" }] }));
        let secret = text(&created, "SecretID");
        let accessor = text(&created, "AccessorID");

        let leaf = self.send(second, secret, "GET", "/v1/agent/connect/ca/leaf/waits", None);
        let policies = self.send(third, secret, "GET", "/v1/acl/policies", None);
        let index = |response: &HttpResponse| {
            response.header("x-consul-index").expect("the response has no valid X-Consul-Index header").to_owned()
        };
        // The blocking queries wait longer than the client's timeout, so the test fails if the server does not wake
        // one.
        let queries = [
            (second, format!("/v1/agent/connect/ca/leaf/waits?wait=10m&index={}", index(&leaf))),
            (third, format!("/v1/acl/policies?wait=10m&index={}", index(&policies))),
        ];

        std::thread::scope(|scope| {
            let waiting: Vec<_> = queries
                .iter()
                .map(|(server, path)| scope.spawn(move || self.send(server, secret, "GET", path, None)))
                .collect();
            let path = format!("/v1/acl/token/{accessor}");
            assert_eq!(self.send(first, &self.cluster.token, "DELETE", &path, None).body, "true");
            for query in waiting {
                let response = query.join().expect("the blocking query's thread panicked");
                assert_eq!((response.status, &*response.body), (403, "ACL not found"));
            }
        });
    }

    /// Errors must not depend on the server. Consul returns 429 from its leader but 500 through another agent.
    fn every_server_returns_the_same_errors(&self) {
        let token = self.put(&self.servers()[0], "/v1/acl/token", &json!({ "Description": "may nothing" }));
        let unprivileged = text(&token, "SecretID");
        let management = &*self.cluster.token;
        let unknown = "0a0b0c0d-0000-4000-8000-000000000001";
        let management_accessor = json!({ "AccessorID": text(&token, "AccessorID"), "Description": "again" });
        let same_secret = json!({ "SecretID": unprivileged });
        let same_name = json!({ "Name": "global-management", "Rules": "" });
        let csr = json!({ "Csr": pem(&self.csr("web")) });
        let no_provider = json!({ "Config": {} });
        let other_provider = json!({ "Provider": "external", "Config": { "Address": "http://127.0.0.1:8200" } });
        let requests: [(&str, &str, &str, Option<&Value>, u16); 16] = [
            ("", "GET", "/v1/acl/tokens", None, 403),
            ("", "PUT", "/v1/carrack/sign", Some(&csr), 403),
            (unknown, "GET", "/v1/acl/tokens", None, 403),
            (unknown, "PUT", "/v1/carrack/sign", Some(&csr), 403),
            (unprivileged, "GET", "/v1/carrack/status", None, 403),
            (unprivileged, "PUT", "/v1/carrack/sign", Some(&csr), 403),
            (unprivileged, "PUT", "/v1/connect/ca/configuration", Some(&no_provider), 403),
            (unprivileged, "GET", "/v1/agent/connect/ca/leaf/web", None, 403),
            (management, "GET", "/v1/acl/token/0a0b0c0d-0000-4000-8000-000000000002", None, 404),
            (management, "GET", "/v1/acl/policy/name/no-such", None, 404),
            (management, "PUT", "/v1/acl/token", Some(&management_accessor), 400),
            (management, "PUT", "/v1/acl/token", Some(&same_secret), 400),
            (management, "PUT", "/v1/acl/policy", Some(&same_name), 400),
            (management, "PUT", "/v1/connect/ca/configuration", Some(&no_provider), 400),
            (management, "PUT", "/v1/connect/ca/configuration", Some(&other_provider), 501),
            (management, "DELETE", "/v1/carrack/members/no-such", None, 404),
        ];

        for (token, method, path, body, status) in requests {
            let responses = self.servers().iter().map(|server| self.send(server, token, method, path, body));
            let responses: Vec<HttpResponse> = responses.collect();
            for response in &responses {
                assert_eq!(response.status, status, "{method} {path}: {}", response.body);
                assert_eq!(response.body, responses[0].body, "{method} {path}");
                let code = |response: &HttpResponse| response.header("x-carrack-error-code").map(str::to_owned);
                assert!(code(response).is_some() && code(response) == code(&responses[0]), "{method} {path}");
            }
        }
    }

    fn a_halt_applies_on_every_server(&self) {
        self.put(&self.servers()[1], "/v1/carrack/halt", &json!({ "Halted": true }));
        for server in self.servers() {
            let refused = self.sign(server, &self.cluster.token, "web");
            assert_eq!(refused.status, 503, "{}: {}", server.name, refused.body);
            assert_eq!(refused.header("x-carrack-error-code"), Some("halted"), "{}", refused.body);
            let signer = Signer::of(server).expect("failed to connect to the gRPC port");
            let status = signer
                .sign(&self.cluster.token, &self.csr("web"))
                .expect_err("a CSR was signed although issuance is halted");
            assert_eq!(status.code(), Code::FailedPrecondition, "{}: {status}", server.name);
        }

        self.put(&self.servers()[2], "/v1/carrack/halt", &json!({ "Halted": false }));
        for server in self.servers() {
            wait::until("issuance to resume", || {
                let signed = self.sign(server, &self.cluster.token, "web");
                wait::holds(signed.status == 200, || signed.body)
            });
        }
    }

    fn leader_and_followers_report_the_same_rate_limit(&self) {
        let limited = json!({ "Provider": "consul", "Config": { "CSRMaxPerSecond": 3 } });
        self.put(&self.servers()[0], "/v1/connect/ca/configuration", &limited);

        for server in self.servers() {
            let refused = wait::until("the rate limit to reject a CSR", || {
                let response = self.sign(server, &self.cluster.token, "web");
                wait::holds(response.status != 200, || "the CSR was signed".into()).map(|()| response)
            });
            assert_eq!(refused.status, 429, "{}: {}", server.name, refused.body);
            assert!(refused.body.starts_with("Rate limit reached, try again later"), "{}", refused.body);
            assert_eq!(refused.header("x-carrack-error-code"), Some("rate_limited"));
            assert_eq!(
                refused.header("retry-after"),
                Some("1"),
                "expected Retry-After: 1 at a limit of one CSR per second"
            );

            // The rate limiter may admit another request by now. Cached leaves bypass it, so each attempt uses a new
            // service.
            let mut services = (0..).map(|number| format!("/v1/agent/connect/ca/leaf/limited-{number}"));
            let leaf = wait::until("the rate limit to reject a leaf request", || {
                let response = self.send(
                    server,
                    &self.cluster.token,
                    "GET",
                    &services.next().expect("ran out of service names"),
                    None,
                );
                wait::holds(response.status != 200, || "the leaf was issued".into()).map(|()| response)
            });
            assert_eq!((leaf.status, leaf.header("retry-after")), (429, Some("1")), "{}", leaf.body);

            let signer = Signer::of(server).expect("failed to connect to the gRPC port");
            let status = wait::until("the rate limit to reject a gRPC request", || {
                signer.sign(&self.cluster.token, &self.csr("web")).err().ok_or_else(|| "the CSR was signed".into())
            });
            assert_eq!(status.code(), Code::ResourceExhausted, "{}: {status}", server.name);

            // Rejected requests do not count against the rate limit, so a retry soon succeeds.
            wait::until("the rate limit to admit a request", || {
                let response = self.sign(server, &self.cluster.token, "web");
                wait::holds(response.status == 200, || response.status.to_string())
            });
        }

        let unlimited = json!({ "Provider": "consul", "Config": { "CSRMaxPerSecond": 0 } });
        self.put(&self.servers()[1], "/v1/connect/ca/configuration", &unlimited);
    }
}

#[track_caller]
fn text<'v>(value: &'v Value, field: &str) -> &'v str {
    value[field].as_str().unwrap_or_else(|| panic!("{field} is not a string in {value}"))
}
