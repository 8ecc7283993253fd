//! Executing a prepared query over HTTP fails over between datacenters, and reports the ones that it cannot read.

use carrack_tests::{cluster::Cluster, discovery::Datacenter, http::Http, tokens, wait};
use serde_json::{Value, json};

const EXECUTE: &str = "/v1/query/nearest/execute?connect=true";

#[track_caller]
fn create_query(client: &Http, failover: &[&str]) {
    let query = json!({ "Name": "nearest", "Service": { "Service": "web", "Failover": { "Datacenters": failover } } });
    let response = client.send("POST", "/v1/query", Some(&query)).expect("no response");
    assert_eq!(response.status, 200, "{}", response.body);
}

#[track_caller]
fn wait_for_result(client: &Http, datacenter: &str, failovers: usize, instances: usize) {
    wait::until(&format!("{instances} instances in {datacenter}"), || {
        let result = client.read(EXECUTE)?;
        let found = json!([result["Datacenter"], result["Failovers"], result["Nodes"].as_array().map(Vec::len)]);
        wait::holds(found == json!([datacenter, failovers, instances]), || result.to_string())
    });
}

#[track_caller]
fn assert_refused(client: &Http, status: u16, fragment: &str) {
    let response = client.send("GET", EXECUTE, None).expect("no response");
    assert!(response.status == status && response.body.contains(fragment), "{}: {}", response.status, response.body);
}

#[test]
fn execution_skips_a_dead_datacenter_and_never_hides_a_failure() {
    let dc1 = Datacenter::form();
    let mut dc2 = Cluster::builder(1).secondary("dc2", &dc1.cluster).form();
    let dc3 = Datacenter { cluster: Cluster::builder(1).secondary("dc3", &dc1.cluster).form() };
    let token = &dc1.cluster.token;

    let primary = dc1.cluster.any().client().with_token(token);
    create_query(&primary, &["dc2", "dc3"]);
    wait_for_result(&primary, "dc3", 2, 0);

    // A secondary has its own queries, so the name is free there.
    let host = dc3.add_host("n1", &["web"]);
    let agent = host.agent.client().with_token(token);
    create_query(&agent, &["dc1"]);
    wait_for_result(&agent, "dc1", 1, 0);

    let bootstrap = ["envoy", "bootstrap", "api", "--upstream", "query:nearest=127.0.0.1:9000"];
    let configuration = host.agent.command(token, &bootstrap).run().expect_output();
    assert!(configuration.contains("dc/dc3/svc/web") && configuration.contains("dc/dc1/svc/web"), "{configuration}");

    for (flags, fragment) in [("api --local", "use a global token"), ("api:dc1", "service:read")] {
        let created = dc1.run(&format!("acl token create --format json --service-identity {flags}"));
        let created: Value = serde_json::from_str(&created).unwrap();
        assert_refused(&primary.with_token(tokens::secret(&created)), 403, fragment);
    }

    dc2.servers[0].kill();
    assert_refused(&primary, 503, "`dc2`");

    let _instance = host.start_instance("web", "one");
    wait_for_result(&primary, "dc3", 2, 1);
    wait_for_result(&agent, "dc3", 0, 1);
}
