//! The settings that the identification of pods and systemd units needs.

use carrack_tests::{agent::Agent, cluster::Cluster, command::expect_failure, kubernetes::Kubernetes};
use serde_json::json;

#[test]
fn node_agent_accounts_need_a_reviewer_that_may_read_pods() {
    let cluster = Cluster::builder(1).form();
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let put_method = |account: &str| {
        let config = json!({
            "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer,
            "NodeAgentAccounts": [account],
        });
        let method = json!({ "Name": "nodes", "Type": "kubernetes", "Config": config });
        cluster.client().send("PUT", "/v1/acl/auth-method", Some(&method)).unwrap().body
    };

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
