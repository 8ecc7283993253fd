//! Stale reads work without a quorum, on servers and through agents.

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::{self, Http},
    server::{Server, Start},
    wait,
};
use serde_json::json;
use tempfile::TempDir;

const STALE_HEALTH: &str = "/v1/health/service/web?stale";

/// Starts three servers, and an agent with one instance of `web`. It does not read the catalog.
fn start_with_instance(directory: &TempDir) -> (Cluster, Agent) {
    let mut cluster = Cluster::form(3);
    let agent = Agent::join(&cluster, "n1", directory.path());

    let client = agent.client().with_token(&cluster.token);
    let registered = http::put(&client, "/v1/agent/service/register", &json!({ "Name": "web", "Port": 80 }));
    assert_eq!(registered.status, 200, "{}", registered.body);

    for name in ["a", "b", "c"] {
        let server = cluster.server(name);
        wait::until("the server to have the instance", || {
            let metrics = http::get(&server.client(), "/metrics").body;
            let has_instance = metrics.contains(r#"catalog_service_instances{service="web",health="passing"} 1"#);
            wait::holds(has_instance && server.log().contains("has caught up with the leader"), || metrics)
        });
    }
    (cluster, agent)
}

#[track_caller]
fn assert_lists_instance(client: &Http) {
    let response = http::get(client, STALE_HEALTH);
    assert_eq!(response.status, 200, "{}", response.body);
    assert_eq!(response.json()[0]["Service"]["ID"], "web");
}

fn wait_until_leaderless(server: &Server, token: &str) {
    wait::until("the server to lose its leader", || {
        let response = server.client().with_token(token).send("GET", "/v1/acl/policies?stale", None)?;
        wait::holds(response.header("x-consul-knownleader") == Some("false"), || response.body.clone())
    });
}

#[test]
#[ignore = "run by .ci/full slow"]
fn an_agent_serves_stale_reads_while_one_server_is_dead_and_one_hangs() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let (mut cluster, mut agent) = start_with_instance(&directory);
    let token = cluster.token.clone();
    let client = agent.client().with_token(&token);

    cluster.server("a").kill();
    cluster.server("b").pause();
    wait_until_leaderless(cluster.server("c"), &token);
    assert_lists_instance(&client);

    agent.kill();
    agent.start(None);
    wait::until("the agent to listen", || agent.client().send("GET", "/livez", None));
    assert_lists_instance(&client);

    for path in ["/v1/acl/policies?stale", "/v1/query?stale", "/v1/catalog/datacenters", "/v1/carrack/status"] {
        assert_eq!(http::get(&client, path).status, 200, "{path}");
    }

    for arguments in [&["service", "list"][..], &["service", "list", "web", "--stale"]] {
        let listed = agent.command(&token, arguments).run();
        assert!(listed.errors.contains("this list is stale"), "{}", listed.errors);
        assert!(listed.expect_output().contains("web"));
    }

    // The only responding server cannot know how much it has missed.
    cluster.server("c").kill();
    cluster.server("a").start(Start::Again);
    wait::until("the server to start", || cluster.server("a").status(&token));

    for client in [client, cluster.server("a").client().with_token(&token)] {
        for path in [STALE_HEALTH, "/v1/query?stale"] {
            assert_eq!(http::get(&client, path).status, 503, "{path}");
        }
    }
    assert_eq!(http::get(&agent.client().with_token(&token), "/v1/acl/policies?stale").status, 503);
}

#[test]
fn the_first_catalog_read_of_a_server_or_an_agent_needs_no_quorum() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let (mut cluster, mut agent) = start_with_instance(&directory);
    let token = cluster.token.clone();

    agent.kill();
    cluster.server("a").kill();
    cluster.server("b").kill();
    assert_lists_instance(&cluster.server("c").client().with_token(&token));

    agent.start(None);
    wait::until("the agent to listen", || agent.client().send("GET", "/livez", None));
    assert_lists_instance(&agent.client().with_token(&token));

    // Prometheus starts with this route.
    let about = http::get(&agent.client().with_token(&token), "/v1/agent/self");
    assert_eq!((about.status, &about.json()["Config"]["Datacenter"]), (200, &json!("dc1")));

    let stranger = agent.client().with_token("3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6");
    assert_ne!(http::get(&stranger, "/v1/agent/self").status, 200);
}
