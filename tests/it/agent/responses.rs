//! An agent's response metadata (cache age, blocking query index and content hash) and its metrics.

use std::thread;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::{Http, get},
    leaf::{expect_leaf, leaf_path},
    roots::ROOTS,
    tokens, wait,
};
use serde_json::{Value, json};
use tempfile::TempDir;

const METRICS: &str = "/v1/agent/metrics";
const AUTHORIZE: &str = "/v1/agent/connect/authorize";

struct Fixture {
    cluster: Cluster,
    agent: Agent,
    _directory: TempDir,
}

impl Fixture {
    fn start() -> Self {
        let cluster = Cluster::form(1);
        let directory = TempDir::new().expect("failed to create a temporary directory");
        let agent = Agent::join(&cluster, "n1", directory.path());
        Self { cluster, agent, _directory: directory }
    }

    fn client(&self) -> Http {
        self.agent.client().with_token(&self.cluster.token)
    }

    fn server(&self) -> Http {
        self.cluster.client()
    }
}

/// The value of a metric in `/metrics`.
fn metric(client: &Http, line: &str) -> Result<f64, String> {
    let text = client.send("GET", "/metrics", None)?.body;
    let value = text.lines().find_map(|found| found.strip_prefix(line)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).ok_or_else(|| format!("{line} is not in\n{text}"))
}

#[track_caller]
fn expect_metric(client: &Http, line: &str, expected: f64) {
    wait::until(line, || {
        let value = metric(client, line)?;
        wait::holds((value - expected).abs() < f64::EPSILON, || format!("{value}, not {expected}"))
    });
}

fn entry<'a>(metrics: &'a Value, table: &str, name: &str) -> &'a Value {
    let found = metrics[table]
        .as_array()
        .expect("the metrics response lacks the requested list")
        .iter()
        .find(|entry| entry["Name"] == name);
    found.unwrap_or_else(|| panic!("the metric {name} is missing from {metrics}"))
}

#[test]
fn agent_and_server_metrics_are_served_as_json_and_prometheus_text() {
    let mut fixture = Fixture::start();
    let client = fixture.client();
    let server = fixture.server();
    expect_leaf(&client, "web");
    expect_leaf(&client, "web");
    let request = json!({ "Target": "db", "ClientCertURI": expect_leaf(&client, "web")["ServiceURI"] });
    let response = client.send("POST", AUTHORIZE, Some(&request)).expect("the HTTP request failed");
    assert_eq!(response.status, 200, "{}", response.body);

    let agents = fixture.agent.client();
    for (line, expected) in [
        ("carrack_leaves_cached", 1.0),
        ("carrack_leaves_made_total", 1.0),
        ("carrack_leaf_requests_total{result=\"hit\"}", 2.0),
        ("carrack_leaf_requests_total{result=\"miss\"}", 1.0),
        ("carrack_leaf_renewals_total{outcome=\"failed\"}", 0.0),
        ("carrack_leaf_evictions_total{reason=\"full\"}", 0.0),
        ("carrack_authorize_decisions_total{verdict=\"denied\",ground=\"default\"}", 1.0),
        ("carrack_agent_stream_server", 1.0),
        ("carrack_agent_streams_opened_total", 1.0),
        ("carrack_agent_topics_followed{kind=\"token\"}", 1.0),
        ("carrack_agent_topics_followed{kind=\"destination\"}", 1.0),
        ("carrack_agent_topics_followed{kind=\"revoked\"}", 1.0),
    ] {
        expect_metric(&agents, line, expected);
    }
    assert!(metric(&agents, "carrack_leaf_next_renewal_timestamp_seconds").is_ok_and(|timestamp| timestamp > 0.0));
    assert!(metric(&agents, "carrack_raft_term").is_err(), "the agent exports a Raft metric");
    expect_metric(&server, "carrack_agent_streams", 1.0);
    expect_metric(&server, "carrack_agent_topics", 3.0);

    let metrics = client.read(METRICS).expect("failed to read the metrics");
    assert!(metrics["Timestamp"].as_str().is_some_and(|text| text.ends_with(" +0000 UTC")), "{metrics}");
    assert_eq!(metrics["Points"], json!([]));
    assert_eq!(entry(&metrics, "Gauges", "carrack_leaves_cached")["Value"], 1.0);
    assert_eq!(entry(&metrics, "Counters", "carrack_leaves_made")["Count"], 1.0);
    let metrics = server.read(METRICS).expect("failed to read the metrics");
    assert_eq!(entry(&metrics, "Gauges", "carrack_agent_streams")["Labels"], json!({}));
    assert!(entry(&metrics, "Samples", "carrack_commit_seconds")["Count"].as_f64() > Some(0.0), "{metrics}");

    for client in [&client, &server] {
        let text = get(client, "/v1/agent/metrics?format=prometheus");
        assert_eq!(text.header("content-type"), get(client, "/metrics").header("content-type"));
        assert!(text.body.contains("# TYPE carrack_leaves_cached gauge") && text.body.ends_with("# EOF\n"));
        assert_eq!(get(client, "/v1/agent/metrics?format=statsd").status, 400);
    }

    let created = tokens::create_for_service(&server, "web");
    let secret = tokens::secret(&created);
    for (client, node) in [(&fixture.agent.client(), "n1"), (&fixture.cluster.any().client(), "a")] {
        let refused = get(&client.with_token(secret), METRICS);
        assert_eq!(refused.status, 403, "{}", refused.body);
        assert!(refused.body.contains(&format!("lacks permission 'agent:read' on \"{node}\"")), "{}", refused.body);
        assert_eq!(get(client, METRICS).status, 403);
    }

    fixture.cluster.kill_all();
    expect_metric(&agents, "carrack_agent_stream_server", 0.0);
    assert!(metric(&agents, "carrack_agent_server_heard_timestamp_seconds").is_ok_and(|timestamp| timestamp > 0.0));
}

/// Adding a server changes the trust bundle's index, but not its content hash.
#[test]
fn a_blocking_query_waits_for_a_new_index_or_content_hash() {
    let mut fixture = Fixture::start();
    let client = fixture.client();
    let paths = [ROOTS.to_owned(), leaf_path("web")];

    for client in [client.clone(), fixture.server()] {
        for path in &paths {
            let first = get(&client, path);
            assert_eq!(first.status, 200, "{}", first.body);
            let hash =
                first.header("x-consul-contenthash").expect("the response has no content hash header").to_owned();
            let later = get(&client, &format!("{path}?hash={hash}&wait=1s"));
            assert_eq!((later.status, later.header("x-consul-contenthash")), (200, Some(hash.as_str())));
            // The `hash` parameter differs from the current content hash, so the blocking query returns immediately.
            let other = get(&client, &format!("{path}?hash=0000000000000000&wait=5m"));
            assert_eq!((other.status, other.body), (200, first.body.clone()));
        }
    }

    let pem = get(&client, &format!("{ROOTS}?pem=true"));
    let first = get(&client, ROOTS);
    assert_eq!(pem.header("x-consul-contenthash"), first.header("x-consul-contenthash"));

    let index = first.header("x-consul-index").expect("the response has no valid X-Consul-Index header").to_owned();
    let waiting = {
        let client = client.clone();
        let path = format!("{ROOTS}?index={index}&wait=5m");
        thread::spawn(move || get(&client, &path))
    };

    fixture.cluster.add("b");
    let woken = waiting.join().expect("the blocking query's thread panicked");
    assert_ne!(woken.header("x-consul-index"), Some(index.as_str()));
    assert_eq!(
        (woken.header("x-consul-contenthash"), woken.body.as_str()),
        (first.header("x-consul-contenthash"), first.body.as_str())
    );
}

#[test]
fn cached_responses_report_their_age_and_honor_stale_if_error() {
    let mut fixture = Fixture::start();
    let client = fixture.client();
    let leaf = expect_leaf(&client, "web");
    let request = json!({ "Target": "db", "ClientCertURI": leaf["ServiceURI"] });
    let send = |client: &Http, path: &str| match path {
        AUTHORIZE => client.send("POST", path, Some(&request)).expect("the HTTP request failed"),
        path => get(client, path),
    };
    let paths = [ROOTS.to_owned(), leaf_path("web"), AUTHORIZE.to_owned()];
    let with_cache_control = |directives: &str| client.with_header("Cache-Control", directives);

    for path in &paths {
        let fresh = send(&with_cache_control("stale-if-error=0"), path);
        assert_eq!(
            (fresh.status, fresh.header("x-cache"), fresh.header("age")),
            (200, Some("HIT"), Some("0")),
            "{path}"
        );
    }
    let wrong = send(&with_cache_control("max-age=1, stale-if-error=soon"), ROOTS);
    assert_eq!(wrong.status, 400, "{}", wrong.body);

    fixture.cluster.kill_all();
    wait::until("the cached response to be older than one second", || {
        let response = client.send("GET", ROOTS, None)?;
        let age = response.header("age").and_then(|age| age.parse::<u64>().ok());
        wait::holds(response.status == 200 && age > Some(1), || format!("{response:?}"))
    });

    for path in &paths {
        let refused = send(&with_cache_control("max-age=60 stale-if-error=1"), path);
        assert_eq!(refused.status, 503, "{path}: {}", refused.body);
        assert!(
            refused.body.contains("stale-if-error allows only 1 s; this agent has no contact with a server"),
            "{}",
            refused.body
        );
        for directives in ["stale-if-error=86400", "max-age=0, must-revalidate"] {
            let response = send(&with_cache_control(directives), path);
            assert_eq!((response.status, response.header("x-cache")), (200, Some("HIT")), "{path}: {}", response.body);
            assert_ne!(response.header("age"), Some("0"), "{path}");
        }
    }

    let uncached = get(&client, &leaf_path("other"));
    assert_eq!(uncached.status, 503, "{}", uncached.body);
}
