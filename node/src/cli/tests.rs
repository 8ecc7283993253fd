//! Tests of CLI commands and their output, against a server with canned responses.

use std::{process::ExitCode, sync::Arc};

use axum::{
    Router,
    body::Bytes,
    extract::Request,
    http::StatusCode,
    response::{AppendHeaders, IntoResponse},
};
use carrack_client::error_reason::{ERROR_REASON, ErrorReason};
use expect_test::expect;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;

mod acl;
mod datacenter;
mod grant_changes;
mod help;
mod inject;
mod input_warnings;
mod mesh;
mod namespace_classes;
mod namespaces;
mod refused_early;
mod revocation_watch;
mod scripting;
mod secrets;

/// clap gives a global flag and a subcommand's flag with the same name one shared value.
#[test]
fn no_subcommand_redefines_a_global_flag() {
    fn redefined(command: &clap::Command, globals: &[&str]) -> Vec<String> {
        let own = command.get_arguments().filter(|flag| globals.contains(&flag.get_id().as_str()));
        let own = own.map(|flag| format!("{} --{}", command.get_name(), flag.get_id()));
        own.chain(command.get_subcommands().flat_map(|subcommand| redefined(subcommand, globals))).collect()
    }

    let root = <Cli as clap::CommandFactory>::command();
    let globals: Vec<&str> =
        root.get_arguments().filter(|flag| flag.is_global_set()).map(|flag| flag.get_id().as_str()).collect();
    assert!(globals.contains(&"token"));

    let found: Vec<String> = root.get_subcommands().flat_map(|command| redefined(command, &globals)).collect();
    assert_eq!(found, Vec::<String>::new());
}

/// A request as the server saw it: method and path with query, token, body.
type RecordedRequest = (String, Option<String>, Value);

/// A server on loopback that returns canned responses and records the requests.
struct Canned {
    address: String,
    seen: Arc<Mutex<Vec<RecordedRequest>>>,
    /// The `X-Consul-Namespace` headers of all requests.
    namespaces: Arc<Mutex<Vec<String>>>,
}

impl Canned {
    fn start(responses: Vec<(&'static str, u16, String)>) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = format!("http://{}", listener.local_addr().expect("an address"));
        listener.set_nonblocking(true).expect("a listener");

        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = seen.clone();
        let responses = Arc::new(responses);
        let namespaces = Arc::new(Mutex::new(Vec::new()));
        let headers = namespaces.clone();
        let handler = move |request: Request| {
            let namespace = request.headers().get("x-consul-namespace");
            let namespace = namespace.map(|value| value.to_str().expect("text").to_owned());
            headers.lock().extend(namespace);
            let log = log.clone();
            let responses = responses.clone();
            async move { respond(request, &log, &responses).await }
        };

        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
                axum::serve(listener, Router::new().fallback(handler)).await.expect("the server failed");
            });
        });
        Self { address, seen, namespaces }
    }

    fn run(&self, arguments: &[&str]) -> (ExitCode, String, String) {
        self.run_with(&[], arguments)
    }

    fn run_with(&self, variables: &[(&str, &str)], arguments: &[&str]) -> (ExitCode, String, String) {
        let all = ["carrack", "--http-addr", &self.address].into_iter().chain(arguments.iter().copied());
        let variables = [("CONSUL_HTTP_TOKEN", "secret")].iter().chain(variables);
        let environment = variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();

        let mut output = Vec::new();
        let mut errors = Vec::new();
        let code =
            carrack_cli::program::run::<Cli>(all.map(OsString::from), &environment, &mut output, &mut errors, false);
        let text = |bytes| String::from_utf8(bytes).expect("invalid UTF-8").replace(&self.address, "http://server");
        (code, text(output), text(errors))
    }

    /// Runs a command that must succeed, and returns its output.
    fn output(&self, arguments: &[&str]) -> String {
        let (code, output, errors) = self.run(arguments);
        assert_eq!((code, errors.as_str()), (ExitCode::SUCCESS, ""), "{arguments:?}");
        output
    }

    fn namespaces(&self) -> Vec<String> {
        self.namespaces.lock().drain(..).collect()
    }

    fn seen(&self) -> Vec<RecordedRequest> {
        self.seen.lock().drain(..).collect()
    }
}

async fn respond(
    request: Request,
    log: &Mutex<Vec<RecordedRequest>>,
    responses: &[(&'static str, u16, String)],
) -> impl IntoResponse + use<> {
    let request_line = format!("{} {}", request.method(), request.uri());
    let token = request.headers().get("x-consul-token").map(|token| token.to_str().expect("text").to_owned());
    let body: Bytes = axum::body::to_bytes(request.into_body(), 1 << 20).await.expect("a body");
    let body: Value = serde_json::from_slice(&body).unwrap_or(Value::Null);

    log.lock().push((request_line.clone(), token, body));
    let (status, text) = match responses.iter().find(|(route, ..)| *route == request_line) {
        Some((_, status, text)) => (StatusCode::from_u16(*status).expect("a status"), text.clone()),
        None => (StatusCode::NOT_FOUND, format!("no answer for {request_line}")),
    };

    // A real server sends these errors with their reason.
    let reason = match text.as_str() {
        "ACL not found" => Some(ErrorReason::TokenNotFound),
        "Intention not found" => Some(ErrorReason::IntentionNotFound),
        _ => None,
    };
    (status, AppendHeaders(reason.map(|reason| (ERROR_REASON, reason.as_str()))), text)
}

fn member(name: &str, id: u64, role: &str) -> Value {
    json!({
        "NodeId": id, "NodeName": name, "RaftAddress": format!("10.0.0.{id}:8300"), "Role": role, "Voter": true,
        "Leaving": false, "FeatureLevel": 1, "CertificateExpiry": "2027-01-01T00:00:00Z", "Reachable": true,
        "ReplicationLag": 0,
    })
}

fn cause(code: &str, message: &str) -> Value {
    json!({ "Summary": message, "Problems": [{ "Code": code, "Message": message }] })
}

fn status() -> Value {
    json!({
        "Datacenter": "dc1", "TrustDomain": "example.org", "ClusterId": "c", "NodeId": 2, "NodeName": "b",
        "Role": "follower", "Term": 3, "Leader": { "NodeId": 1, "NodeName": "a" }, "LastLogIndex": 12,
        "CommittedIndex": 12, "AppliedIndex": 11, "SnapshotIndex": 0, "FeatureLevel": 1,
        "LogTime": "2026-11-01T00:00:00Z", "ClockReady": true, "Halted": false, "IssuanceCount": 5,
        "IssuanceHead": "ab", "IssuanceLive": 4, "CurrentLeaves": 3,
        "Members": [member("a", 1, "leader"), member("b", 2, "follower")],
        "Ca": {
            "Initialized": true, "ActiveRootId": "aa:bb", "LastError": null,
            "Roots": [{ "Id": "aa:bb", "Phase": "active", "NotAfter": "2036-11-01T00:00:00Z" }],
            "Issuers": [{ "Id": "cc:dd", "NodeName": "a", "RootId": "aa:bb", "NotAfter": "2027-11-01T00:00:00Z", "Phase": "active" }],
        },
        "Problems": ["c does not answer"], "Causes": [cause("server_unreachable", "c does not answer")],
    })
}

#[test]
fn status_shows_leader_log_servers_ca_and_problems() {
    let server = Canned::start(vec![("GET /v1/carrack/status", 200, status().to_string())]);
    expect![[r#"
        Datacenter         dc1
        Trust domain       example.org
        Leader             a (id 1)
        Queried server     b (id 2, follower)
        Term               3
        Log                last 12, committed 12, applied 11, snapshot 0
        Cluster time       2026-11-01T00:00:00Z
        Issuing            on
        Leaves             5 in the issuance log, 4 unexpired, 3 current (not superseded)
        Issuance log head  ab

        Node  ID  Raft address   Role      Voter  Reachable  Lag  Certificate expires   Join token  Key encryption
        a     1   10.0.0.1:8300  leader    yes    yes        0    2027-01-01T00:00:00Z  -           -
        b     2   10.0.0.2:8300  follower  yes    yes        0    2027-01-01T00:00:00Z  -           -

        CA      ID     Phase   Server  Valid until
        root    aa:bb  active  -       2036-11-01T00:00:00Z
        issuer  cc:dd  active  a       2027-11-01T00:00:00Z

        problem: c does not answer [server_unreachable]
    "#]]
    .assert_eq(&server.output(&["status"]));

    let printed: Value = serde_json::from_str(&server.output(&["status", "--format", "json"])).expect("JSON");
    assert_eq!(printed, status(), "the server's JSON is printed unchanged");
    assert_eq!(server.seen()[0].1.as_deref(), Some("secret"));

    let mut leaderless = status();
    leaderless["Leader"] = Value::Null;
    let server = Canned::start(vec![("GET /v1/carrack/status", 200, leaderless.to_string())]);
    assert!(server.output(&["status"]).contains("Issuing            stopped until a leader is elected"));
}

#[test]
fn members_are_listed_and_removed_by_an_escaped_name() {
    let list = json!([member("a", 1, "leader")]).to_string();
    let responses =
        vec![("GET /v1/carrack/members", 200, list), ("DELETE /v1/carrack/members/a%2Fb", 200, "true".into())];
    let server = Canned::start(responses);
    assert!(server.output(&["members", "list"]).contains("10.0.0.1:8300"));
    assert!(server.output(&["members", "remove", "a/b"]).contains("never used again"));
}

#[test]
fn a_join_token_is_printed_with_the_command_to_run() {
    let response = json!({ "Token": "T", "NodeName": "b", "ExpiresAt": "soon", "Command": "carrack server --join T" });
    let server = Canned::start(vec![("PUT /v1/carrack/join-token", 200, response.to_string())]);
    expect![[r#"
        A join token for b, valid for one use until soon:

        T

        Run this on the new server, with its own data directory:

        carrack server --join T
    "#]]
    .assert_eq(&server.output(&["token", "join", "--node", "b", "--ttl", "30m"]));
    assert_eq!(server.seen()[0].2, json!({ "NodeName": "b", "TTL": "30m" }));
}

#[test]
fn secondary_ca_status_shows_its_waits_and_names_the_leader() {
    let following = json!({ "Activation": 4, "RootID": "bb", "Waits": ["agents of a do not have the new root yet: 1 lag, web-1 among them"] });
    let status = json!({
        "Datacenter": "dc2", "Primary": "dc1", "Halted": false, "Rotation": null, "LastRotation": null, "RotationPeriod": null,
        "Following": following, "Leader": "b", "Roots": [], "Datacenters": [],
    });
    let server = Canned::start(vec![("GET /v1/carrack/ca", 200, status.to_string())]);

    expect![[r#"
        Roots are rotated in the primary datacenter dc1.
        The primary dc1 has activated root bb (activation 4), but this datacenter does not issue under it yet.
          waiting: agents of a do not have the new root yet: 1 lag, web-1 among them
          Unreachable servers do not block the rotation. The leader b knows which servers are unreachable.
    "#]]
    .assert_eq(&server.output(&["ca", "status"]));
}

#[test]
fn follower_refers_to_the_leader_for_a_stalled_rotation() {
    let rotation = json!({
        "ID": 7, "Cause": "an operator", "Phase": "making", "FormerRootID": "a", "RootID": null, "BeganAt": "now", "EndedAt": null, "Waits": [],
    });
    let status = json!({
        "Datacenter": "dc1", "Primary": "dc1", "Halted": false, "Rotation": rotation, "LastRotation": null, "RotationPeriod": null,
        "Leader": "b", "Roots": [], "Datacenters": [],
    });

    let output = Canned::start(vec![("GET /v1/carrack/ca", 200, status.to_string())]).output(&["ca", "status"]);
    assert!(output.contains("if the rotation makes no progress, query the leader b"), "{output}");
}

#[test]
fn a_key_in_an_hsm_stays_there_when_its_request_is_discarded() {
    let request = json!({
        "KeyID": "aa:bb", "KeyType": "ec-p256", "Provider": "pkcs11-1", "CSR": "PEM", "TrustDomain": "example.org", "NeededUntil": "then",
        "RequestedAt": "now",
    });
    let responses = vec![
        ("GET /v1/carrack/ca/root-request", 200, request.to_string()),
        ("DELETE /v1/carrack/ca/root-request", 200, "true".into()),
    ];

    let output = Canned::start(responses).output(&["ca", "csr", "--discard"]);
    assert!(output.contains("key is still in the HSM with the CKA_ID aabb"), "{output}");
}

#[test]
fn the_ca_configuration_is_changed_as_a_whole() {
    let configuration = json!({
        "Provider": "builtin", "Effective": { "LeafCertTTL": "72h", "PrivateKeyBits": 256 }, "CreateIndex": 1, "ModifyIndex": 2,
    });
    let rotation = json!({
        "ID": 7, "Cause": "the CA configuration changed", "Phase": "activating", "FormerRootID": "a", "RootID": "b", "BeganAt": "now",
        "EndedAt": null, "Waits": [],
    });
    let status = json!({
        "Datacenter": "dc1", "Primary": "dc1", "Halted": false, "Rotation": rotation, "LastRotation": null, "RotationPeriod": null,
        "Roots": [], "Datacenters": [],
    });
    let responses = vec![
        ("GET /v1/connect/ca/configuration", 200, configuration.to_string()),
        ("PUT /v1/connect/ca/configuration?cas=2", 200, String::new()),
        ("PUT /v1/connect/ca/configuration?cas=2&allow-post-quantum=true", 200, String::new()),
        ("GET /v1/carrack/ca", 200, status.to_string()),
        ("PUT /v1/carrack/halt", 200, "true".into()),
    ];
    let server = Canned::start(responses);

    expect![[r#"
        Key             Value
        Provider        builtin
        LeafCertTTL     72h
        PrivateKeyBits  256
    "#]]
    .assert_eq(&server.output(&["ca", "config"]));

    let output = server.output(&["ca", "config", "LeafCertTTL=24h", "PrivateKeyBits=384"]);
    assert!(output.contains("Rotation 7 is in progress (the CA configuration changed)"), "{output}");
    let written = |config: Value| {
        let written = json!({ "Provider": "builtin", "Config": config });
        server.seen().iter().any(|(request_line, _, body)| request_line.starts_with("PUT") && *body == written)
    };
    assert!(written(json!({ "LeafCertTTL": "24h", "PrivateKeyBits": 384 })));

    // Writing back the key kind would undo a rotation that started in the meantime.
    server.output(&["ca", "config", "LeafCertTTL=48h"]);
    assert!(written(json!({ "LeafCertTTL": "48h" })));

    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("root.key");
    std::fs::write(&file, "a key\n").expect("failed to write the key");
    server.output(&["ca", "config", &format!("PrivateKey=@{}", file.display())]);
    assert!(written(json!({ "LeafCertTTL": "72h", "PrivateKey": "a key\n" })));

    for (change, words) in [
        ("PrivateKey=-----BEGIN PRIVATE KEY-----", "is visible to every user on this host"),
        ("PrivateKeyType=ed25519", "Envoy refuses it"),
        ("RootCert=@no/such.pem", "cannot read no/such.pem"),
    ] {
        let (code, _, errors) = server.run(&["ca", "config", change]);
        assert!(code != ExitCode::SUCCESS && errors.contains(words) && !errors.contains("BEGIN"), "{errors}");
        assert!(
            server.seen().iter().all(|(request_line, _, _)| request_line.starts_with("GET")),
            "nothing is written: {change}"
        );
    }

    server.output(&["ca", "config", "PrivateKeyType=ed25519", "--yes"]);
    assert!(written(json!({ "LeafCertTTL": "72h", "PrivateKeyType": "ed25519" })));

    assert!(server.output(&["ca", "halt"]).contains("halted"));
    assert_eq!(server.seen()[0].2, json!({ "Halted": true }));
}

#[test]
fn rotation_plan_lists_each_step_and_changes_nothing() {
    let root = json!({
        "ID": "aa:bb", "Phase": "active", "Since": "2026-01-02T00:00:00Z", "KeyType": "ec-p256", "NotAfter": "2036-01-01T00:00:00Z",
        "Bridge": null, "Tainted": null, "Waits": [], "Leaves": [
            { "Datacenter": "dc1", "Current": 10_000, "Unexpired": 12_000, "LastNotAfter": null },
            { "Datacenter": "dc2", "Current": 40, "Unexpired": 40, "LastNotAfter": null },
        ],
    });
    let datacenter =
        |name: &str| json!({ "Name": name, "Halted": false, "LaggingAgents": 0, "AbsentServers": 0, "HeardAt": null });
    let status = json!({
        "Datacenter": "dc1", "Primary": "dc1", "Halted": false, "Rotation": null, "LastRotation": null, "RotationPeriod": null,
        "Roots": [root], "Datacenters": [datacenter("dc1"), datacenter("dc2")],
    });
    let plan = |is_cross_signed: bool| json!({ "Bridged": is_cross_signed, "RenewalsPerSecond": 1000 }).to_string();
    let server = Canned::start(vec![
        ("GET /v1/carrack/ca", 200, status.to_string()),
        ("GET /v1/carrack/members", 200, json!([1, 2, 3].map(|id| member("a", id, "follower"))).to_string()),
        ("GET /v1/connect/ca/configuration", 200, json!({ "Effective": { "CSRMaxPerSecond": 50 } }).to_string()),
        ("GET /v1/carrack/ca/rotation?dc=dc1&key-type=rsa-2048", 200, plan(true)),
        ("GET /v1/carrack/ca/rotation?dc=dc1&without-cross-signing=true", 200, plan(false)),
    ]);

    expect![[r#"
        Rotation plan from root aa:bb:
          1. A new root with rsa-2048 is generated and published in dc1, dc2.
          2. The active root cross-signs the new root. Until the cross-signed certificate expires, each chain has 3 certificates: leaf, issuer and cross-signed root.
          3. Every connected agent receives the new root in its trust bundle, and its server reports this.
             TLS peers without an agent rely on the cross-signed certificate. If such a peer has not fetched the trust bundle since 2026-01-02T00:00:00Z, its connections fail from step 5 on.
          4. Each server (3 in this datacenter), also in every other datacenter, sends a CSR for an issuer under the new root, with the same key type.
          5. The new root becomes active in the primary, and then in each secondary datacenter when it is ready.
          6. Agents gradually renew the certificates in use:
               dc1: 10000 certificates in about 250 s (40 per second)
               dc2: 40 certificates in about 1 s (assuming the primary's 40 per second)
          7. The retired root is removed from the trust bundle when the last certificate under it has expired. `carrack ca rollback` works until then.
    "#]].assert_eq(&server.output(&["ca", "rotate", "--plan", "--key-type", "rsa-2048"]));

    assert!(
        server
            .output(&["ca", "rotate", "--plan", "--without-cross-signing"])
            .contains("The new root is not cross-signed")
    );
    assert!(server.seen().iter().all(|(request_line, _, _)| request_line.starts_with("GET")));
}

#[test]
fn watch_summarizes_handshakes_and_probe_errors() {
    let status = json!({
        "Datacenter": "dc1", "Primary": "dc1", "Halted": false, "Rotation": null, "LastRotation": null, "RotationPeriod": null,
        "Roots": [], "Datacenters": [],
    });
    let server = Canned::start(vec![
        ("GET /v1/carrack/ca", 200, status.to_string()),
        ("GET /v1/agent/connect/ca/leaf/web?wait=12s", 403, "Permission denied".into()),
    ]);

    let probes = [format!("web@{}", server.address), format!("api@{}", server.address)];
    let watch = ["ca", "status", "--watch", "--probe", &probes[0], "--probe", &probes[1]];
    let output = server.output(&watch);
    for part in [
        "all certificates in use (0) are under the active root\n",
        "\nhandshakes: 0 succeeded, 0 failed\n  cannot probe web@http://server: ",
        "with status 403: Permission denied\n",
        "\n  cannot probe api@http://server: ",
    ] {
        assert!(output.contains(part), "{part}: {output}");
    }

    let report = server.output(&[&watch[..], &["--format", "json"]].concat());
    let report: Value = serde_json::from_str(&report).expect("expected one JSON document");
    assert_eq!((&report["Primary"], &report["Handshakes"]["Succeeded"]), (&json!("dc1"), &json!(0)));
    assert_eq!(report["Handshakes"]["Troubles"].as_array().map(Vec::len), Some(2), "{report}");
    assert!(!server.output(&["ca", "status", "--watch"]).contains("handshakes"));

    server.seen();
    let (code, _, errors) = server.run(&["ca", "rotate", "--watch", "--probe", &probes[0]]);
    assert!(code == ExitCode::from(2) && errors.contains("needs at least two workloads"), "{errors}");
    assert_eq!(server.seen().len(), 0, "no request may be sent");
}

#[test]
fn token_create_sends_grants_and_prints_the_secret() {
    let response = json!({
        "AccessorID": "A", "SecretID": "S", "Description": "d", "Policies": [{ "ID": "1", "Name": "p" }],
        "ServiceIdentities": [{ "ServiceName": "web", "Datacenters": ["dc1"] }], "ExpirationTime": null,
    });
    let server = Canned::start(vec![("PUT /v1/acl/token", 200, response.to_string())]);

    let arguments = ["acl", "token", "create", "--policy", "p", "--service-identity", "web:dc1", "--ttl", "1h"];
    let printed = server.output(&arguments);
    assert!(printed.contains("SecretID     S") && printed.contains("web in dc1"), "{printed}");

    let body = json!({
        "Policies": [{ "ID": "", "Name": "p" }], "Local": false, "ExpirationTTL": "1h",
        "ServiceIdentities": [{ "ServiceName": "web", "Datacenters": ["dc1"] }],
    });
    assert_eq!(server.seen()[0].2, body);
}

#[test]
fn a_policy_is_deleted_by_its_name() {
    let responses = vec![
        ("GET /v1/acl/policy/name/web", 200, json!({ "ID": "77", "Name": "web" }).to_string()),
        ("DELETE /v1/acl/policy/77", 200, "true".into()),
    ];
    let server = Canned::start(responses);
    assert_eq!(server.output(&["acl", "policy", "delete", "web"]), "The policy web was deleted.\n");
}

#[test]
fn the_issuance_log_is_read_to_its_end() {
    let page = json!({ "Head": "00", "Length": 0, "Records": [] }).to_string();
    let server = Canned::start(vec![("GET /v1/carrack/issuance?after=3&limit=1000", 200, page)]);
    assert_eq!(server.output(&["issuance", "export", "--after", "3"]), "");
}

#[test]
fn following_the_issuance_log_sends_blocking_queries() {
    let request = "GET /v1/carrack/issuance?after=0&limit=1000&index=1&wait=12s";
    let server = Canned::start(vec![(request, 403, "Permission denied".into())]);
    let (_, _, errors) = server.run(&["issuance", "export", "--follow"]);
    assert!(errors.contains("403: Permission denied"), "{errors}");
}

#[test]
fn rejected_request_prints_the_cause_and_advice_and_exits_with_1() {
    let server = Canned::start(vec![("GET /v1/acl/tokens", 403, "Permission denied: \u{1b}[2J\n".into())]);
    let (code, output, errors) = server.run(&["acl", "token", "list"]);
    assert_eq!((code, output.as_str()), (ExitCode::from(1), ""));
    expect![[r#"
        error: the server at http://server rejected GET /v1/acl/tokens with status 403: Permission denied:  [2J
          next: pass a token that has the required permission with --token or CARRACK_TOKEN
    "#]]
    .assert_eq(&errors);
}

#[test]
fn malformed_response_is_an_error() {
    let server = Canned::start(vec![("GET /v1/carrack/status", 200, "<html>".into())]);
    let (code, _, errors) = server.run(&["status"]);
    assert_eq!(code, ExitCode::from(1));
    assert!(
        errors.starts_with("error: cannot parse the response") && errors.contains("/status\n  because: "),
        "{errors}"
    );
}

#[test]
fn unreachable_server_exits_with_1_and_usage_error_with_2() {
    let offline = Canned { address: "http://127.0.0.1:1".into(), seen: Arc::default(), namespaces: Arc::default() };
    let (code, _, errors) = offline.run(&["status"]);
    assert_eq!(code, ExitCode::from(1));
    assert!(
        errors.starts_with("error: no response from the server at http://server to GET /v1/carrack/status"),
        "{errors}"
    );

    for wrong in [&["stattus"][..], &["leaf", "get", "a/b/c"], &["ca", "config", "novalue"], &["token", "join"], &[]] {
        assert_eq!(offline.run(wrong).0, ExitCode::from(2), "{wrong:?}");
    }
    let remote = Canned { address: "http://10.0.0.1:8500".into(), seen: Arc::default(), namespaces: Arc::default() };
    assert_eq!(remote.run(&["status"]).0, ExitCode::from(2));
    assert_eq!(offline.run(&["--help"]).0, ExitCode::SUCCESS);
}

#[test]
fn every_argument_of_every_command_is_consistent() {
    use clap::CommandFactory;
    Cli::command().debug_assert();
    // `server` and `dev` have arguments of their own.
    server::ServerArgs::augment(clap::Command::new("server")).debug_assert();
}

trait Augment {
    fn augment(command: clap::Command) -> clap::Command;
}

impl<T: clap::Args> Augment for T {
    fn augment(command: clap::Command) -> clap::Command {
        T::augment_args(command)
    }
}

#[test]
fn a_leaf_for_another_key_is_not_written() {
    let directory = tempfile::tempdir().expect("a directory");
    let out = directory.path().join("web");

    // The returned leaf is for another key, so no file may be written.
    let pair = rcgen::KeyPair::generate().expect("a key");
    let pem = rcgen::CertificateParams::default().self_signed(&pair).expect("a certificate").pem();
    let signed = json!({
        "SerialNumber": "01", "CertPEM": pem, "ChainPEM": pem, "RootsPEM": pem,
        "SpiffeID": "spiffe://example.org/ns/default/dc/dc1/svc/web", "ValidAfter": "", "ValidBefore": "",
    });
    let roots = json!({ "ActiveRootID": "a", "TrustDomain": "example.org" });
    let responses = vec![
        ("GET /v1/connect/ca/roots", 200, roots.to_string()),
        ("GET /v1/agent/self", 200, json!({ "Config": { "Datacenter": "dc1" } }).to_string()),
        ("PUT /v1/carrack/sign", 200, signed.to_string()),
    ];
    let server = Canned::start(responses);

    let (code, _, errors) = server.run(&["leaf", "get", "web", "--out", out.to_str().expect("text")]);
    assert_eq!(code, ExitCode::from(1));
    assert!(errors.contains("the certificate is for a different public key"), "{errors}");
    assert!(!out.exists());

    let csr = server.seen().pop().expect("expected a request").2["Csr"].as_str().expect("a CSR").to_owned();
    assert!(csr.starts_with("-----BEGIN CERTIFICATE REQUEST-----"));
}

fn intention(source: &str, destination: &str, action: &str, precedence: u8) -> Value {
    json!({
        "SourceNS": "default", "SourceName": source, "DestinationNS": "default", "DestinationName": destination,
        "SourceType": "consul", "Action": action, "Precedence": precedence, "CreateIndex": 7, "ModifyIndex": 8,
    })
}

#[test]
fn intention_is_created_and_deleted_by_name() {
    let exact = "/v1/connect/intentions/exact?source=%2A&destination=db";
    let read = "GET /v1/connect/intentions/exact?source=%2A&destination=db";
    let put = format!("PUT {exact}&keep-id=true").leak();
    let delete = format!("DELETE {exact}").leak();
    let server = Canned::start(vec![
        (put, 200, "true".into()),
        (read, 200, intention("*", "db", "deny", 8).to_string()),
        (delete, 200, "true".into()),
    ]);

    expect![[r#"
        Source  Destination  Action  Precedence  Description
        *       db           deny    8           -
    "#]]
    .assert_eq(&server.output(&["intention", "create", "--deny", "*", "db"]));
    assert_eq!(server.seen()[0].2, json!({ "Action": "deny" }));

    assert_eq!(server.output(&["intention", "delete", "*", "db"]), "The intention * => db was deleted.\n");

    let (code, _, errors) = server.run(&["intention", "create", "*", "db"]);
    assert_eq!(code, ExitCode::from(2));
    assert!(errors.contains("--allow|--deny|--permissions"), "{errors}");
}

#[test]
fn explain_shows_the_deciding_and_overridden_intentions() {
    let explained = json!({
        "Allowed": false, "Reason": "Matched L7 intention: default/web => default/db (Precedence: 9, Permissions: 2)",
        "Detail": "permission 2 of 2 fits first: deny", "Intention": intention("web", "db", "", 9),
        "Beaten": [intention("*", "db", "allow", 8), intention("*", "*", "deny", 5)],
        "Default": "deny", "DefaultFrom": "acl",
    });
    let plain = json!({
        "Allowed": true, "Reason": "Default intention policy", "Detail": "", "Intention": null, "Beaten": [],
        "Default": "allow", "DefaultFrom": "default_intention_policy", "SimilarSource": "Web",
    });
    let server = Canned::start(vec![
        (
            "GET /v1/carrack/intention/explain?source=web&destination=db&path=%2Fadmin&method=PUT&header=X%3A%201",
            200,
            explained.to_string(),
        ),
        ("GET /v1/carrack/intention/explain?source=web&destination=x", 200, plain.to_string()),
    ]);

    let arguments = ["intention", "explain", "web", "db", "--path", "/admin", "--method", "PUT", "--header", "X: 1"];
    expect![[r#"
        web => db: denied
        Matched L7 intention: default/web => default/db (Precedence: 9, Permissions: 2)
        permission 2 of 2 fits first: deny

        This intention takes precedence over:
        Source  Destination  Action  Precedence  Description
        *       db           allow   8           -
        *       *            deny    5           -
        Default if no intention matches: deny, from the default ACL policy.
    "#]]
    .assert_eq(&server.output(&arguments));

    expect![[r#"
        web => x: allowed
        Default intention policy

        No intention matches this source and destination.
        Default if no intention matches: allow, from the setting default_intention_policy.
        Source names are case-sensitive, and there are intentions for the source Web.
    "#]]
    .assert_eq(&server.output(&["intention", "explain", "web", "x"]));
}

#[test]
fn quiet_status_prints_only_problems_and_sets_the_exit_code() {
    let status = |problems: &[(&str, &str)]| {
        let messages = Vec::from_iter(problems.iter().map(|(_, message)| message));
        let causes = Vec::from_iter(problems.iter().map(|(code, message)| cause(code, message)));
        let status = json!({
            "Datacenter": "dc1", "TrustDomain": "example.org", "NodeId": 1, "NodeName": "a", "Role": "leader", "Term": 1,
            "LastLogIndex": 1, "CommittedIndex": 1, "AppliedIndex": 1, "SnapshotIndex": 0, "FeatureLevel": 1,
            "Problems": messages, "Causes": causes,
        });
        Canned::start(vec![("GET /v1/carrack/status", 200, status.to_string())])
    };

    let (code, output, errors) = status(&[]).run(&["status", "--quiet"]);
    assert_eq!((code, output.as_str(), errors.as_str()), (ExitCode::SUCCESS, "", ""));

    let unhealthy = status(&[("halted", "issuing is halted"), ("server_unreachable", "server c has not answered")]);
    let (code, output, errors) = unhealthy.run(&["status", "-q"]);
    assert_eq!((code, errors.as_str()), (ExitCode::from(3), ""));
    assert_eq!(output, "issuing is halted [halted]\nserver c has not answered [server_unreachable]\n");

    let (code, output, _) = unhealthy.run(&["--format", "json", "status", "-q"]);
    assert_eq!((code, serde_json::from_str::<Vec<String>>(&output).unwrap().len()), (ExitCode::from(3), 2));
}
