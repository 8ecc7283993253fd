//! A secondary whose first join was interrupted completes it with a new federation token.

use std::{fs, time::Duration};

use carrack_tests::{
    cluster::Cluster,
    http::runtime,
    server::{Server, Start},
    wait,
};
use tempfile::TempDir;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

use super::Site;

/// The connections to the primary that a new secondary needs to initialize its data directory.
const UNTIL_INITIALIZED: usize = 1;
/// The connections that it needs to bootstrap. The next one requests admission.
const UNTIL_BOOTSTRAPPED: usize = 2;
const TRUST_DOMAIN: &str = "--trust-domain=example.org";

fn create_token(primary: &Cluster, flags: &[&str]) -> String {
    let arguments = [&["federation", "token", "--datacenter=dc2", "--format=json"], flags].concat();
    let created = primary.carrack(&arguments).expect_json();

    created["Token"].as_str().expect("the output has no token").to_owned()
}

/// Creates a token whose address reaches the primary only for this number of `connections`.
fn interrupted_token(primary: &Cluster, connections: usize) -> String {
    let target = primary.any().grpc;
    let listener = runtime().block_on(TcpListener::bind("127.0.0.1:0")).expect("failed to bind a loopback port");
    let address = listener.local_addr().expect("the listener has no address");

    runtime().spawn(async move {
        for _ in 0..connections {
            let (mut client, _) = listener.accept().await.expect("failed to accept a connection");
            let mut upstream = TcpStream::connect(target).await.expect("failed to connect to the primary");
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut upstream).await });
        }

        // Keep the port, so that no other test's server receives the retries.
        while listener.accept().await.is_ok() {}
    });

    create_token(primary, &[&format!("--external-address={address}")])
}

fn new_secondary(directory: &TempDir) -> Server {
    let mut server = Server::new("x", directory.path());
    server.flags = vec!["--without-recovery".into()];
    server
}

fn restart(server: &mut Server, token: &str) {
    server.kill();
    server.start(Start::BootstrapSecondary(token));
}

fn stored_token(server: &Server) -> Option<Vec<u8>> {
    fs::read(server.data_directory().join("keys/federation.token")).ok()
}

#[track_caller]
fn wait_for_log(server: &Server, text: &str) {
    wait::until(text, || wait::holds(server.log().contains(text), || server.log_tail()));
}

#[test]
fn before_bootstrap_only_a_valid_token_replaces_the_stored_one() {
    let primary = Cluster::builder(1).flags(&[TRUST_DOMAIN]).form();
    let expired = create_token(&primary, &["--ttl=1s"]);
    let expired_by = wait::now() + Duration::from_secs(2);
    let other_primary = Cluster::builder(1).flags(&[TRUST_DOMAIN, "--datacenter=other"]).form();
    let other_domain = Cluster::form(1);

    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut secondary = new_secondary(&directory);
    secondary.start(Start::BootstrapSecondary(&interrupted_token(&primary, UNTIL_INITIALIZED)));
    assert!(!secondary.wait_for_exit().success());
    let stored = stored_token(&secondary).expect("the token was not stored");

    wait::until("the short-lived token to expire", || wait::holds(wait::now() > expired_by, String::new));

    for (token, reason) in [
        (expired, "expired"),
        (primary.federation_token("dc3"), "the token is for datacenter `dc3`"),
        (other_primary.federation_token("dc2"), "the token is from another primary"),
        (other_domain.federation_token("dc2"), "the token is for the trust domain"),
    ] {
        restart(&mut secondary, &token);
        assert!(!secondary.wait_for_exit().success());

        assert!(secondary.log().contains(reason), "{}", secondary.log_tail());
        assert!(!secondary.log().contains(&token));
        assert_eq!(stored_token(&secondary).as_ref(), Some(&stored));
    }

    restart(&mut secondary, &primary.federation_token("dc2"));
    secondary.wait_until_ready();
}

#[test]
fn after_bootstrap_a_new_token_joins_the_same_primary_under_its_new_server_ca() {
    let primary = Cluster::builder(1).flags(&[TRUST_DOMAIN]).form();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut secondary = new_secondary(&directory);
    secondary.start(Start::BootstrapSecondary(&interrupted_token(&primary, UNTIL_BOOTSTRAPPED)));
    wait_for_log(&secondary, "has not finished joining");
    primary.carrack(&["ca", "rotate", "--server-ca"]).expect_output();

    let same_name = Cluster::builder(1).flags(&[TRUST_DOMAIN]).form();
    restart(&mut secondary, &same_name.federation_token("dc2"));
    wait_for_log(&secondary, "the token is from another primary");

    wait::until("the previous server CA root to be removed", || {
        let status = primary.client().read("/v1/carrack/ca")?;
        wait::holds(status["ServerRoots"].as_array().map(Vec::len) == Some(1), || status.to_string())
    });
    let token = primary.federation_token("dc2");
    restart(&mut secondary, &token);
    secondary.wait_until_ready();
    wait::until("the old token to be deleted", || wait::holds(stored_token(&secondary).is_none(), String::new));

    // A supervisor resends the used token.
    restart(&mut secondary, &token);
    wait_for_log(&secondary, "the token was already used");
    secondary.wait_until_ready();
    assert!(!secondary.log().contains("empty data"), "{}", secondary.log_tail());
}

#[test]
fn all_servers_may_restart_with_the_new_token() {
    let primary = Cluster::form(1);
    let mut site = Site::new(3, &["--datacenter=dc2"]);
    let flag = format!("--join-primary=@{}", site.path("federation-token"));
    site.servers.iter_mut().for_each(|server| server.flags.push(flag.clone()));

    site.write("federation-token", &interrupted_token(&primary, UNTIL_BOOTSTRAPPED));
    site.start_all();
    wait::until("the join to fail", || {
        let logs: String = site.servers.iter().map(Server::log).collect();
        wait::holds(logs.contains("cannot reach any server listed in the federation token"), || logs)
    });

    site.servers.iter_mut().for_each(Server::kill);
    site.write("federation-token", &primary.federation_token("dc2"));
    site.start_all();
    site.wait_for_voters(&primary.token);
}
