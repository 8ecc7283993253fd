//! The unmodified py-consul 1.8.0 against a server, starting with the ACL bootstrap, and against an agent.

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    foreign::Python,
    platform::Platform,
    server::{Server, Start},
};
use serde_json::json;

#[test]
fn py_consul_manages_acls_and_intentions_gets_leaves_and_uses_blocking_queries() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut server = Server::new("a", directory.path());
    server.flags.push("--without-recovery".into());
    server.start(Start::Bootstrap);
    server.wait_until_ready();

    let port = server.http.port().to_string();
    let raft = server.raft.to_string();
    let secret = python
        .run(concat!(include_str!("py_consul_common.py"), include_str!("py_consul.py")), &["127.0.0.1", &port, &raft])
        .unwrap();

    let status = server.status(&secret).expect("failed to read the status with the bootstrap token");
    assert_eq!(status["Leader"]["NodeName"], "a", "{status}");
    assert!(!server.log().contains("panicked"), "{}", server.log());
}

#[test]
fn py_consul_creates_auth_methods_and_binding_rules_and_logs_in() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let cluster = Cluster::form(1);
    let platform = Platform::new();
    let port = cluster.any().http.port().to_string();
    let [web, other] = ["shop", "other"].map(|team| platform.token(json!({ "name": "web", "team": team })));

    let arguments = ["127.0.0.1", &port, &cluster.token, &platform.public_key, &web, &other];
    let script = concat!(include_str!("py_consul_common.py"), include_str!("py_consul_logins.py"));
    assert_eq!(python.run(script, &arguments).unwrap(), "good");
    assert!(!cluster.any().log().contains("panicked"), "{}", cluster.any().log());
}

#[test]
fn py_consul_gets_roots_leaves_and_verdicts_from_an_agent() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut agent = Agent::new("n1", directory.path());
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();

    let agent_port = agent.http.port().to_string();
    let server_port = cluster.any().http.port().to_string();
    let arguments = ["127.0.0.1", &agent_port, &server_port, &cluster.token];
    assert_eq!(
        python
            .run(concat!(include_str!("py_consul_common.py"), include_str!("py_consul_agent.py")), &arguments)
            .unwrap(),
        "good"
    );
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}
