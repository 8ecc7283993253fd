//! Consul's tools send every request to the local agent. The agent forwards the requests that it cannot handle to a
//! server, with the caller's token.

use carrack_tests::{agent::Agent, cluster::Cluster, command::Carrack, http::Http, raw, tokens, wait};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::Instant;

#[track_caller]
fn send(client: &Http, method: &str, path: &str, body: Option<&Value>, status: u16) -> Value {
    let response = client.send(method, path, body).unwrap_or_else(|error| panic!("{method} {path}: {error}"));
    assert_eq!(response.status, status, "{method} {path}: {}", response.body);
    serde_json::from_str(&response.body).unwrap_or(Value::String(response.body))
}

#[test]
fn an_agent_forwards_requests_that_it_cannot_handle() {
    let mut cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);

    let rules = format!("service \"web\" {{ policy = \"write\" }}\n{}", "# a long comment\n".repeat(3000));
    send(&client, "PUT", "/v1/acl/policy", Some(&json!({ "Name": "web", "Rules": rules })), 200);
    let created = send(&client, "PUT", "/v1/acl/token", Some(&json!({ "Policies": [{ "Name": "web" }] })), 200);
    let own = agent.client().with_token(tokens::secret(&created));
    assert_eq!(send(&own, "GET", "/v1/acl/token/self", None, 200)["AccessorID"], created["AccessorID"]);
    let refused = send(&own, "GET", "/v1/acl/tokens", None, 403);
    assert!(refused.to_string().contains("lacks permission 'acl:read'"), "expected an ACL error: {refused}");

    assert_eq!(send(&agent.client(), "GET", "/v1/catalog/datacenters", None, 200), json!(["dc1"]));
    assert_eq!(send(&client, "GET", "/v1/agent/members", None, 200)[0]["Tags"]["role"], "consul");
    let about = send(&client, "GET", "/v1/agent/self", None, 200);
    assert_eq!(
        (&about["Member"]["Port"], &about["Member"]["Tags"]["role"]),
        (&json!(agent.http.port()), &json!("node"))
    );
    assert_eq!((&about["Stats"]["consul"]["server"], &about["Member"]["Status"]), (&json!("false"), &json!(1)));
    let roots = client.send("GET", "/v1/connect/ca/roots", None).expect("the HTTP request failed");
    assert_eq!((roots.header("x-consul-lastcontact"), roots.header("x-consul-knownleader")), (Some("0"), Some("true")));

    let elsewhere = send(&client, "GET", "/v1/acl/tokens?dc=dc9", None, 500);
    assert!(elsewhere.to_string().contains("No path to datacenter"), "{elsewhere}");
    assert!(send(&client, "GET", "/v1/kv/a", None, 501).to_string().contains("the key/value store"));
    let bootstrap = send(&agent.client(), "PUT", "/v1/acl/bootstrap", None, 403);
    assert!(bootstrap.to_string().contains("on the machine of a server"), "{bootstrap}");

    let address = format!("http://{}", agent.http);
    let status = Carrack::new(["status", "--http-addr", &address]).env("CARRACK_TOKEN", &cluster.token).run();
    assert!(status.expect_output().contains("dc1"));

    cluster.server("a").kill();
    wait::until("the agent to report that no server is reachable", || {
        let response = client.send("GET", "/v1/acl/policies", None)?;
        let is_reported =
            response.status == 503 && response.header("x-carrack-error-reason") == Some("no_server_reachable");
        wait::holds(is_reported, || format!("{} {}", response.status, response.body))
    });
}

/// The gRPC port times out an ordinary request after 60 s.
#[test]
#[ignore = "run by .ci/full slow"]
fn a_forwarded_blocking_query_may_wait_longer_than_the_request_timeout() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    wait::until("the agent to reach its server", || client.read("/v1/acl/policies"));
    let read = client.send("GET", "/v1/acl/policies", None).expect("the HTTP request failed");
    let index = read.header("x-consul-index").expect("the response has no valid X-Consul-Index header").to_owned();

    let started = Instant::now();
    let request = format!("GET /v1/acl/policies?index={index}&wait=62s");
    let (status, waited) = raw::send_request(agent.http, &request, &[("X-Consul-Token", &cluster.token)], b"");

    assert_eq!(status, 200, "{waited}");
    assert!(waited.to_lowercase().contains(&format!("x-consul-index: {index}\r\n")), "{waited}");
    assert!(started.elapsed().as_secs() >= 62, "the query returned before its 62 s wait had elapsed");
}

#[test]
fn an_agent_stops_serving_the_cached_leaf_of_a_deleted_namespace() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    wait::until("the namespace to be created", || {
        let response = client.send("PUT", "/v1/namespace", Some(&json!({ "Name": "team-a" })))?;
        wait::holds(response.status == 200, || response.body.clone())
    });
    let leaf = "/v1/agent/connect/ca/leaf/web?ns=team-a";
    send(&client, "GET", leaf, None, 200);

    send(&client, "DELETE", "/v1/namespace/team-a", None, 200);

    wait::until("the agent to refuse the leaf", || {
        let response = client.send("GET", leaf, None)?;
        wait::holds(response.status == 403, || response.status.to_string())
    });
}
