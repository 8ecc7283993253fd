//! A majority of servers is permanently lost, with no backup. The last server recovers alone from its data directory,
//! following `docs/runbooks/lost-quorum.md`.

use std::fs;

use carrack_tests::{
    audit,
    cluster::Cluster,
    ports::free_address,
    server::{Server, Start},
    wait,
};
use serde_json::Value;

/// Waits until a server serves its Raft and gRPC ports. `/livez` succeeds before these ports are bound.
#[track_caller]
fn wait_until_listening(server: &Server) {
    wait::until(&format!("{} to listen", server.name), || {
        let ready = server.client().send("GET", "/readyz", None)?;
        wait::holds(!ready.body.contains("this server is starting"), || ready.body.clone())
    });
}

#[test]
fn the_last_server_recovers_alone_once_and_new_servers_join_it() {
    let mut cluster = Cluster::form(3);
    let token = cluster.token.clone();
    cluster.any().carrack(&token, &["intention", "create", "web", "db", "--allow"]).expect_output();
    cluster.wait_until_caught_up();

    for name in ["a", "b", "c"] {
        cluster.server(name).stop();
    }
    let marker = cluster.server("c").data_directory().join("go-on-alone");
    fs::write(&marker, "").expect("failed to write the file");

    // Recovery must be refused while a supposedly lost server is running.
    cluster.server("b").start(Start::Again);
    wait_until_listening(cluster.server("b"));
    cluster.server("c").start(Start::Again);
    assert!(!cluster.server("c").wait_for_exit().success());
    let log = cluster.server("c").log();
    assert!(log.contains("so it is not lost: stop it permanently first"), "{log}");
    cluster.server("b").kill();

    for name in ["a", "b"] {
        cluster.server(name).wipe();
    }
    cluster.server("c").start(Start::Again);
    cluster.server("c").wait_until_ready();
    wait::until("the lost servers to be removed", || {
        let listed = cluster.servers[2].carrack(&token, &["members", "list", "--format", "json"]);
        let members: Option<Vec<Value>> = serde_json::from_str(&listed.output).ok();
        wait::holds(members.is_some_and(|members| members.len() == 1), || format!("{listed:?}"))
    });

    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");
    let leaf = scratch.path().display().to_string();
    cluster.servers[2].carrack(&token, &["leaf", "get", "web", "--out", &leaf]).expect_output();
    let intentions = cluster.servers[2].carrack(&token, &["intention", "list"]).expect_output();
    assert!(intentions.contains("web"), "{intentions}");
    wait::until("the go-on-alone file to be deleted", || {
        wait::holds(!marker.exists(), || "the file still exists".into())
    });

    cluster.servers.retain(|server| server.name == "c");
    audit::one(&cluster, &["--action", "cluster.recover"]);
    cluster.add("d");
    cluster.wait_until_voting("d");

    cluster.server("c").stop();
    cluster.server("c").start(Start::Again);
    cluster.server("c").wait_until_ready();
    let listed = cluster.server("c").carrack(&token, &["members", "list"]).expect_output();
    assert!(listed.lines().any(|row| row.split_whitespace().any(|cell| cell == "d")), "{listed}");
}

#[test]
fn recovery_is_refused_while_a_peer_responds_at_a_new_address() {
    let mut cluster = Cluster::form(2);
    cluster.kill_all();

    let moved = cluster.server("a");
    moved.raft = free_address();
    moved.grpc = free_address();
    moved.start(Start::Again);
    wait_until_listening(moved);
    let address = moved.grpc.to_string();

    let last = cluster.server("b");
    fs::write(last.data_directory().join("go-on-alone"), "").expect("failed to write the file");
    last.flags.extend(["--server-address".to_owned(), address.clone()]);
    last.start(Start::Again);

    assert!(!last.wait_for_exit().success());
    assert!(last.log().contains(&format!("reachable at {address}, so it is not lost")), "{}", last.log_tail());
}
