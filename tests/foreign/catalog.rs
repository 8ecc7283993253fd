//! Consul's clients register services with an agent, and read the catalog through it. The Go client's scenarios are in
//! `libraries`.

mod cli;
mod sidecars;

use carrack_tests::{
    discovery::Datacenter,
    foreign::{Node, Python},
};

/// Starts a server and the agent `n1`, and passes the agent's port and the management token to a script.
fn run_script(script: impl FnOnce(&[&str]) -> anyhow::Result<String>) {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &[]);

    let port = host.agent.http.port().to_string();
    script(&[&port, &datacenter.cluster.token]).expect("the script failed");
    assert!(!host.agent.log().contains("panicked"), "{}", host.agent.log());
}

#[test]
fn py_consul_registers_services_and_updates_their_checks() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    run_script(|arguments| python.run(include_str!("catalog/py_consul.py"), arguments));
}

#[test]
fn the_npm_package_registers_services_and_watches_their_health() {
    let node = Node::with_clients().expect("failed to install the third-party clients");
    run_script(|arguments| node.run(include_str!("catalog/node_consul.js"), arguments));
}
