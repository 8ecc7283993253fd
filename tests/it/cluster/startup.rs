//! Restarts and joins: recorded addresses, the directory lock, settings without effect, and the advice in startup
//! errors.

use std::net::Ipv4Addr;

use carrack_tests::{
    cluster::Cluster,
    command::Carrack,
    ports::free_address,
    server::{Server, Start},
    wait,
};
use tempfile::TempDir;

#[track_caller]
fn wait_for_log(server: &Server, text: &str) {
    wait::until(text, || wait::holds(server.log().contains(text), || server.log_tail()));
}

fn set_flags(server: &mut Server, flags: &[&str]) {
    server.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
}

#[test]
fn a_server_restarts_with_its_recorded_address_unless_its_port_changed() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut server = Server::new("a", directory.path());
    for address in [&mut server.raft, &mut server.grpc, &mut server.wan] {
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }

    set_flags(&mut server, &["--without-recovery", "--advertise-address", "localhost"]);
    server.start(Start::Bootstrap);
    server.wait_until_ready();
    server.kill();

    set_flags(&mut server, &[]);
    server.start(Start::Again);
    server.wait_until_ready();
    let recorded = format!("localhost:{}", server.raft.port());
    wait_for_log(&server, &recorded);
    server.stop();

    server.raft.set_port(free_address().port());
    server.start(Start::Again);
    assert!(!server.wait_for_exit().success());
    wait_for_log(
        &server,
        &format!("this server is recorded at {recorded} in the cluster membership, but now listens on port"),
    );
}

#[test]
fn a_restart_waits_for_the_lock_of_a_process_that_is_exiting() {
    let mut cluster = Cluster::form(1);
    let server = cluster.server("a");
    server.kill();

    let lock = std::fs::File::open(server.data_directory().join("lock")).expect("failed to open the lock file");
    lock.lock().expect("failed to lock the data directory");
    server.start(Start::Again);
    wait_for_log(server, "waiting for another process to release the data directory");

    lock.unlock().expect("failed to unlock the data directory");
    server.wait_until_ready();
}

#[test]
fn a_restart_warns_about_tokens_and_settings_without_effect() {
    let mut cluster = Cluster::form(1);
    let token = cluster.join_token("b");
    let server = cluster.server("a");
    assert!(!server.log().contains("has no effect"), "{}", server.log_tail());

    server.stop();
    set_flags(server, &["--trust-domain", "other.example", "--leaf-cert-ttl", "2h", "--halt-staleness-max", "1h"]);
    server.start(Start::Join(&token));

    for text in [
        "the join token (--join) has no effect",
        "trust_domain (--trust-domain) has no effect: the configured value is `other.example`",
        "ca.leaf_cert_ttl (--leaf-cert-ttl) has no effect: this setting applies only at bootstrap",
        "ca.halt_staleness_max (--halt-staleness-max) has no effect: this setting applies only in a secondary",
    ] {
        wait_for_log(server, text);
    }
    server.stop();

    set_flags(server, &["--datacenter", "dc9"]);
    server.start(Start::Again);
    assert!(!server.wait_for_exit().success());
    wait_for_log(server, "datacenter is set to `dc9`, but the data directory has the datacenter `dc1`");
}

#[test]
fn a_secondary_joins_through_server_address_when_the_tokens_address_is_unreachable() {
    let primary = Cluster::builder(1).flags(&["--advertise-grpc", &free_address().to_string()]).form();
    let token = primary.federation_token("dc2");

    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut secondary = Server::new("b", directory.path());
    set_flags(&mut secondary, &["--without-recovery", "--server-address", &primary.any().grpc.to_string()]);
    secondary.start(Start::BootstrapSecondary(&token));
    secondary.wait_until_ready();

    primary.carrack(&["federation", "remove", "dc2"]).expect_output();
    wait::until("the secondary to report its removal", || {
        let status = secondary.carrack(&primary.token, &["status"]).output;
        wait::holds(status.contains("removed from the federation") && !status.contains("--server-address"), || status)
    });
}

#[test]
fn a_token_of_a_different_cluster_gets_no_advice_about_the_network() {
    let mut issuing = Cluster::form(1);
    let other = Cluster::form(1);
    let token = issuing.agent_token("n1");
    issuing.server("a").stop();

    let directory = TempDir::new().expect("failed to create a temporary directory");
    let data = directory.path().join("data").display().to_string();
    let http = free_address().to_string();
    let wrong = other.any().grpc.to_string();
    let flags = ["agent", "--data-dir", &data, "--listen-http", &http, "--join", &token, "--server-address", &wrong];
    let errors = Carrack::new(flags).run().errors;

    assert!(errors.contains("no server could be verified") && errors.contains("different cluster"), "{errors}");
}

#[test]
fn a_new_secondary_never_rejects_a_valid_token_while_it_starts() {
    let directory = TempDir::new().unwrap();
    let primary = Cluster::form(1);

    let mut secondary = Server::new("a", directory.path());
    set_flags(&mut secondary, &["--without-recovery", "--datacenter", "dc2"]);
    secondary.start(Start::BootstrapSecondary(&primary.federation_token("dc2")));

    let client = secondary.client().with_token(&primary.token);
    wait::until("the secondary to accept the token", || {
        let response = client.send("GET", "/v1/carrack/status", None)?;
        assert_ne!(response.status, 403, "{}", response.body);
        wait::holds(response.status == 200, || response.body.clone())
    });
}
