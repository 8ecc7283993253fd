//! Intentions on real servers: all servers respond identically, the CLI explains decisions, and a secondary forwards
//! writes to the primary and replicates them.

use std::time::{Duration, Instant};

use carrack_tests::{
    cluster::Cluster,
    http::{Http, HttpResponse},
    server::Server,
    wait,
    wan::Wan,
};
use serde_json::{Value, json};

/// Number of intentions that a new secondary datacenter must replicate when it joins.
const INTENTION_COUNT: usize = 10_000;
/// Sources per config entry, slightly below the maximum that fits in one Raft command.
const SOURCES_PER_ENTRY: usize = 1000;

fn client_with_token(server: &Server, token: &str) -> Http {
    server.client().with_token(token)
}

#[track_caller]
fn send(client: &Http, method: &str, path: &str, body: Option<&Value>, status: u16) -> HttpResponse {
    let response = client.send(method, path, body).unwrap_or_else(|error| panic!("{method} {path}: {error}"));
    assert_eq!(response.status, status, "{method} {path}: {}", response.body);
    response
}

fn exact(source: &str, destination: &str) -> String {
    format!("/v1/connect/intentions/exact?source={source}&destination={destination}")
}

#[track_caller]
fn put_intention(client: &Http, source: &str, destination: &str, body: &Value) {
    assert_eq!(send(client, "PUT", &exact(source, destination), Some(body), 200).body, "true");
}

#[track_caller]
fn is_allowed(client: &Http, source: &str, destination: &str) -> bool {
    let path = format!("/v1/connect/intentions/check?source={source}&destination={destination}");
    send(client, "GET", &path, None, 200).json()["Allowed"].as_bool().expect("the response has no boolean decision")
}

fn entry(destination: &str, sources: impl Iterator<Item = String>, action: &str) -> Value {
    let sources: Vec<Value> = sources.map(|name| json!({ "Name": name, "Action": action })).collect();
    json!({ "Kind": "service-intentions", "Name": destination, "Sources": sources })
}

#[test]
fn every_server_returns_the_same_intentions_and_decisions() {
    let cluster = Cluster::form(3);
    let clients: Vec<Http> = cluster.servers.iter().map(|server| client_with_token(server, &cluster.token)).collect();
    let [first, second, third] = clients.as_slice() else { panic!("expected exactly three servers") };

    check_precedence(&clients);
    check_l7_intention_denies_connections(&clients);

    let draft = json!({ "SourceName": "old", "DestinationName": "db", "Action": "deny" });
    let created = send(first, "POST", "/v1/connect/intentions", Some(&draft), 200).json();
    let path = format!("/v1/connect/intentions/{}", created["ID"].as_str().expect("the response has no ID"));
    assert_eq!(send(second, "GET", &path, None, 200).json()["SourceName"], "old");
    assert_eq!(send(third, "DELETE", &path, None, 200).body, "true");

    check_errors_are_identical(&clients);
    check_stale_cas_writes_fail(first, second);
    check_intention_commands(&cluster);

    for server in &cluster.servers {
        assert!(!server.log().contains("panicked"), "{}", server.log());
    }
}

/// Checks Consul's precedence order: an exact name outranks `*`, and the destination outranks the source.
fn check_precedence(clients: &[Http]) {
    let rows = [
        ("*", "*", "allow"),
        ("web", "*", "deny"),
        ("*", "db", "allow"),
        ("web", "db", "deny"),
        ("api", "db", "allow"),
    ];
    for (index, (source, destination, action)) in rows.into_iter().enumerate() {
        put_intention(&clients[index % clients.len()], source, destination, &json!({ "Action": action }));
    }

    for client in clients {
        for (source, destination, expected) in
            [("web", "db", false), ("api", "db", true), ("x", "db", true), ("web", "x", false), ("x", "y", true)]
        {
            assert_eq!(is_allowed(client, source, destination), expected, "{source} => {destination}");
        }

        let matched = send(client, "GET", "/v1/connect/intentions/match?by=destination&name=db", None, 200).json();
        let rows = matched["db"].as_array().expect("the value is not a JSON array");
        let precedences: Vec<_> = rows.iter().map(|row| row["Precedence"].as_u64().unwrap_or_default()).collect();
        assert_eq!(precedences, [9, 9, 8, 6, 5], "{matched}");
        let sources: Vec<_> = rows.iter().map(|row| row["SourceName"].as_str().unwrap_or_default()).collect();
        assert_eq!(sources, ["api", "web", "*", "web", "*"], "{matched}");
    }
}

fn check_l7_intention_denies_connections(clients: &[Http]) {
    let permissions = json!([{ "Action": "allow", "HTTP": { "PathPrefix": "/v1" } }]);
    put_intention(&clients[0], "web", "admin", &json!({ "Permissions": permissions }));

    for client in clients {
        assert!(
            !is_allowed(client, "web", "admin"),
            "expected an L7 intention to deny a check that has no HTTP request"
        );
    }
}

fn check_errors_are_identical(clients: &[Http]) {
    let any = json!({ "Kind": "service-intentions", "Name": "*", "Sources": [{
        "Name": "web", "Permissions": [{ "Action": "allow", "HTTP": { "PathExact": "/" } }]
    }]});
    let invalid = [
        ("PUT", exact("web", "db"), json!({ "Action": "maybe" }), 400),
        ("PUT", exact("w*", "db"), json!({ "Action": "allow" }), 400),
        ("PUT", "/v1/config".into(), any, 400),
        ("PUT", "/v1/config".into(), entry("db", std::iter::empty(), "allow"), 400),
        ("PUT", "/v1/config".into(), json!({ "Kind": "proxy-defaults", "Name": "global" }), 501),
        (
            "POST",
            "/v1/connect/intentions".into(),
            json!({ "SourceName": "web", "DestinationName": "db", "Action": "deny" }),
            409,
        ),
        ("GET", exact("nobody", "db"), Value::Null, 404),
        ("GET", "/v1/config/service-intentions/nothing".into(), Value::Null, 404),
        ("GET", "/v1/connect/intentions?filter=x".into(), Value::Null, 400),
        ("DELETE", "/v1/connect/intentions/0a0b0c0d-0000-4000-8000-000000000001".into(), Value::Null, 404),
    ];

    for (method, path, body, status) in invalid {
        let bodies = clients.iter().map(|client| send(client, method, &path, Some(&body), status).body);
        let bodies: Vec<String> = bodies.collect();
        assert!(bodies.iter().all(|response| *response == bodies[0]), "{method} {path}: {bodies:?}");
    }
}

fn check_stale_cas_writes_fail(first: &Http, second: &Http) {
    let path = "/v1/config/service-intentions/shared";
    let write = |client: &Http, index: u64, action: &str| {
        let body = entry("shared", std::iter::once("web".into()), action);
        send(client, "PUT", &format!("/v1/config?cas={index}"), Some(&body), 200).body
    };

    assert_eq!((write(first, 0, "allow"), write(second, 0, "deny")), ("true".into(), "false".into()));

    let index =
        send(second, "GET", path, None, 200).json()["ModifyIndex"].as_u64().expect("the response has no Consul index");
    assert_eq!((write(second, index, "deny"), write(first, index, "allow")), ("true".into(), "false".into()));

    assert_eq!(send(first, "DELETE", &format!("{path}?cas={index}"), None, 200).body, "false");
    assert_eq!(send(first, "DELETE", path, None, 200).body, "{}");
}

fn check_intention_commands(cluster: &Cluster) {
    let run = |arguments: &[&str]| cluster.carrack(arguments).expect_output();
    let created = run(&["intention", "create", "--deny", "--description", "no reason", "x", "db"]);
    assert!(created.contains("no reason"), "{created}");
    assert_eq!(run(&["intention", "check", "x", "db"]), "x => db: denied\n");

    let explained = run(&["intention", "explain", "x", "db"]);
    assert!(
        explained.contains("Matched L4 intention: default/x => default/db (Precedence: 9, Action: DENY)"),
        "{explained}"
    );
    let overridden: Vec<&str> =
        explained.lines().skip_while(|line| *line != "This intention takes precedence over:").skip(2).collect();
    assert!(overridden[0].starts_with("*       db") && overridden[1].starts_with("*       *"), "{explained}");
    assert!(
        explained.ends_with("Default if no intention matches: deny, from the default ACL policy.\n"),
        "{explained}"
    );

    let of_request = run(&["intention", "explain", "web", "admin", "--path", "/v1/x"]);
    assert!(of_request.contains("permission 1 of 1 is the first match: allow"), "{of_request}");

    assert!(run(&["intention", "match", "db"]).contains("no reason"));
    assert!(run(&["intention", "match", "--source", "x"]).contains("no reason"));
    assert!(run(&["intention", "list"]).lines().count() > 6);

    assert_eq!(run(&["intention", "delete", "x", "db"]), "The intention x => db was deleted.\n");
    assert_eq!(run(&["intention", "check", "x", "db"]), "x => db: allowed\n");
}

#[test]
fn the_default_intention_policy_applies_when_no_intention_matches() {
    let cluster = Cluster::builder(1).flags(&["--default-intention-policy", "allow"]).form();
    let client = client_with_token(cluster.any(), &cluster.token);
    assert!(is_allowed(&client, "web", "db"));

    put_intention(&client, "web", "*", &json!({ "Action": "deny" }));
    assert!(!is_allowed(&client, "web", "db"));

    let explained = cluster.carrack(&["intention", "explain", "api", "db"]).expect_output();
    assert!(explained.contains("Default intention policy"), "{explained}");
    assert!(
        explained.ends_with("Default if no intention matches: allow, from the setting default_intention_policy.\n"),
        "{explained}"
    );
}

#[test]
fn a_secondary_forwards_and_replicates_writes_and_authorizes_without_the_primary() {
    let wan = Wan::new(Duration::from_millis(15));
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let dc1 = client_with_token(primary.any(), &primary.token);
    let dc2 = client_with_token(secondary.any(), &primary.token);

    put_intention(&dc2, "web", "db", &json!({ "Action": "allow", "Description": "through dc2" }));
    for client in [&dc1, &dc2] {
        let read = send(client, "GET", &exact("web", "db"), None, 200).json();
        assert_eq!(
            read["Description"], "through dc2",
            "a write through the secondary datacenter was not readable there at once"
        );
        assert!(is_allowed(client, "web", "db"));
    }

    let updated_at = |client: &Http| send(client, "GET", &exact("web", "db"), None, 200).json()["UpdatedAt"].clone();
    assert_eq!(updated_at(&dc1), updated_at(&dc2));

    let index = send(&dc2, "GET", "/v1/config/service-intentions/db", None, 200).json()["ModifyIndex"].clone();
    let denied = entry("db", std::iter::once("web".into()), "deny");
    let refused = send(&dc2, "PUT", &format!("/v1/config?cas={index}"), Some(&denied), 400);
    assert!(refused.body.contains("write the entry with `?dc=dc1`, or omit cas"), "{}", refused.body);

    let of_primary =
        send(&dc2, "GET", "/v1/config/service-intentions/db?dc=dc1", None, 200).json()["ModifyIndex"].clone();
    let compared = send(&dc2, "PUT", &format!("/v1/config?dc=dc1&cas={of_primary}"), Some(&denied), 200);
    assert_eq!(compared.body, "true");
    assert!(!is_allowed(&dc2, "web", "db"), "a write through the secondary datacenter was not readable there at once");

    let draft = json!({ "SourceName": "old", "DestinationName": "db", "Action": "allow" });
    let created = send(&dc2, "POST", "/v1/connect/intentions", Some(&draft), 200).json();
    let path = format!("/v1/connect/intentions/{}", created["ID"].as_str().expect("the response has no ID"));
    assert!(is_allowed(&dc2, "old", "db"));
    assert_eq!(send(&dc2, "DELETE", &path, None, 200).body, "true");
    assert!(!is_allowed(&dc2, "old", "db"));
    check_unrelated_write_does_not_wake_query(&dc1, &dc2);

    wan.cut();
    wait::until("writes to fail", || {
        let body = json!({ "Action": "allow" });
        let response = dc2.send("PUT", &exact("web", "db"), Some(&body))?;
        wait::holds(response.status == 503, || format!("{}: {}", response.status, response.body))
    });
    assert!(!is_allowed(&dc2, "web", "db"), "the partitioned secondary did not use its replicated intentions");

    put_intention(&dc1, "web", "db", &json!({ "Action": "allow" }));
    wan.heal();
    wait::until("the secondary to replicate the change", || {
        wait::holds(is_allowed(&dc2, "web", "db"), || "web => db is still denied".into())
    });
}

/// A blocking query in the secondary must not wake up when the primary writes an intention for another destination.
fn check_unrelated_write_does_not_wake_query(dc1: &Http, dc2: &Http) {
    let path = "/v1/connect/intentions/match?by=destination&name=db";
    let index = |response: &HttpResponse| {
        response.header("x-consul-index").expect("the response has no Consul index").to_owned()
    };
    let before = send(dc2, "GET", path, None, 200);
    let blocked = format!("{path}&wait=3s&index={}", index(&before));

    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| send(dc2, "GET", &blocked, None, 200));
        put_intention(dc1, "web", "elsewhere", &json!({ "Action": "deny" }));
        wait::until("the secondary to replicate the unrelated intention", || {
            let response = dc2.send("GET", &exact("web", "elsewhere"), None)?;
            wait::holds(response.status == 200, || response.body)
        });

        let response = waiting.join().expect("the blocking query failed");
        assert_eq!((index(&response), response.body), (index(&before), before.body.clone()));
    });
}

#[test]
fn a_new_secondary_replicates_ten_thousand_intentions_and_later_changes() {
    let wan = Wan::new(Duration::from_millis(15));
    let primary = Cluster::builder(1).wan(&wan).form();
    let dc1 = client_with_token(primary.any(), &primary.token);
    for destination in 0..INTENTION_COUNT / SOURCES_PER_ENTRY {
        let sources = (0..SOURCES_PER_ENTRY).map(|number| format!("service-{number}"));
        let body = entry(&format!("destination-{destination}"), sources, "allow");
        assert_eq!(send(&dc1, "PUT", "/v1/config", Some(&body), 200).body, "true");
    }

    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    // The replication timer starts once the secondary has the management token. Tokens and intentions replicate on
    // separate streams.
    let start = wait::now();
    let dc2 = client_with_token(secondary.any(), &primary.token);
    let count =
        |client: &Http| client.read("/v1/connect/intentions?stale").map(|all| all.as_array().map_or(0, Vec::len));
    wait::until("the secondary to replicate every intention", || {
        count(&dc2).and_then(|count| {
            wait::holds(count == INTENTION_COUNT, || format!("only {count} of {INTENTION_COUNT} intentions"))
        })
    });
    println!("{INTENTION_COUNT} intentions were replicated {:?} after the management token", start.elapsed());

    let rows = |client: &Http| {
        let all = client.read("/v1/connect/intentions").expect("failed to list the intentions");
        let bare = |row: &Value| (row["SourceName"].clone(), row["DestinationName"].clone(), row["UpdatedAt"].clone());
        all.as_array().map_or_else(Vec::new, |rows| rows.iter().map(bare).collect::<Vec<_>>())
    };
    assert!(rows(&dc1) == rows(&dc2), "the primary and the secondary list different intentions");

    let delay = measure_replication_delay(&dc1, &dc2);
    println!("one change was replicated in {delay:?}");
}

/// Measures how long one changed intention takes to reach the secondary while thousands of others stay unchanged.
fn measure_replication_delay(dc1: &Http, dc2: &Http) -> Duration {
    let start: Instant = wait::now();
    put_intention(dc1, "service-1", "destination-1", &json!({ "Action": "deny" }));
    wait::until("the secondary to replicate the change", || {
        let is_denied = !is_allowed(dc2, "service-1", "destination-1");
        wait::holds(is_denied, || "the connection is still allowed".into())
    });
    start.elapsed()
}

/// Tests Consul's `authorize` endpoint, plus the two checks that Consul leaves as a `TODO`: the client's trust domain,
/// and revocation of its certificate.
#[test]
fn authorize_checks_intentions_the_trust_domain_and_revocation() {
    let cluster = Cluster::form(1);
    let client = client_with_token(cluster.any(), &cluster.token);
    put_intention(&client, "web", "db", &json!({ "Action": "allow" }));
    let leaf = send(&client, "GET", "/v1/agent/connect/ca/leaf/web", None, 200).json();
    let uri = leaf["ServiceURI"].clone();
    let serial = leaf["SerialNumber"].clone();

    let authorize = |body: Value| {
        let response = send(&client, "POST", "/v1/agent/connect/authorize", Some(&body), 200).json();
        let reason = response["Reason"].as_str().expect("the authorize response has no Reason").to_owned();
        (response["Authorized"].as_bool().expect("the response has no boolean decision"), reason)
    };
    let request = json!({ "Target": "db", "ClientCertURI": uri, "ClientCertSerial": serial });
    let with = |name: &str, value: Value| {
        let mut request = request.clone();
        request[name] = value;
        request
    };

    let reason = "Matched L4 intention: default/web => default/db (Precedence: 9, Action: ALLOW)";
    assert_eq!(authorize(request.clone()), (true, reason.to_owned()));
    assert_eq!(authorize(with("ClientCert", leaf["CertPEM"].clone())), (true, reason.to_owned()));

    let (is_allowed, denial) = authorize(with("Target", json!("cache")));
    assert_eq!((is_allowed, denial.as_str()), (false, "Default behavior configured by ACLs"));
    assert!(
        !authorize(with("Namespace", json!("other"))).0,
        "expected a denial, because db in another namespace is a different service"
    );

    let (is_allowed, denial) = authorize(with("ClientCertURI", json!("spiffe://x.consul/ns/default/dc/dc1/svc/web")));
    assert!(!is_allowed && denial.contains("trust domain x.consul"), "{denial}");

    let mut other = with("ClientCert", leaf["CertPEM"].clone());
    other["ClientCertSerial"] = json!("33:9b");
    let (is_allowed, denial) = authorize(other);
    assert!(!is_allowed && denial.contains("does not match ClientCertSerial"), "{denial}");

    for (invalid, message) in [
        (json!({ "ClientCertURI": "spiffe://a/b" }), "Target service must be specified"),
        (with("ClientCertURI", json!("web")), "ClientCertURI is not a valid identity"),
        (with("ClientCert", json!("no certificate")), "ClientCert does not begin with a certificate"),
        (with("ClientCertSerial", json!("zz")), "a serial number must be 1 to 20 pairs"),
    ] {
        let refused = send(&client, "POST", "/v1/agent/connect/authorize", Some(&invalid), 400);
        assert!(refused.body.contains(message), "{}", refused.body);
    }

    let listed = cluster.carrack(&["leaf", "list", "--service", "web", "--format", "json"]);
    assert_eq!(listed.expect_json()[0]["SerialNumber"], serial);

    let serial = serial.as_str().expect("the serial number is not a string");
    let revoked = cluster.carrack(&["leaf", "revoke", serial, "--reason", "lost laptop"]);
    assert!(revoked.expect_output().contains("is revoked"));

    let (is_allowed, denial) = authorize(request.clone());
    assert!(!is_allowed && denial.ends_with("is revoked: lost laptop"), "{denial}");
    assert_eq!(
        authorize(json!({ "Target": "db", "ClientCertURI": uri })),
        (true, reason.to_owned()),
        "expected a request without a serial number to match no revocation"
    );
    let (is_allowed, denial) =
        authorize(json!({ "Target": "db", "ClientCertURI": uri, "ClientCert": leaf["CertPEM"] }));
    assert!(
        !is_allowed && denial.contains("is revoked"),
        "expected a denial for the revoked serial number in ClientCert: {denial}"
    );

    let revocations = cluster.carrack(&["leaf", "revoked", "--format", "json"]).expect_json();
    assert_eq!(
        (revocations[0]["Reason"].as_str(), revocations[0]["SerialNumber"].as_str()),
        (Some("lost laptop"), Some(serial))
    );

    let unknown = cluster.carrack(&["leaf", "revoke", "33:9b"]);
    assert!(unknown.errors.contains("no unexpired leaf with this serial"), "{}", unknown.errors);
}

#[test]
fn consul_config_entries_are_applied_from_files() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let hcl = "\u{feff}Kind = \"service-intentions\"\r\nName = \"db\"\r\nSources = [\r\n  {\r\n    Name = \"web\"\r\n    Action = \"allow\"\r\n  },\r\n]\r\n";
    let json = r#"[{ "kind": "service-intentions", "name": "api", "sources": [{ "name": "*", "action": "deny" }] }]"#;
    let paths = [("db.hcl", hcl), ("api.json", json)].map(|(name, text)| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("failed to write the file");
        path.display().to_string()
    });

    let apply = |paths: &[&str]| {
        let line: Vec<&str> = ["intention", "apply"].into_iter().chain(paths.iter().copied()).collect();
        cluster.any().command(&cluster.token, &line).run()
    };
    let applied = apply(&[&paths[0], &paths[1]]).expect_output();
    assert!(
        applied.contains("Replaced the intentions for the service db with the intentions from the file."),
        "{applied}"
    );

    let client = client_with_token(cluster.any(), &cluster.token);
    let listed = client.read("/v1/connect/intentions").expect("failed to list the intentions");
    let pairs = listed.as_array().expect("the value is not a JSON array").iter();
    let pairs: Vec<_> =
        pairs.map(|intention| (intention["SourceName"].clone(), intention["DestinationName"].clone())).collect();
    assert_eq!(pairs, [(json!("web"), json!("db")), (json!("*"), json!("api"))]);

    std::fs::write(&paths[0], "Name = db\n").expect("failed to write the file");
    let refused = apply(&[&paths[1], &paths[0]]);
    assert!(refused.code != Some(0) && refused.errors.contains("line 1: the value `db` must be quoted"), "{refused:?}");
}
