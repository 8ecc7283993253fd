//! RUSTSEC-2026-0650 (serde_json): nested JSON bypassed the parser's depth limit, and the stack overflow stopped the
//! process. Each test passes such JSON to a listener, or returns it from an endpoint that a server calls. The modules of
//! the same name under `web_ui` and `mesh::proxies` cover the web UI, Istio and Linkerd.

use std::future::IntoFuture;

use carrack_api::http::routes::ROUTES;
use carrack_proto::workload::{ValidateJwtsvidRequest, spiffe_workload_api_client::SpiffeWorkloadApiClient};
use carrack_tests::{
    acme::{self, AcmeClient},
    agent::Agent,
    cluster::Cluster,
    http::{Http, HttpResponse, put, runtime},
    json::text,
    kubernetes::Kubernetes,
    nested_json::{self, BODY_BYTES, assert_survived},
    oidc::{Behavior, CLI_REDIRECT_URI, MockProvider, query_parameters},
    platform::Platform,
    socket::{self, workload_request},
    wait,
};
use serde_json::json;
use tokio::{net::TcpListener, task::JoinHandle};
use tonic::Code;

use super::send;

/// A JWS of 64 KiB has room for this much JSON, because its parts are in base64.
const JWS_PART_BYTES: usize = 46 << 10;
const LOGIN: &str = "/v1/acl/login";
const NOT_JSON: &str = "the body is not JSON";

#[track_caller]
fn assert_refused(response: &HttpResponse, status: u16, words: &str) {
    assert!(response.status == status && response.body.contains(words), "{response:?}");
}

fn https_client(cluster: &Cluster) -> Http {
    AcmeClient::new(&cluster.servers).next_server().clone()
}

/// Sends the JSON to every route with a JSON body whose path `is_selected`.
fn assert_routes_refuse(cluster: &Cluster, is_selected: impl Fn(&str) -> bool) {
    let nested = nested_json::value(BODY_BYTES);
    let client = cluster.client();
    let mut tried = 0;

    for route in ROUTES.iter().filter(|route| is_selected(route.path)) {
        if !["PUT", "POST"].contains(&route.method.as_str()) || route.path.contains("/snapshot") {
            continue;
        }

        let id = "00000000-0000-0000-0000-000000000002";
        let path = route.path.replace("{accessor}", id).replace("{id}", id).replace("{trust_domain}", "example.org");
        let path = path.replace("{mount}", "pki").replace("{service}", "web").replace("{name}", "web");
        let path = path.replace("/exact", "/exact?source=web&destination=db");

        // The import ignores unknown fields without parsing their strings.
        let (body, words) = if path.contains("/import/consul") {
            (json!({ "CAConfig": nested }), "not a Consul export")
        } else {
            (nested.clone(), NOT_JSON)
        };

        assert_refused(&send(&client, route.method.as_str(), &path, Some(&body)), 400, words);
        tried += 1;
    }

    assert_ne!(tried, 0);
    assert_survived(cluster);
}

#[test]
fn a_login_over_http_is_refused() {
    let cluster = Cluster::form(1);
    let response = send(&cluster.any().client(), "POST", LOGIN, Some(&nested_json::value(BODY_BYTES)));

    assert_refused(&response, 400, NOT_JSON);
    assert_survived(&cluster);
}

#[test]
fn a_login_over_https_is_refused() {
    let cluster = Cluster::form(1);
    let response = send(&https_client(&cluster), "POST", LOGIN, Some(&nested_json::value(BODY_BYTES)));

    assert_refused(&response, 400, NOT_JSON);
    assert_survived(&cluster);
}

#[test]
fn every_route_of_the_http_api_refuses_it() {
    assert_routes_refuse(&Cluster::form(1), |path| !path.contains("{mount}"));
}

#[test]
fn every_route_of_the_vault_api_refuses_it() {
    assert_routes_refuse(&Cluster::form(1), |path| path.contains("{mount}"));
}

#[test]
fn a_request_from_another_datacenter_is_refused() {
    let primary = Cluster::form(1);
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let client = secondary.any().client().with_token(&primary.token);

    let response = send(&client, "PUT", "/v1/acl/policy", Some(&nested_json::value(BODY_BYTES)));
    assert_refused(&response, 400, NOT_JSON);
    assert_survived(&primary);
}

#[test]
fn the_http_api_of_an_agent_refuses_it() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().unwrap();
    let mut agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    let nested = nested_json::value(BODY_BYTES);

    // The agent forwards the login to a server's gRPC port.
    for (method, path) in
        [("POST", "/v1/agent/connect/authorize"), ("PUT", "/v1/agent/service/register"), ("POST", LOGIN)]
    {
        assert_refused(&send(&client, method, path, Some(&nested)), 400, NOT_JSON);
    }

    assert!(agent.stop(), "{}", agent.log());
    assert_survived(&cluster);
}

#[test]
fn an_acme_body_is_refused() {
    let cluster = Cluster::form(1);
    let body = nested_json::value(BODY_BYTES).to_string();

    assert_refused(&AcmeClient::new(&cluster.servers).send("new-account", &body), 400, "malformed");
    assert_survived(&cluster);
}

#[test]
fn an_acme_header_is_refused() {
    let cluster = Cluster::form(1);
    let mut client = AcmeClient::new(&cluster.servers);

    // The larger header exceeds the size limit of a token.
    for bytes_max in [11 << 10, JWS_PART_BYTES] {
        let jws = acme::sign(&client.key, json!({ "jwk": nested_json::value(bytes_max) }), &json!({}));
        assert_refused(&client.send("new-account", &jws.to_string()), 400, "malformed");
    }
    assert_survived(&cluster);
}

#[test]
fn an_acme_payload_is_refused() {
    let cluster = Cluster::form(1);
    let mut client = AcmeClient::new(&cluster.servers);

    for bytes_max in [11 << 10, JWS_PART_BYTES] {
        let payload = json!({ "externalAccountBinding": nested_json::value(bytes_max) });
        assert_refused(&client.post("new-account", &payload), 400, "malformed");
    }
    assert_survived(&cluster);
}

#[test]
fn the_admission_webhooks_refuse_it() {
    let flags = ["--inject-image", "carrack:1", "--inject-server-url", "https://localhost:8501"];
    let cluster = Cluster::builder(1).flags(&flags).form();
    let review = json!({
        "apiVersion": "admission.k8s.io/v1",
        "kind": "AdmissionReview",
        "request": {
            "uid": "1", "kind": { "kind": "Pod" }, "operation": "CREATE", "object": nested_json::value(BODY_BYTES),
        },
    });

    for path in ["/v1/carrack/inject", "/v1/carrack/inject/transparent"] {
        assert_refused(&send(&https_client(&cluster), "POST", path, Some(&review)), 400, "not an AdmissionReview");
    }
    assert_survived(&cluster);
}

#[test]
fn a_bearer_token_is_refused_by_each_type_of_auth_method() {
    let cluster = Cluster::form(1);
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let config =
        json!({ "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer });
    put(&cluster.client(), "/v1/acl/auth-method", &json!({ "Name": "k8s", "Type": "kubernetes", "Config": config }));
    put(&cluster.client(), "/v1/acl/auth-method", &Platform::new().method("platform", &[]));

    for path in [LOGIN, "/v1/carrack/agent-login"] {
        for method in ["k8s", "platform"] {
            for token in nested_json::tokens() {
                let login = json!({ "AuthMethod": method, "BearerToken": token });
                let response = send(&cluster.any().client(), "POST", path, Some(&login));
                assert!([400, 403].contains(&response.status), "{path} {method}: {response:?}");
            }
        }
    }
    assert_survived(&cluster);
}

#[test]
fn the_workload_api_refuses_a_jwt_svid() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().unwrap();
    let mut agent = Agent::join_with_socket(&cluster, directory.path(), &["web"]);
    let channel = runtime().block_on(socket::connect(&directory.path().join("agent.sock"))).unwrap();
    let mut client = SpiffeWorkloadApiClient::new(channel);

    for svid in nested_json::tokens() {
        wait::until("the agent to reject the token", || {
            let request = workload_request(ValidateJwtsvidRequest { audience: "db".into(), svid: svid.clone() });
            let status = runtime().block_on(client.validate_jwtsvid(request)).expect_err("the token was accepted");

            // The caller's identity is missing until the binding rule reaches the agent.
            assert_ne!(status.code(), Code::Unknown, "{status:?}\n{}", agent.log());
            wait::holds(status.code() == Code::InvalidArgument, || format!("{status:?}"))
        });
    }

    drop(client);
    assert!(agent.stop(), "{}", agent.log());
}

/// An HTTP server on loopback that responds to every request with the JSON. It stops on drop.
struct NestedEndpoint {
    url: String,
    task: JoinHandle<std::io::Result<()>>,
}

impl NestedEndpoint {
    fn start() -> Self {
        let listener = runtime().block_on(TcpListener::bind("127.0.0.1:0")).expect("failed to bind a free port");
        let url = format!("http://{}", listener.local_addr().expect("the listener has no address"));

        let nested = nested_json::value(BODY_BYTES);
        let router = axum::Router::new().fallback(move || async move { axum::Json(nested) });
        Self { url, task: runtime().spawn(axum::serve(listener, router).into_future()) }
    }
}

impl Drop for NestedEndpoint {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[test]
fn a_key_set_or_discovery_document_is_refused() {
    let cluster = Cluster::form(1);
    let endpoint = NestedEndpoint::start();

    for (name, setting) in [("keys", "JWKSURL"), ("discovery", "OIDCDiscoveryURL")] {
        let config = json!({ setting: endpoint.url, "JWTSupportedAlgs": ["ES256"] });
        put(&cluster.client(), "/v1/acl/auth-method", &json!({ "Name": name, "Type": "jwt", "Config": config }));

        let login = json!({ "AuthMethod": name, "BearerToken": Platform::new().token(json!({})) });
        assert_refused(&send(&cluster.any().client(), "POST", LOGIN, Some(&login)), 503, "JSON");
    }
    assert_survived(&cluster);
}

#[test]
fn a_response_of_an_openid_provider_is_refused() {
    let cluster = Cluster::form(1);
    let provider = MockProvider::start();
    provider.admit_administrators(&cluster);
    let patch = json!({ "nested": nested_json::value(BODY_BYTES) });
    provider.set_behavior(Behavior { token_response: patch, ..Behavior::default() });

    let client = cluster.any().client();
    let nonce = "the-nonce-of-this-client";
    let start = json!({ "AuthMethod": "people", "RedirectURI": CLI_REDIRECT_URI, "ClientNonce": nonce });
    let started = send(&client, "POST", "/v1/acl/oidc/auth-url", Some(&start)).json();
    let redirect = query_parameters(&provider.authorize(text(&started["AuthURL"])));

    let callback =
        json!({ "AuthMethod": "people", "State": redirect["state"], "Code": redirect["code"], "ClientNonce": nonce });
    assert_refused(&send(&client, "POST", "/v1/acl/oidc/callback", Some(&callback)), 503, "JSON");
    assert_survived(&cluster);
}

#[test]
fn a_response_of_a_bundle_endpoint_is_refused() {
    let cluster = Cluster::form(1);
    let endpoint = NestedEndpoint::start();
    put(&cluster.client(), "/v1/carrack/bundles/partner.test", &json!({ "URL": endpoint.url }));

    wait::until("the server to report the response", || {
        let bundles = send(&cluster.client(), "GET", "/v1/carrack/bundles", None).body;
        wait::holds(bundles.contains("not a usable bundle"), || bundles)
    });
    assert_survived(&cluster);
}

#[test]
fn a_response_of_vault_is_refused() {
    let cluster = Cluster::form(1);
    let endpoint = NestedEndpoint::start();
    let config = json!({ "Address": endpoint.url, "Token": "token", "RootPKIPath": "pki" });
    let body = json!({ "Provider": "vault", "Config": config });

    let response = send(&cluster.client(), "PUT", "/v1/connect/ca/configuration", Some(&body));
    assert!(response.status >= 400 && response.body.contains("JSON"), "{response:?}");
    assert_survived(&cluster);
}
