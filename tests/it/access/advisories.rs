//! Regression tests for vulnerabilities in other products that no other test covers. Each test's comment names its
//! advisories. `docs/reference/advisories.md` has the full list.

mod nested_json;

use std::{fs, time::Duration};

use bytes::Bytes;
use carrack_base::tls::client::ServerRoots;
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    grpc::channel_to,
    http::{Http, HttpResponse, put, runtime},
    json::text,
    leaf::{expect_leaf, leaf_path},
    platform::Platform,
    rapid_reset::{self, ENHANCE_YOUR_CALM},
    server::{Server, Start},
    tls, tokens, wait,
    wan::Wan,
};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::{Code, Status, body::Body, transport::Channel};
use tower::ServiceExt;

/// The protobuf definitions of all services that the gRPC port can serve.
const PROTO_FILES: [&str; 2] =
    [include_str!("../../../proto/proto/server.proto"), include_str!("../../../proto/proto/agent.proto")];

fn send(client: &Http, method: &str, path: &str, body: Option<&Value>) -> HttpResponse {
    client.send(method, path, body).unwrap_or_else(|error| panic!("{method} {path}: {error}"))
}

/// CVE-2021-41803 (Consul): names were used in JWT claim checks without validation. In carrack, claims determine which
/// binding rule matches and which identity it grants.
#[test]
fn malformed_claims_bind_no_service_or_node_identity() {
    let cluster = Cluster::form(1);
    let platform = Platform::new();
    put(&cluster.client(), "/v1/acl/auth-method", &platform.method("platform", &["name", "team"]));
    for kind in ["service", "node"] {
        let rule = json!({ "AuthMethod": "platform", "BindType": kind, "BindName": "${value.name}", "Selector": "value.team == shop" });
        put(&cluster.client(), "/v1/acl/binding-rule", &rule);
    }

    let client = cluster.any().client();
    let login = |path: &str, name: &str, team: &str| {
        let jwt = platform.token(json!({ "name": name, "team": team }));
        send(&client, "POST", path, Some(&json!({ "AuthMethod": "platform", "BearerToken": jwt })))
    };
    let long = "a".repeat(129);
    let names = [
        "we\"b",
        "we'b",
        "web\n",
        "web\0",
        "web or 1 == 1",
        "..",
        "../db",
        "a/b",
        "a%2fb",
        "w\u{435}b",
        "web\u{202e}",
        "*",
        "${value.team}",
        "",
        " ",
        &long,
    ];
    let teams = ["shop\" or value.team != \"", "shop or 1 == 1", "shop\n", "Shop", "", "*"];
    let bad = names.into_iter().map(|name| (name, "shop")).chain(teams.into_iter().map(|team| ("web", team)));

    for path in ["/v1/acl/login", "/v1/carrack/agent-login"] {
        for (name, team) in bad.clone() {
            let refused = login(path, name, team);
            assert_eq!(refused.status, 403, "{path} {name:?} {team:?}: {}", refused.body);
            assert_eq!(refused.header("x-carrack-error-code"), Some("permission_denied"), "{}", refused.body);
            assert!(refused.body.contains("`carrack acl binding-rule"), "{}", refused.body);
            assert!(!refused.body.contains(char::is_control), "{name:?} {team:?}: {:?}", refused.body);
        }
        assert_eq!(login(path, "web", "shop").status, 200, "{path}");
    }

    let tokens = cluster.client().read("/v1/acl/tokens?authmethod=platform");
    assert_eq!(
        tokens.expect("failed to list the tokens").as_array().map(Vec::len),
        Some(1),
        "expected one login token"
    );
}

/// CVE-2020-12797, CVE-2020-13170, CVE-2019-8336 (Consul): a secondary did not replicate rule changes, accepted the
/// primary's local tokens, and accepted the redaction marker as a secret.
#[test]
fn a_secondary_enforces_replicated_rules_and_accepts_only_valid_tokens() {
    let wan = Wan::new(Duration::ZERO);
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let rules =
        |service: &str| json!({ "Name": "team", "Rules": format!("service \"{service}\" {{ policy = \"write\" }}") });
    let policy = put(&primary.client(), "/v1/acl/policy", &rules("web")).json();
    // Tokens replicate in creation order. Create the local token first, so that if it wrongly replicated, it would
    // reach the secondary before the global token that the test waits for.
    let local =
        tokens::create(&primary.client(), &json!({ "Policies": [{ "Name": "global-management" }], "Local": true }));
    let token = tokens::create(&primary.client(), &json!({ "Policies": [{ "Name": "team" }] }));
    secondary.wait_until_known(tokens::secret(&token));

    let secondary_client = secondary.any().client();
    let own = "/v1/acl/token/self";
    for (client, status) in [(primary.any().client(), 200), (secondary_client.clone(), 403)] {
        let response = send(&client.with_token(tokens::secret(&local)), "GET", own, None);
        assert_eq!(response.status, status, "unexpected HTTP status for a local token: {}", response.body);
    }
    for marker in ["<hidden>", "<HIDDEN>", "00000000-0000-0000-0000-000000000000"] {
        let response = send(&secondary_client.with_token(marker), "GET", own, None);
        assert_eq!((response.status, &*response.body), (403, "ACL not found"), "{marker}");
    }

    let team = secondary_client.with_token(tokens::secret(&token));
    let expect = |allowed: &str, denied: &str| {
        wait::until(&format!("the rules for {allowed} in the secondary"), || {
            let [allowed, denied] = [allowed, denied].map(|service| send(&team, "GET", &leaf_path(service), None));
            let is_expected = (allowed.status, denied.status) == (200, 403);
            wait::holds(is_expected, || format!("{}, {}", allowed.status, denied.status))
        });
    };
    expect("web", "api");
    put(&primary.client(), &format!("/v1/acl/policy/{}", text(&policy["ID"])), &rules("api"));
    expect("api", "web");
}

/// CVE-2023-1297 (Consul): a service in a peer cluster with the same name as a local service corrupted the local
/// servers' state.
#[test]
fn removals_and_revocations_do_not_affect_the_same_name_in_another_datacenter() {
    let wan = Wan::new(Duration::ZERO);
    let mut primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let directories = [(); 2].map(|()| TempDir::new().expect("failed to create a temporary directory"));
    // Both datacenters have a server `a`, an agent `n1` and a service `web`.
    let [primary_agent, secondary_agent] = [(&primary, &directories[0]), (&secondary, &directories[1])]
        .map(|(cluster, directory)| Agent::join(cluster, "n1", directory.path()));
    let [own, other] =
        [&primary_agent, &secondary_agent].map(|agent| expect_leaf(&agent.client().with_token(&primary.token), "web"));
    put(&primary.client(), "/v1/connect/intentions/exact?source=web&destination=db", &json!({ "Action": "allow" }));

    secondary.carrack(&["agent", "remove", "n1"]).expect_output();
    let refused = secondary_agent.client().with_token(&secondary.token);
    wait::until("the secondary's removed agent to return 503", || {
        let response = refused.send("GET", &leaf_path("web"), None)?;
        wait::holds(response.status == 503, || response.body.clone())
    });

    secondary.carrack(&["leaf", "revoke", text(&other["SerialNumber"])]).expect_output();
    let is_allowed = |server: &Server, leaf: &Value| {
        let request =
            json!({ "Target": "db", "ClientCertURI": leaf["ServiceURI"], "ClientCertSerial": leaf["SerialNumber"] });
        let client = server.client().with_token(&primary.token);
        send(&client, "POST", "/v1/agent/connect/authorize", Some(&request)).json()["Authorized"] == true
    };
    // The command succeeds even if the primary does not respond in time.
    wait::until("the revocation to reach the primary", || {
        wait::holds(!is_allowed(primary.any(), &other), || "the secondary's leaf is still authorized".into())
    });
    assert!(is_allowed(primary.any(), &own), "the revocation affected the primary's leaf");

    expect_leaf(&primary_agent.client().with_token(&primary.token), "api");
    let server = &mut primary.servers[0];
    server.kill();
    server.start(Start::Again);
    server.wait_until_ready();
    let agents =
        server.client().with_token(&primary.token).read("/v1/carrack/agents").expect("failed to list the agents");
    assert_eq!(agents[0]["NodeName"], "n1", "{agents}");
    assert!(!server.log().contains("panicked"), "{}", server.log_tail());
}

/// CVE-2023-44487: HTTP/2 rapid reset, on the TLS ports that require no client certificate.
#[test]
fn rapid_reset_closes_the_connection_on_tls_ports() {
    let cluster = Cluster::form(1);
    let server = cluster.any();
    for address in [server.https, server.grpc] {
        let response = tls::send_and_read(address, &rapid_reset::connection());
        assert_eq!(rapid_reset::goaway_code(&response), Some(ENHANCE_YOUR_CALM), "{address}");
    }
    expect_leaf(&server.client().with_token(&cluster.token), "web");
}

/// CVE-2020-7955 (Consul): some endpoints did not check permissions.
#[test]
fn every_grpc_method_refuses_unauthenticated_clients() {
    let cluster = Cluster::form(1);
    let server = cluster.any();
    let roots =
        fs::read_to_string(server.data_directory().join("server-ca.pem")).expect("failed to read server-ca.pem");
    let calls: Vec<String> = PROTO_FILES.into_iter().flat_map(method_paths).collect();
    assert!(calls.len() >= 9 && calls.contains(&"/carrack.server.v1.Certificates/Sign".into()), "{calls:?}");

    runtime().block_on(async {
        let roots = ServerRoots::from_pem(&roots).expect("failed to parse server-ca.pem");
        let channel =
            channel_to(&server.grpc.to_string(), roots).await.expect("failed to open an anonymous TLS connection");
        for path in calls {
            let status = status_of(channel.clone(), &path).await;
            let is_refused = [Code::PermissionDenied, Code::Unauthenticated].contains(&status.code());
            // The gRPC port lacks the `Reports` service, which datacenters call only on the WAN port.
            let is_absent = path.starts_with("/carrack.server.v1.Reports/") && status.code() == Code::Unimplemented;
            assert!(is_refused || is_absent, "{path}: {status}");
        }
    });
}

/// Returns the request path of each gRPC method that a protobuf file declares.
fn method_paths(source: &str) -> Vec<String> {
    let word = |line: &str, before: &str| {
        let rest = line.trim().strip_prefix(before)?;
        Some(rest.split([';', ' ', '(', '{']).next().unwrap_or_default().to_owned())
    };
    let package =
        source.lines().find_map(|line| word(line, "package ")).expect("the protobuf file declares no package");

    let mut service = String::new();
    let mut found = Vec::new();
    for line in source.lines() {
        service = word(line, "service ").unwrap_or(service);
        found.extend(word(line, "rpc ").map(|call| format!("/{package}.{service}/{call}")));
    }
    found
}

/// Calls a gRPC method with an empty message, and returns the status.
async fn status_of(channel: Channel, path: &str) -> Status {
    const EMPTY: &[u8] = &[0; 5];
    let request = Request::post(path).header("content-type", "application/grpc").header("te", "trailers");
    let request =
        request.body(Body::new(Full::new(Bytes::from_static(EMPTY)))).expect("failed to build the gRPC request");

    let response = channel.oneshot(request).await.unwrap_or_else(|error| panic!("{path}: {error}"));
    let (head, body) = response.into_parts();
    let trailers =
        body.collect().await.expect("failed to read the response body").trailers().cloned().unwrap_or_default();
    let status = Status::from_header_map(&head.headers).or_else(|| Status::from_header_map(&trailers));
    status.unwrap_or_else(|| panic!("{path}: no gRPC status in {head:?} {trailers:?}"))
}
