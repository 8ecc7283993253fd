//! An agent whose server cannot sign, is unreachable, or has removed it.

use std::time::Duration;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::get,
    leaf::{expect_leaf, leaf_path},
    server::Start,
    wait,
    wan::Wan,
};
use tempfile::TempDir;

/// The value of one series of the agent's metrics; zero if it is absent.
fn metric(agent: &Agent, series: &str) -> u64 {
    let metrics = get(&agent.client(), "/metrics").body;
    let value = metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.map_or(0, |value| value.parse().expect("the metric's value is not an integer"))
}

fn check_connected_to(agent: &Agent, cluster: &Cluster, server: usize) -> Result<(), String> {
    let cache = agent.command(&cluster.token, &["agent", "cache"]).run().output_or_reason()?;
    let address = cluster.servers[server].grpc.to_string();
    let is_connected = cache.lines().any(|line| line.split_whitespace().take(2).eq(["Server", address.as_str()]));
    wait::holds(is_connected, || cache.clone())
}

#[test]
fn an_agent_stays_while_no_server_can_sign_and_fails_over_when_one_can() {
    // Servers that join a secondary while the primary is down get no issuer.
    let mut primary = Cluster::builder(1).wan(&Wan::new(Duration::ZERO)).form();
    let mut cluster = Cluster::builder(1).secondary("dc2", &primary).form();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    primary.kill_all();
    cluster.add("b");
    cluster.add("c");
    let agent = Agent::join(&cluster, "n1", directory.path());
    let client = agent.client().with_token(&cluster.token);
    let cached = wait::until("a certificate", || client.read(&leaf_path("cached")));

    cluster.server("a").kill();
    cluster.leader();
    wait::until("the agent to follow b or c", || {
        check_connected_to(&agent, &cluster, 1).or_else(|_| check_connected_to(&agent, &cluster, 2))
    });

    let failovers = metric(&agent, "carrack_agent_failovers_total");
    let unreachable = r#"carrack_agent_server_connection_failures_total{reason="unreachable"}"#;
    let dials = metric(&agent, unreachable);
    let mut requests = 0;
    wait::until("the agent to try the other servers twice", || {
        requests += 1;
        assert_eq!(get(&client, &leaf_path("web")).status, 503);
        wait::holds(requests >= 20 && metric(&agent, unreachable) >= dials + 2, || agent.log())
    });

    assert_eq!(metric(&agent, "carrack_agent_failovers_total"), failovers);
    assert!(metric(&agent, r#"carrack_agent_issuance_failures_total{reason="unavailable"}"#) >= requests);
    let log = agent.log();
    assert!((1..20).contains(&log.matches("certificate issuance failed").count()), "{log}");
    assert!(log.contains("cannot connect to a server"), "{log}");
    assert_eq!(get(&client, "/readyz").status, 200);
    assert_eq!(expect_leaf(&client, "cached")["SerialNumber"], cached["SerialNumber"]);

    cluster.server("a").start(Start::Again);
    wait::until("a certificate from a", || client.read(&leaf_path("web")));
    wait::until("the agent to follow a", || check_connected_to(&agent, &cluster, 0));

    cluster.carrack(&["ca", "halt"]).output_or_reason().expect("`ca halt` failed");
    wait::until("a refusal because of the halt", || {
        assert_ne!(get(&client, &leaf_path("db")).status, 200);
        let refusals = metric(&agent, r#"carrack_agent_issuance_failures_total{reason="halted"}"#);
        wait::holds(refusals > 0, || agent.log())
    });
    wait::until("the agent to stay with a", || check_connected_to(&agent, &cluster, 0));
}

#[test]
fn a_removed_agent_reports_its_removal_in_readyz() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let agent = Agent::join(&cluster, "n1", directory.path());

    cluster.carrack(&["agent", "remove", "n1"]).output_or_reason().expect("`agent remove` failed");

    wait::until("/readyz to report the removal", || {
        let response = get(&agent.client(), "/readyz");
        wait::holds(response.status == 503 && response.body.starts_with("this agent was removed"), || {
            response.body.clone()
        })
    });
    let rejected = r#"carrack_agent_server_connection_failures_total{reason="rejected"}"#;
    wait::until("a rejected connection", || wait::holds(metric(&agent, rejected) > 0, || agent.log()));
}
