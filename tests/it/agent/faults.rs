//! An agent under a request flood, on a full disk, or with an unresponsive server. It reports the error, serves no
//! wrong data, and recovers.

use carrack_base::open_files::OpenFileLimit;
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::{Http, get},
    leaf::leaf_path,
    rapid_reset::{self, ENHANCE_YOUR_CALM},
    raw::{self, Raw},
    server::Start,
    wait,
};
use serde_json::{Value, json};
use tempfile::TempDir;

const AUTHORIZE: &str = "/v1/agent/connect/authorize";
/// Three times the connection limit for one remote client.
const CONNECTIONS: usize = 600;

/// Requests a leaf and returns its serial number.
fn serial(client: &Http, service: &str) -> Value {
    let response = get(client, &leaf_path(service));
    assert_eq!(response.status, 200, "{}", response.body);
    response.json()["SerialNumber"].clone()
}

/// CVE-2020-7219, CVE-2025-11374, CVE-2025-11375 (Consul), CVE-2025-12044 (Vault): requests caused unbounded work, or
/// were processed before limits applied. CVE-2023-44487: HTTP/2 rapid reset.
#[test]
fn a_flooded_agent_keeps_serving() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    let before = serial(&client, "web");

    // The usual soft limit of 1,024 is too low for these connections together with those of other tests.
    OpenFileLimit::raise();
    let idle: Vec<Raw> = (0..CONNECTIONS).map(|_| Raw::connect(agent.http)).collect();
    let slow = |beginning: &str| {
        let mut connection = Raw::connect(agent.http);
        connection.write(beginning);
        connection
    };
    let mut slow_head = slow("GET /v1/agent/self HTTP/1.1\r\nHo");
    let mut slow_body =
        slow("POST /v1/agent/connect/authorize HTTP/1.1\r\nHost: localhost\r\nContent-Length: 90\r\n\r\n{\"T");
    assert_eq!(serial(&client, "web"), before, "expected the cached leaf while {CONNECTIONS} connections are open");

    send_bad_requests(&agent, &cluster.token);
    for address in [agent.http, cluster.any().http] {
        let response = Raw::connect(address).write(rapid_reset::connection()).read_bytes_to_end();
        assert_eq!(rapid_reset::goaway_code(&response), Some(ENHANCE_YOUR_CALM), "{address}");
    }
    assert_eq!(serial(&client, "web"), before);

    let response = slow_head.read_to_end();
    assert!(response.is_empty() || raw::status(&response) == 408, "{response}");
    assert_eq!(raw::status(&slow_body.read_to_end()), 408);
    assert_eq!(serial(&client, "web"), before);
    drop(idle);
}

fn send_bad_requests(agent: &Agent, token: &str) {
    let send = |line: &str, body: &[u8]| {
        let length = body.len().to_string();
        raw::send_request(agent.http, line, &[("X-Consul-Token", token), ("Content-Length", &length)], body)
    };

    let deep = "[".repeat(30_000);
    for (what, body, words) in [
        ("an unknown field", &br#"{"Nonsense": 1}"#[..], "unknown field `Nonsense`"),
        ("a truncated object", br#"{"Target": "a"#, "the body is not JSON"),
        ("a list", b"[1]", "must be an object"),
        ("two objects", b"{}{}", "the body is not JSON"),
        ("deeply nested lists", deep.as_bytes(), "the body is not JSON"),
        ("a number", br#"{"Target": 7}"#, "must be a string"),
        ("an empty object", b"{}", "Target"),
    ] {
        let (status, response) = send(&format!("POST {AUTHORIZE}"), body);
        assert_eq!(status, 400, "{what}: {response}");
        assert!(response.contains(words), "{what}: {response}");
    }

    for (line, status) in [
        ("GET /v1/agent/connect/ca/leaf/web%2fdb", 400),
        ("GET /v1/agent/connect/ca/leaf/%2e%2e%2fself", 400),
        ("GET /v1/agent/connect/ca/roots?index=-1", 400),
        ("GET /v1/agent/connect/ca/roots?wait=soon", 400),
        ("GET /v1/agent/connect/ca/roots?dc=dc2", 400),
        ("DELETE /v1/agent/self", 405),
        ("PUT /v1/catalog/register", 501),
        ("GET /v1/nothing", 404),
    ] {
        let (found, response) = send(line, b"");
        assert_eq!(found, status, "{line}: {response}");
    }

    let (status, response) = send(&format!("POST {AUTHORIZE}"), &vec![b' '; 300 * 1024]);
    assert_eq!(status, 413, "{response}");

    // A browser request from a page with a foreign origin, as in DNS rebinding.
    let page = [("X-Consul-Token", token), ("Origin", "http://page.example:8500"), ("Content-Length", "2")];
    let (status, response) = raw::send_request(agent.http, &format!("POST {AUTHORIZE}"), &page, b"{}");
    assert_eq!(status, 403, "{response}");
}

#[test]
fn a_full_disk_fails_an_agents_join_but_not_a_retry_or_later_service() {
    let mut cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let token = cluster.agent_token("n1");
    let mut agent = Agent::new("n1", directory.path());

    let full = agent.run_until_exit_on_full_disk(&token);
    assert_eq!(full.code, Some(1), "{}", full.errors);
    assert!(full.errors.contains("cannot be used") && full.errors.contains("File too large"), "{}", full.errors);

    agent.start(Some(&token));
    agent.wait_until_ready();
    let client = agent.client().with_token(&cluster.token);
    serial(&client, "web");
    assert!(agent.stop());

    // The disk is full again. The agent needs no disk write to serve requests or to learn of a new server.
    agent.start_on_full_disk();
    agent.wait_until_ready();
    serial(&client, "web");

    cluster.add("b");
    cluster.wait_until_voting("b");
    let token = cluster.token.clone();
    wait::until("the agent to have the bundle with the second server", || {
        let bundle = cluster.any().status(&token)?["Bundle"].clone();
        let cache = get(&client, "/v1/carrack/agent/cache").json();
        wait::holds(cache["BundleRevision"].as_u64() >= bundle["Revision"].as_u64(), || cache.to_string())
    });
    serial(&client, "api");

    assert!(agent.stop(), "the agent did not exit successfully");
    agent.start(None);
    agent.wait_until_ready();
    serial(&client, "web");
}

#[test]
fn an_agent_reports_an_unresponsive_server_and_serves_from_its_cache() {
    let mut cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    let leaf = get(&client, &leaf_path("web")).json();
    let before = leaf["SerialNumber"].clone();

    cluster.servers[0].pause();
    wait::until("the agent to report a timeout", || {
        let cache = get(&client, "/v1/carrack/agent/cache").json();
        let error = cache["Trouble"].as_str().unwrap_or_default().to_owned();
        wait::holds(error.contains("timed out"), || cache.to_string())
    });
    assert_eq!(serial(&client, "web"), before, "expected the cached leaf");

    let refused = get(&client, &leaf_path("other"));
    assert_eq!(refused.status, 503, "{}", refused.body);
    let uncached_token = agent.client().with_token("11111111-2222-3333-4444-555555555555");
    let unknown = get(&uncached_token, &leaf_path("web"));
    assert_eq!(unknown.status, 503, "expected 503 for a token that the agent has not cached: {}", unknown.body);
    let request = json!({ "Target": "db", "ClientCertURI": leaf["ServiceURI"], "ClientCertSerial": before });
    let undecided = client.send("POST", AUTHORIZE, Some(&request)).expect("the HTTP request failed");
    assert_eq!(
        undecided.status, 503,
        "expected 503, because the intentions of `db` are not cached: {}",
        undecided.body
    );

    cluster.servers[0].resume();
    wait::until("another leaf", || {
        let response = client.send("GET", &leaf_path("other"), None)?;
        wait::holds(response.status == 200, || response.body.clone())
    });
    assert_eq!(serial(&client, "web"), before);

    cluster.servers[0].kill();
    cluster.servers[0].start(Start::Again);
    agent.wait_until_ready();
    assert_eq!(serial(&client, "web"), before);
}
