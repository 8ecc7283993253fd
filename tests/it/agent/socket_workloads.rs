//! The settings and the feature level that the identification of pods and systemd units needs.

use std::fs;

use carrack_tests::{
    agent::Agent,
    command::expect_failure,
    kubernetes::Kubernetes,
    server::{Server, Start},
    wait,
};
use flate2::read::GzDecoder;
use serde_json::json;

#[test]
fn rules_for_units_and_node_agent_accounts_wait_for_feature_level_4() {
    let scratch = tempfile::tempdir().unwrap();
    let mut server = Server::new("a", scratch.path());
    let home = scratch.path().join("a");
    tar::Archive::new(GzDecoder::new(&include_bytes!("../../stored/format-3.tar.gz")[..])).unpack(&home).unwrap();
    let token = fs::read_to_string(home.join("token")).unwrap().trim().to_owned();
    server.start(Start::Again);

    let create_rule = |selector: &str, name: &str| {
        let command = ["acl", "binding-rule", "create", "--method=unix", "--bind-type=service"];
        server.carrack(&token, &[&command[..], &["--selector", selector, "--bind-name", name]].concat())
    };

    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let put_method = |account: &str| {
        let config = json!({
            "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer,
            "NodeAgentAccounts": [account],
        });
        let method = json!({ "Name": "nodes", "Type": "kubernetes", "Config": config });
        server.client().with_token(&token).send("PUT", "/v1/acl/auth-method", Some(&method)).unwrap().body
    };

    wait::until("a rule without a unit", || create_rule("unix.user == \"systemd.unit\"", "web").output_or_reason());
    expect_failure(&create_rule("systemd.unit != \"a.service\"", "web"), "upgrade finish");
    expect_failure(&create_rule("", "${systemd.unit}"), "upgrade finish");
    assert!(put_method("carrack/agent").contains("upgrade finish"));

    wait::until("the upgrade to finish", || {
        server.carrack(&token, &["upgrade", "finish"]).output_or_reason()?;
        create_rule("systemd.unit != \"a.service\"", "web").output_or_reason()
    });
    assert!(put_method("agent").contains("NAMESPACE/NAME"));
    assert!(put_method("carrack/agent").contains("lacks the cluster-wide permission to get pods and list pods"));

    kubernetes.allow("carrack", "reviewer", &["get pods", "list pods"]);
    assert!(put_method("carrack/agent").contains(r#""NodeAgentAccounts":["carrack/agent"]"#));
}

#[test]
fn an_agent_refuses_to_combine_one_identity_for_all_callers_with_their_identification() {
    let scratch = tempfile::tempdir().unwrap();
    for flag in ["--socket-pod-auth-method=k8s", "--socket-systemd-units", "--socket-allowed-cgroup=/"] {
        let mut agent = Agent::new("agent", scratch.path());
        let socket = format!("--listen-socket={}", scratch.path().join("socket").display());
        agent.flags = vec![socket, "--socket-bearer-token-file=token".into(), flag.into()];
        expect_failure(&agent.run_until_exit(None), "cannot also identify pods or units");
    }
}

#[test]
fn an_agent_refuses_to_start_with_an_invalid_cgroup_path() {
    let scratch = tempfile::tempdir().unwrap();
    let socket = format!("--listen-socket={}", scratch.path().join("socket").display());

    for (path, reason) in
        [("system.slice", "must start with"), ("/sys/fs/cgroup/a", "mount point"), ("/a/*", "`*`"), ("", "is empty")]
    {
        let mut agent = Agent::new("agent", scratch.path());
        agent.flags = vec![socket.clone(), format!("--socket-allowed-cgroup={path}")];
        expect_failure(&agent.run_until_exit(None), reason);
    }
}
