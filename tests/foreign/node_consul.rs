//! The unmodified npm package `consul`. It covers ACL bootstrap and the datacenter, server and agent endpoints.

use carrack_tests::{
    foreign::Node,
    server::{Server, Start},
};

#[test]
fn the_npm_package_bootstraps_and_finds_datacenters_and_servers() {
    let node = Node::with_clients().expect("failed to install the third-party clients");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut server = Server::new("a", directory.path());
    server.flags.push("--without-recovery".into());
    server.start(Start::Bootstrap);
    server.wait_until_ready();

    let arguments = [server.http.port().to_string(), server.raft.to_string()];
    let secret = node.run(include_str!("node_consul.js"), &arguments.each_ref().map(String::as_str)).unwrap();

    let status = server.status(&secret).expect("failed to read the status with the bootstrap token");
    assert_eq!(status["Leader"]["NodeName"], "a", "{status}");
    assert!(!server.log().contains("panicked"), "{}", server.log());
}
