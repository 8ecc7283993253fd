//! An absent agent is reported only if it is harmed, and `agent.remove_after` removes it.

use std::fs;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    file_program::FileProgram,
    server::{Server, Start},
    status::problem_messages,
    wait,
};
use tempfile::TempDir;

use super::{
    ACCEPTS_REVOKED, REJECTS_VALID, handshake, issue_peer, read, rotate_and_watch, wait_until_cleared,
    wait_until_renewed, wait_until_reported,
};

const STOPPED: &str = "agent/stopped";

/// Writes a server configuration that sets `agent.remove_after`, and returns the flag that selects it.
fn configure_removal(directory: &TempDir, duration: &str) -> String {
    let path = directory.path().join("server.toml");
    fs::write(&path, format!("[agent]\nremove_after = '{duration}'\n")).expect("failed to write the configuration");
    format!("--config={}", path.display())
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_stopped_agent_is_reported_only_after_it_misses_a_second_rotation() {
    let cluster = Cluster::form(1);
    let program = FileProgram::new("web");
    let mut agent = program.start_agent(&cluster, "stopped");
    wait_until_renewed(&cluster, &program);
    agent.kill();

    // This rotation waits 60 s for the agent. A harmed party would be reported 10 s after its disconnection.
    rotate_and_watch(&cluster);
    assert_eq!(handshake(&issue_peer(&cluster, "after-one"), &program), Ok(()));
    assert_eq!(problem_messages(&cluster, REJECTS_VALID), "");
    assert_eq!(problem_messages(&cluster, ACCEPTS_REVOKED), "");

    let plan = cluster.carrack(&["ca", "rotate", "--plan"]).expect_output();
    assert!(plan.contains(STOPPED), "{plan}");

    rotate_and_watch(&cluster);
    assert!(handshake(&issue_peer(&cluster, "after-two"), &program).is_err());
    wait_until_reported(&cluster, REJECTS_VALID, &[STOPPED]);

    cluster.carrack(&["ca", "dismiss", "--party", STOPPED]).expect_output();
    wait_until_cleared(&cluster, REJECTS_VALID, STOPPED);

    // The dismissal ends when the agent reconnects, and its program still has the old roots.
    program.block_on_new_roots();
    agent.start(None);
    wait_until_reported(&cluster, REJECTS_VALID, &[STOPPED]);

    program.unblock();
    wait_until_cleared(&cluster, REJECTS_VALID, STOPPED);
    assert_eq!(handshake(&issue_peer(&cluster, "after-return"), &program), Ok(()));
}

#[test]
#[ignore = "run by .ci/full slow"]
fn remove_after_removes_only_the_disconnected_agent() {
    let directory = TempDir::new().unwrap();
    let cluster = Cluster::builder(1).flags(&[&configure_removal(&directory, "1m")]).form();
    let _running = Agent::join(&cluster, "running-host", directory.path());
    let mut stopped = Agent::join(&cluster, "stopped-host", directory.path());

    let list_agents = || read(&cluster, "/v1/carrack/agents").to_string();
    assert!(list_agents().contains("stopped-host"));

    stopped.kill();
    wait::until_within("the removal of the agent", wait::DEFAULT_TIMEOUT * 2, || {
        let agents = list_agents();
        assert!(agents.contains("running-host"), "a connected agent was removed: {agents}");
        wait::holds(!agents.contains("stopped-host"), || agents)
    });
}

#[test]
fn remove_after_must_be_at_least_one_minute() {
    let directory = TempDir::new().unwrap();
    let mut server = Server::new("a", directory.path());
    server.flags = vec!["--without-recovery".into(), configure_removal(&directory, "59s")];

    server.start(Start::Bootstrap);
    assert!(!server.wait_for_exit().success());

    let log = server.log();
    assert!(log.contains("remove_after") && log.contains("1m"), "{log}");
}
