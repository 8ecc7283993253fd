//! `ca rotate --watch` does not wait for certificates that have lost their holder, but their root stays trusted.

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    json::{elements, text},
    leaf::{expect_leaf, leaf_path},
    roots,
    server::Start,
    tokens, wait,
};
use tempfile::TempDir;

use super::{is_in_bundle, read, rotate_and_watch};

fn restart(agent: &mut Agent) {
    assert!(agent.stop(), "{}", agent.log());
    agent.start(None);
    agent.wait_until_ready();
}

#[track_caller]
fn assert_retired_with_unattended(cluster: &Cluster, root_id: &str, count: u64) {
    assert!(is_in_bundle(cluster, root_id), "the root was pruned although it has valid certificates");

    let status = read(cluster, "/v1/carrack/ca");
    let root = elements(&status["Roots"]).iter().find(|root| root["ID"] == root_id).expect("the root is not listed");
    assert_eq!(root["Phase"], "retired", "{root}");
    assert_eq!(root["UnattendedLeaves"], count, "{root}");
}

#[test]
fn watch_returns_after_a_token_is_deleted_and_an_agent_and_a_server_restart() {
    let directory = TempDir::new().unwrap();
    let mut cluster = Cluster::form(1);
    let old_root = roots::active_id(&cluster);

    read(&cluster, &leaf_path("restarted-server"));
    cluster.server("a").stop();
    cluster.server("a").start(Start::Again);
    cluster.server("a").wait_until_ready();

    let mut agent = Agent::join(&cluster, "host", directory.path());
    expect_leaf(&agent.client().with_token(&cluster.token), "restarted-agent");
    restart(&mut agent);

    let token = tokens::create_with_cli(&cluster, &["--service-identity", "deleted-token"]);
    expect_leaf(&agent.client().with_token(tokens::secret(&token)), "deleted-token");
    cluster.carrack(&["acl", "token", "delete", text(&token["AccessorID"])]).expect_output();

    // The agent still renews this certificate, so the command must wait for it.
    expect_leaf(&agent.client().with_token(&cluster.token), "attended");

    let output = rotate_and_watch(&cluster);
    for service in ["restarted-server", "restarted-agent", "deleted-token"] {
        assert!(output.contains(&format!("/svc/{service}")), "{service} is not listed:\n{output}");
    }
    assert_retired_with_unattended(&cluster, &old_root, 3);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn watch_returns_with_more_than_a_thousand_unattended_certificates() {
    const CERTIFICATES: u64 = 1_010;

    let directory = TempDir::new().unwrap();
    let cluster = Cluster::form(1);
    let old_root = roots::active_id(&cluster);

    let mut agent = Agent::join(&cluster, "host", directory.path());
    let client = agent.client().with_token(&cluster.token);
    for number in 0..CERTIFICATES {
        wait::until("a certificate", || client.read(&leaf_path(&format!("service-{number}"))));
    }
    restart(&mut agent);

    rotate_and_watch(&cluster);
    assert_retired_with_unattended(&cluster, &old_root, CERTIFICATES);
}
