//! The traffic that an agent reports for `carrack edges` and `carrack intention suggest`.

use carrack_tests::{agent::Agent, binary, cluster::Cluster, http::Http, wait};
use serde_json::json;
use tempfile::TempDir;

fn authorize(agent: &Http, trust_domain: &str, client: usize) {
    let id = format!("spiffe://{trust_domain}/ns/default/dc/dc1/svc/client-{client}");
    let body = json!({ "Target": "web", "ClientCertURI": id });

    let response = agent.send("POST", "/v1/agent/connect/authorize", Some(&body)).expect("the request failed");
    assert_eq!(response.status, 200, "{}", response.body);
}

/// The agent runs the sidecar binary, which no other quick test does.
#[test]
fn a_busy_agent_reports_more_pairs_than_one_report_holds() {
    const CLIENTS: usize = 450;
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut agent = Agent::new("n1", directory.path());
    agent.program = Some(binary::sidecar().into());
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();

    let client = agent.client().with_token(&cluster.token);
    let roots = client.read("/v1/agent/connect/ca/roots").expect("failed to read the roots");
    let trust_domain = roots["TrustDomain"].as_str().expect("the roots have no trust domain");

    wait::until("every pair", || {
        (0..CLIENTS).for_each(|number| authorize(&client, trust_domain, number));
        let count = cluster.client().read("/v1/carrack/edges")?.as_array().map_or(0, Vec::len);
        wait::holds(count == CLIENTS, || format!("{count} pairs"))
    });
}
