//! Interoperability tests that run third-party clients against real servers. Run them with `cargo foreign`.

mod alerts;
mod ansible;
mod apiserver;
mod catalog;
mod chaos;
mod clocks;
mod consul_import;
mod crls;
mod datacenters;
mod envoy;
mod full_disk;
mod gateways;
mod guest;
mod host_life;
mod http_proxy;
mod identities;
mod isolation;
mod libraries;
mod manifests;
mod node_consul;
mod node_pods;
mod openapi;
mod ordinary_servers;
mod packaging;
mod peers;
mod pod_agents;
mod pod_certificates;
mod pods;
mod post_quantum;
mod programs;
mod providers;
mod py_consul;
mod redirect;
mod rotation;
mod rotation_under_load;
mod runbooks;
mod sign_in;
mod soak;
mod terraform;
mod upgrade;
mod vault;
mod verifiers;
mod web_ui;

use carrack_tests::foreign::Python;

#[test]
fn the_python_clients_are_installed_at_their_pinned_versions() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let requirements = include_str!("requirements.txt").lines().map(str::trim).filter(|line| !line.is_empty());
    let script = "import sys; from importlib.metadata import version; print(version(sys.argv[1]), end='')";
    for requirement in requirements {
        let (name, version) = requirement.split_once("==").expect("a line of requirements.txt has no pinned version");
        assert_eq!(python.run(script, &[name]).expect("failed to run Python"), version, "{name}");
    }
}
