//! Consul's Go client, on which its CLI is built, against servers, an agent and a secondary datacenter. The scenarios
//! are in `hashicorp/consul`.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    command::Carrack,
    discovery::Datacenter,
    platform::Platform,
    server::{Server, Start},
    wan::Wan,
};
use serde_json::json;

use super::build_go_command;
use crate::isolation;

/// The scenarios that pass in every datacenter.
const COMMON_SCENARIOS: &[&str] = &[
    "cluster",
    "missing-objects",
    "policies",
    "templated-policies",
    "auth-methods",
    "intentions-by-id",
    "intentions-by-name",
    "config-entries",
    "authorize",
    "blocking-queries",
    "roles",
    "tokens",
    "logins",
];
/// The scenarios that use compare-and-set writes or the primary's name.
const PRIMARY_SCENARIOS: &[&str] =
    &["config-entry-cas", "query-options", "snapshot", "namespaces", "ca-configuration", "watched-rotation"];
/// The scenarios that register services with the agent `n1`.
const CATALOG_SCENARIOS: &[&str] =
    &["sidecar", "ttl-updates", "blocking-health", "catalog-filters", "catalog-watches", "prepared-queries"];

fn build() -> PathBuf {
    build_go_command("hashicorp", "consul")
}

#[track_caller]
fn run(program: &Path, address: SocketAddr, token: &str, scenarios: &[&str]) {
    let platform = Platform::new();

    Carrack::of(program, scenarios)
        .env("CONSUL_HTTP_ADDR", address.to_string())
        .env("CONSUL_HTTP_TOKEN", token)
        .env("PLATFORM_KEY", &platform.public_key)
        .env("PLATFORM_JWT", platform.token(json!({ "name": "web" })))
        .run()
        .expect_output();
}

#[test]
#[ignore = "run by .ci/full libraries"]
fn the_client_bootstraps_acls_with_its_own_secret() {
    let program = build();

    isolation::on_loopback(|| {
        let mut server = Server::new("a", &isolation::directory());
        server.flags.push("--without-recovery".into());
        server.start(Start::Bootstrap);
        server.wait_until_ready();

        run(&program, server.http, "0b6f3c1e-7d52-4a89-9c34-e1f5a8d27b60", &["bootstrap", "policies"]);
    });
}

#[test]
#[ignore = "run by .ci/full libraries"]
fn the_client_works_with_a_server() {
    let program = build();

    isolation::on_loopback(|| {
        let cluster = Cluster::form(1);
        run(&program, cluster.any().http, &cluster.token, &[COMMON_SCENARIOS, PRIMARY_SCENARIOS].concat());
    });
}

#[test]
#[ignore = "run by .ci/full libraries"]
fn the_client_works_with_an_agent() {
    let program = build();

    isolation::on_loopback(|| {
        let cluster = Cluster::form(1);
        let mut agent = Agent::new("n1", &isolation::directory());
        agent.start(Some(&cluster.agent_token("n1")));
        agent.wait_until_ready();

        run(&program, agent.http, &cluster.token, &[COMMON_SCENARIOS, PRIMARY_SCENARIOS].concat());
    });
}

#[test]
#[ignore = "run by .ci/full libraries"]
fn the_client_registers_services_and_reads_the_catalog() {
    let program = build();

    isolation::on_loopback(|| {
        let datacenter = Datacenter::form();
        let host = datacenter.add_host("n1", &[]);

        run(&program, host.agent.http, &datacenter.cluster.token, CATALOG_SCENARIOS);
    });
}

#[test]
#[ignore = "run by .ci/full libraries"]
fn the_client_works_in_a_secondary_datacenter() {
    let program = build();

    isolation::on_loopback(|| {
        let wan = Wan::new(Duration::ZERO);
        let primary = Cluster::builder(1).wan(&wan).form();
        let secondary = Cluster::builder(1).secondary("dc2", &primary).form();

        run(&program, secondary.any().http, &primary.token, COMMON_SCENARIOS);
    });
}

#[test]
#[ignore = "run by .ci/full libraries"]
fn the_client_transfers_leadership() {
    let program = build();

    isolation::on_loopback(|| {
        let cluster = Cluster::form(3);
        run(&program, cluster.leader_server().http, &cluster.token, &["leader-transfer", "config-entry-cas"]);
    });
}
