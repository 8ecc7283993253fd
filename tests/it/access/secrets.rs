//! Private keys and token secrets must not appear outside the key files: not in the Raft log, snapshots, identity
//! files, log output, metrics or responses. The test also searches for the root key, which it unseals with a server's
//! sealing key.

use std::{fs, ops::RangeInclusive, os::unix::fs::PermissionsExt, path::Path, thread};

use carrack_api::http::routes::ROUTES;
use carrack_keys::sealing::{AgeSealer, Sealer};
use carrack_server::enroll::join_token::JoinTokenText;
use carrack_tests::{
    cluster::Cluster,
    command::Carrack,
    csr::{CsrKey, San, pem},
    discovery::Datacenter,
    grpc::Signer,
    http::Http,
    needles::{Needles, add_keys, files},
    server::{Server, Start},
    wait,
};
use serde_json::{Value, json};
use uuid::Uuid;

/// Leaves to issue per server: enough Raft entries to trigger a snapshot at the lowest allowed threshold.
const LEAVES: usize = 35;
/// The most verbose practical log filter. The excluded crates log tens of megabytes and never handle tokens or keys.
const LOG_FILTER: &str = "trace,h2=debug,openraft=info,sled=info";
/// The issuer URL for OpenID Connect discovery.
const JWT_ISSUER: &str = "https://ids.example.org";
/// The audit actions of the requests that carry secrets.
const ACTIONS_WITH_SECRETS: [&str; 5] =
    ["token.create", "token.update", "join-token.create", "server.join", "ca-config.write"];

/// CVE-2020-28053 (Consul): read access to the CA configuration exposed the private key. CVE-2025-4166 (Vault): secrets
/// in malformed requests were logged.
#[test]
#[ignore = "run by .ci/full slow"]
fn secrets_appear_only_in_key_files_and_in_the_response_that_created_them() {
    let recovery = AgeSealer.generate().expect("failed to generate a key");
    let recipient = recovery.recipient().to_string();
    let mut cluster = Cluster::builder(3)
        .flags(
            &[
                ["--raft-snapshot-threshold", "100", "--log-level", LOG_FILTER],
                ["--jwt-issuer", JWT_ISSUER, "--recovery-recipient", &recipient],
            ]
            .concat(),
        )
        .form();

    let mut needles = Needles::of_any_key();
    needles.add_uuid("the management token", &cluster.token);
    add_join_tokens(&cluster, &mut needles);
    send_sign_in_secrets(&cluster, &mut needles);
    let accessor = create_tokens(&cluster, &mut needles);
    misplace_secrets(&cluster, &mut needles);
    issue(&cluster, &mut needles);
    wait_for_snapshots(&cluster);

    for server in &mut cluster.servers {
        assert!(server.stop().success(), "{}", server.log_tail());
        // Read the files while the server is stopped: a running server deletes files that a snapshot has made obsolete.
        add_keys(&server.data_directory(), &mut needles);
        server.start(Start::Again);
    }

    // A restarted server lists its issuer before a leader is elected.
    for server in &mut cluster.servers {
        server.wait_until_ready();
    }
    cluster.wait_until_all_issue();

    assert_the_configuration_has_no_key(&cluster);
    for server in &cluster.servers {
        assert_responses_are_clean(&cluster, server.client(), &accessor, &needles);
    }

    for server in &mut cluster.servers {
        server.kill();
    }
    assert_audit_logs_have_the_requests(&cluster);

    for server in &cluster.servers {
        let audit = read_audit_log(server);
        assert!(
            !audit.contains("age-encryption.org") && !audit.contains("YWdlLWVuY3J5cHRpb24"),
            "the audit log contains a sealed key"
        );
        assert_files_are_clean(&server.data_directory(), &needles);
        let found = needles.found_in(&fs::read(server.log_file()).expect("failed to read the log file"));
        assert_eq!(found, Vec::<&str>::new(), "the log of {} contains secrets", server.name);
    }
}

/// An agent stores each registration with its token and the settings of its checks.
#[test]
fn the_secrets_of_a_registration_appear_in_no_response_or_log() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &[]);
    let client = host.agent.client().with_token(&datacenter.cluster.token);

    let secret = "6f9619ff-8b86-4d01-b42d-00cf4fc964ff";
    let mut needles = Needles::of_any_key();
    needles.add_uuid("the registration's token", &datacenter.cluster.token);
    needles.add_uuid("the secret in a check's URL", secret);
    let assert_clean = |text: &str| assert_eq!(needles.found_in(text.as_bytes()), Vec::<&str>::new(), "{text}");

    let check = json!({ "HTTP": format!("http://{}/livez?key={secret}", host.agent.http), "Interval": "1s" });
    let service = json!({ "Name": "web", "Check": check });
    let registered = client.send("PUT", "/v1/agent/service/register", Some(&service)).expect("no response");
    assert_eq!(registered.status, 200, "{}", registered.body);
    datacenter.wait_for_health("web", &["passing"]);

    for path in [
        "agent/services",
        "agent/service/web",
        "agent/checks",
        "health/service/web",
        "catalog/service/web",
        "carrack/agent-settings/n1",
    ] {
        assert_clean(&client.read(&format!("/v1/{path}")).expect("the request failed").to_string());
    }
    for path in ["service/deregister", "service/maintenance", "check/deregister", "check/pass", "check/update"] {
        let misplaced = format!("/v1/agent/{path}/{secret}?enable=true");
        assert_clean(&client.send("PUT", &misplaced, None).expect("no response").body);
    }
    assert_clean(&host.agent.log());
}

fn read_audit_log(server: &Server) -> String {
    let paths = files(&server.data_directory().join("audit"));
    let contents = paths.iter().map(|path| fs::read_to_string(path).expect("failed to read the audit log as UTF-8"));
    contents.collect()
}

/// Asserts that the requests with secrets were audited, because a search of logs without them would prove nothing. A
/// server may lack a change only if it recorded a gap for that Raft entry, and another server has the change.
fn assert_audit_logs_have_the_requests(cluster: &Cluster) {
    let read_records = |server: &Server| -> Vec<Value> {
        let data = server.data_directory().display().to_string();
        let command = Carrack::new(["audit", "list", "--path", &data, "--log", "changes", "--format", "json"]);
        let output = command.run().expect_output();
        output.lines().map(|line| serde_json::from_str(line).expect("an audit record is not JSON")).collect()
    };
    let logs: Vec<Vec<Value>> = cluster.servers.iter().map(read_records).collect();

    for action in ACTIONS_WITH_SECRETS {
        let change = logs.iter().flatten().find(|record| record["Action"] == action && record["Outcome"] == "success");
        let change = change.unwrap_or_else(|| panic!("{action} is missing from every audit log"));
        let index = change["Index"].as_u64().expect("a committed change has no Raft index");

        for (server, records) in cluster.servers.iter().zip(&logs) {
            let is_recorded = records.iter().any(|record| record["Action"] == action && record["Index"] == index);
            let is_in_gap = records.iter().filter_map(skipped_entries).any(|entries| entries.contains(&index));
            assert!(is_recorded || is_in_gap, "{action} at index {index} is missing from the log of {}", server.name);
        }
    }
}

/// Returns the Raft entries that an `audit.gap` record names.
fn skipped_entries(record: &Value) -> Option<RangeInclusive<u64>> {
    let target = record["Target"].as_str().filter(|_| record["Action"] == "audit.gap")?;
    let (first, last) = target.strip_prefix("raft-log/")?.split_once('-')?;
    Some(first.parse().ok()?..=last.parse().ok()?)
}

fn add_join_tokens(cluster: &Cluster, needles: &mut Needles) {
    let unused = cluster.join_token("unused");
    for text in cluster.join_tokens.iter().chain([&unused]) {
        needles.add_text("a join token", text);
        let token: JoinTokenText = text.parse().expect("failed to parse the join token");
        needles.add_bytes("the secret of a join token", &*token.secret);
    }
    assert_eq!(cluster.join_tokens.len(), 2);
}

/// Creates tokens with known secrets on every server, and returns the accessor of the last one.
fn create_tokens(cluster: &Cluster, needles: &mut Needles) -> String {
    let mut accessor = String::new();
    for (number, server) in (0..9_u128).zip(cluster.servers.iter().cycle()) {
        let secret = Uuid::from_u128(0x5ec2_e700_4000_8000_9abc_def0_1234_5600 + number * 0x1_0101).to_string();
        needles.add_uuid("a token's secret", &secret);

        let body = json!({
            "SecretID": secret,
            "Description": format!("number {number}"),
            "ServiceIdentities": [{ "ServiceName": format!("web-{number}") }],
        });
        let client = server.client().with_token(&cluster.token);
        let created = client.send("PUT", "/v1/acl/token", Some(&body)).expect("the server did not respond");
        assert_eq!((created.status, created.header("cache-control")), (200, Some("no-store")), "{}", created.body);
        assert_eq!(created.json()["SecretID"], *secret);
        accessor = created.json()["AccessorID"].as_str().expect("the token has no AccessorID").to_owned();

        let changed = json!({ "SecretID": secret, "Description": "changed" });
        let changed = client
            .send("PUT", &format!("/v1/acl/token/{accessor}"), Some(&changed))
            .expect("the server did not respond");
        assert_eq!(changed.status, 200, "{}", changed.body);
        assert!(changed.json()["SecretID"].as_str().is_none_or(str::is_empty), "{}", changed.body);

        let own =
            server.client().with_token(&secret).read("/v1/acl/token/self").expect("the server rejected the token");
        assert!(own["SecretID"].as_str().is_none_or(str::is_empty), "{own}");
    }
    accessor
}

/// Sends secrets in paths, queries and fields that expect other values, as a user might paste them by mistake.
fn misplace_secrets(cluster: &Cluster, needles: &mut Needles) {
    let client = cluster.client();
    let secret = "6f9619ff-8b86-4d01-b42d-00cf4fc964ff";
    needles.add_uuid("a misplaced secret", secret);

    for path in [
        format!("/v1/acl/token/{secret}"),
        format!("/v1/acl/policy/{secret}"),
        format!("/v1/carrack/members/{secret}"),
        format!("/v1/kv/{secret}"),
        format!("/v1/query/{secret}"),
        format!("/v1/query/{secret}/execute"),
        format!("/v1/connect/ca/roots?token={secret}"),
        format!("/v1/acl/tokens?token={secret}"),
        format!("/v1/acl/tokens?policy={secret}"),
    ] {
        let response = client.send("GET", &path, None).expect("the server did not respond");
        assert_ne!(response.status, 500, "{path}: {}", response.body);
        assert_eq!(needles.found_in(response.body.as_bytes()), Vec::<&str>::new(), "{path}: {}", response.body);
    }

    // Failed and denied writes are in the audit log, with their path.
    let acl = ["acl/token", "acl/policy", "acl/role", "acl/auth-method", "acl/binding-rule"];
    for path in acl.into_iter().chain(["carrack/members", "carrack/agents", "connect/intentions", "namespace", "query"])
    {
        for client in [&client, &client.with_token(secret)] {
            client.send("DELETE", &format!("/v1/{path}/{secret}"), None).expect("the server did not respond");
        }
    }

    let (_, key) = key_and_request(cluster, "canary");
    needles.add_key("the key of a configuration", key.as_bytes());
    let body = json!({ "Provider": "consul", "Config": { "PrivateKey": key, "RootCert": "x" } });
    let refused = client.send("PUT", "/v1/connect/ca/configuration", Some(&body)).expect("the server did not respond");
    assert_eq!(refused.status, 400, "{}", refused.body);
    assert_eq!(needles.found_in(refused.body.as_bytes()), Vec::<&str>::new(), "{}", refused.body);

    // An imported root key is stored sealed, and must not appear anywhere in plaintext.
    let body = json!({ "Provider": "consul", "Config": { "PrivateKey": key } });
    let imported = client.send("PUT", "/v1/connect/ca/configuration", Some(&body)).expect("the server did not respond");
    assert_eq!((imported.status, imported.header("x-carrack-rotation").is_some()), (200, true), "{}", imported.body);

    let body = json!({ "Csr": key });
    let refused = client.send("PUT", "/v1/carrack/sign", Some(&body)).expect("the server did not respond");
    assert_eq!(refused.status, 400, "{}", refused.body);
    assert_eq!(needles.found_in(refused.body.as_bytes()), Vec::<&str>::new(), "{}", refused.body);
}

/// Returns a CSR for `service`, and a server-generated private key from the leaf endpoint.
fn key_and_request(cluster: &Cluster, service: &str) -> (Vec<u8>, String) {
    let client = cluster.client();
    let leaf =
        client.read(&format!("/v1/agent/connect/ca/leaf/{service}")).expect("failed to issue a leaf certificate");
    let key = leaf["PrivateKeyPEM"].as_str().expect("the leaf response has no private key").to_owned();
    let id = leaf["ServiceURI"].as_str().expect("the leaf response has no ServiceURI").to_owned();
    (CsrKey::generate().request(&[San::Uri(&id)]), key)
}

/// Issues JWT-SVIDs and leaves, both with server-generated keys and from the test's own CSRs.
fn issue(cluster: &Cluster, needles: &mut Needles) {
    let leaves = thread::scope(|scope| {
        let of_server = |server: &'_ Server| {
            let client = server.client().with_token(&cluster.token);
            let leaf = |number| client.read(&format!("/v1/agent/connect/ca/leaf/web-{number}"));
            (0..LEAVES).map(|number| leaf(number).expect("failed to issue a leaf certificate")).collect::<Vec<_>>()
        };
        let servers = cluster.servers.iter();
        let tasks: Vec<_> = servers.map(|server| scope.spawn(move || of_server(server))).collect();
        tasks
            .into_iter()
            .flat_map(|task| task.join().expect("a thread that requests certificates panicked"))
            .collect::<Vec<_>>()
    });

    for leaf in leaves {
        needles.add_key(
            "a leaf's key",
            leaf["PrivateKeyPEM"].as_str().expect("the response has no private key").as_bytes(),
        );
    }

    let (csr, _) = key_and_request(cluster, "own");
    let client = cluster.client();
    let signed =
        client.send("PUT", "/v1/carrack/sign", Some(&json!({ "Csr": pem(&csr) }))).expect("the server did not respond");
    assert_eq!(signed.status, 200, "{}", signed.body);

    for server in &cluster.servers {
        let client = server.client().with_token(&cluster.token);
        let request = json!({ "Service": "web", "Audience": ["a"] });
        let signed = client.send("PUT", "/v1/carrack/jwt-svid", Some(&request)).expect("the server did not respond");
        assert_eq!(signed.status, 200, "{}", signed.body);

        let signer = Signer::of(server).expect("failed to connect to the gRPC port");
        signer.sign(&cluster.token, &csr).expect("failed to issue a leaf certificate");
    }
}

fn wait_for_snapshots(cluster: &Cluster) {
    for server in &cluster.servers {
        wait::until(&format!("a snapshot on {}", server.name), || {
            let index = server.status(&cluster.token)?["SnapshotIndex"].as_u64().unwrap_or_default();
            wait::holds(index > 0, || index.to_string())
        });
    }
}

/// Checks the endpoint that leaked the private key in CVE-2020-28053.
fn assert_the_configuration_has_no_key(cluster: &Cluster) {
    let read = cluster.client().read("/v1/connect/ca/configuration");
    let read = read.expect("failed to read the CA configuration");
    assert!(read["Config"].is_object(), "{read}");
    assert_eq!((&read["Config"]["PrivateKey"], &read["Config"]["RootCert"]), (&Value::Null, &Value::Null));
}

/// Requests the GET routes with the management token, and asserts that no response contains a secret.
fn assert_responses_are_clean(cluster: &Cluster, client: Http, accessor: &str, needles: &Needles) {
    let management = client.with_token(&cluster.token);
    let mut response_count = 0;
    let id = create_intentions(&management);
    let query_id = create_query(&management);
    let (role, rule) = create_role_and_rule(&management);
    let requested = management.send("PUT", "/v1/carrack/ca/root-request", None).expect("the server did not respond");
    assert_eq!(requested.status, 200, "{}", requested.body);

    // These routes return a secret by design: a newly generated key, or the token that the caller presented.
    let has_secret = |path: &str| ["/leaf/{service}", "/lookup-self"].iter().any(|suffix| path.ends_with(suffix));
    for route in ROUTES.iter().filter(|route| route.method == "GET" && !has_secret(route.path)) {
        // This cluster has no agent. The test of an agent's registrations covers the route.
        if route.path == "/v1/carrack/agent-settings/{node}" {
            continue;
        }

        let path = route.path.replace("/namespace/{name}", "/namespace/team-a");
        let path = path.replace("/dns-delegation/{name}", "/dns-delegation/team-a").replace("{mount}", "pki");
        let path = path.replace("/templated-policy/name/{name}", "/templated-policy/name/builtin/{name}");
        let path = path.replace("/builtin/{name}", "/builtin/service").replace("{state}", "any");
        let path = path.replace("/confirmation/{name}", "/confirmation/halt").replace("{server}", "b");
        let path = path.replace("{accessor}", accessor).replace("{name}", "global-management");
        let path = path.replace("/intentions/{id}", &format!("/intentions/{id}"));
        let path = path.replace("/query/{id}", &format!("/query/{query_id}"));
        let path = path.replace("/role/{id}", &format!("/role/{role}"));
        let path = path.replace("/binding-rule/{id}", &format!("/binding-rule/{rule}"));
        let path = path.replace("{id}", "00000000-0000-0000-0000-000000000001");
        let path = match path.rsplit('/').next() {
            Some("match") => format!("{path}?by=destination&name=db"),
            Some("diagnose") => format!("{path}?source=web&destination=db"),
            Some("people") => format!("{path}?name=alice"),
            Some("health") => format!("{path}?standbyok=true"),
            Some("revocation") => format!("{path}?serial={}", "01".repeat(20)),
            Some("check" | "exact" | "explain") if path.contains("/intention") => {
                format!("{path}?source=web&destination=db")
            }
            _ => path,
        };
        assert!(!path.contains('{'), "{path}: add a replacement for this path parameter above");

        for query in ["", "pretty", "stale", "pem=true"] {
            let query = format!("{}{query}", if path.contains('?') { '&' } else { '?' });
            let response = management.send("GET", &format!("{path}{query}"), None).expect("the server did not respond");
            assert_eq!(response.status, 200, "{path}: {}", response.body);
            let headers_and_body = format!("{:?}\n{}", response.headers, response.body);
            assert_eq!(needles.found_in(headers_and_body.as_bytes()), Vec::<&str>::new(), "{path}{query}");
            response_count += 1;
        }
    }

    assert!(response_count > 50, "expected more than 50 responses, got {response_count}");
}

/// Creates an unnamed prepared query, and returns its ID.
fn create_query(management: &Http) -> String {
    let query = json!({ "Service": { "Service": "web" } });
    let response = management.send("POST", "/v1/query", Some(&query)).expect("the server did not respond");
    assert_eq!(response.status, 200, "{}", response.body);
    response.json()["ID"].as_str().expect("the response has no ID").to_owned()
}

/// Creates a role, an auth method and a binding rule, and returns the IDs of the role and the rule. The role and the
/// method are named `global-management`, which the caller substitutes for `{name}` in routes.
fn create_role_and_rule(management: &Http) -> (String, String) {
    let name = "global-management";
    let create = |path: &str, body: &Value| {
        let response = management.send("PUT", path, Some(body)).expect("the server did not respond");
        assert_eq!(response.status, 200, "{path}: {}", response.body);
        response.json()["ID"].as_str().unwrap_or_default().to_owned()
    };

    management.send("PUT", "/v1/namespace", Some(&json!({ "Name": "team-a" }))).expect("the server did not respond");
    let config = json!({ "JWKSURL": "https://127.0.0.1:1/keys" });
    create("/v1/acl/auth-method", &json!({ "Name": name, "Type": "jwt", "Config": config }));
    let rule = json!({ "AuthMethod": name, "BindType": "service", "BindName": "web" });

    // This function runs once per server, so the role may already exist.
    let role = management.send("GET", "/v1/acl/role/name/global-management", None).expect("the server did not respond");
    let role = (role.status == 200).then(|| role.json()["ID"].as_str().unwrap_or_default().to_owned());
    (role.unwrap_or_else(|| create("/v1/acl/role", &json!({ "Name": name }))), create("/v1/acl/binding-rule", &rule))
}

/// Creates an intention through each API, so that every intention route finds one. Returns the ID of the one created
/// through Consul's deprecated API.
fn create_intentions(management: &Http) -> String {
    let send = |method: &str, path: &str, body: Value| {
        let response = management.send(method, path, Some(&body)).expect("the server did not respond");
        assert_eq!(response.status, 200, "{method} {path}: {}", response.body);
        response.json()
    };

    let allow = json!({ "Action": "allow" });
    let sources = json!([{ "Name": "web", "Action": "deny" }]);
    send("PUT", "/v1/connect/intentions/exact?source=web&destination=db", allow);
    send("PUT", "/v1/config", json!({ "Kind": "service-intentions", "Name": "global-management", "Sources": sources }));

    // This function runs once per server, so delete the intention from the previous call.
    send("DELETE", "/v1/connect/intentions/exact?source=api&destination=db", Value::Null);
    let draft = json!({ "SourceName": "api", "DestinationName": "db", "Action": "deny" });
    send("POST", "/v1/connect/intentions", draft)["ID"].as_str().expect("the response has no ID").to_owned()
}

/// Asserts that no file outside `keys` contains a secret, and that file modes keep other users out.
fn assert_files_are_clean(data: &Path, needles: &Needles) {
    let keys = data.join("keys");
    let mut searched = Vec::new();
    for path in files(data) {
        let mode = fs::metadata(&path).expect("failed to read the file's metadata").permissions().mode() & 0o7777;
        if path.starts_with(&keys) {
            assert_eq!(mode, 0o600, "{}", path.display());
            continue;
        }

        assert_eq!(mode & 0o022, 0, "{} is writable by group or others", path.display());
        let found = needles.found_in(&fs::read(&path).expect("failed to read the file"));
        assert_eq!(found, Vec::<&str>::new(), "the file {} contains secrets", path.display());
        searched.push(path);
    }

    for part in ["log", "snapshots", "identity.toml", "server-ca.pem"] {
        let is_searched = searched.iter().any(|path| path.starts_with(data.join(part)));
        assert!(is_searched, "no file of {part} was searched: {searched:?}");
    }

    for directory in [data, &keys] {
        let mode = fs::metadata(directory).expect("failed to read the file's metadata").permissions().mode() & 0o7777;
        assert_eq!(mode, 0o700, "{}", directory.display());
    }
}

/// Stores an OIDC client secret, and sends the secrets of a sign-in in requests that fail.
fn send_sign_in_secrets(cluster: &Cluster, needles: &mut Needles) {
    let client_secret = "Zq7cXw2LmT9vKd4RbN8sHy3P";
    let sign_in_secret = "Jf5uEa8WgC1xVo6YtM3kQz9D";
    needles.add_text("an OIDC client secret", client_secret);
    needles.add_text("the code, state or client nonce of a sign-in", sign_in_secret);

    // The server itself stands in for a provider that cannot be used.
    let client = cluster.client();
    let method = json!({ "Name": "sso", "Type": "oidc", "Config": {
        "OIDCDiscoveryURL": format!("http://{}/provider", cluster.any().http), "OIDCClientID": "carrack",
        "OIDCClientSecret": client_secret, "AllowDeviceFlow": true,
    }});
    let written = client.send("PUT", "/v1/acl/auth-method", Some(&method)).expect("the server did not respond");
    assert_eq!(written.status, 200, "{}", written.body);

    let callback =
        json!({ "AuthMethod": "sso", "State": sign_in_secret, "Code": sign_in_secret, "ClientNonce": sign_in_secret });
    for (path, body) in [
        ("acl/oidc/auth-url", json!({ "AuthMethod": "sso", "RedirectURI": "x", "ClientNonce": sign_in_secret })),
        ("acl/oidc/callback", callback),
        ("carrack/oidc/device", json!({ "AuthMethod": "sso" })),
        ("carrack/oidc/device/token", json!({ "State": sign_in_secret })),
    ] {
        let refused = client.send("POST", &format!("/v1/{path}"), Some(&body)).expect("the server did not respond");
        assert!(refused.status >= 400, "{path}: {}", refused.body);
        assert_eq!(needles.found_in(refused.body.as_bytes()), Vec::<&str>::new(), "{}", refused.body);
    }
}
