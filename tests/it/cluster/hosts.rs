//! Servers and agents on ordinary hosts: interrupted first starts, IPv6, shutdowns, clones and load balancers.

use std::{fs, path::Path};

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    command::Carrack,
    directory::copy_directory,
    ports::free_address,
    server::{Server, Start},
    wait,
};
use tempfile::TempDir;

/// Counts the entries of a data directory and of its key store.
fn entry_count(directory: &Path) -> usize {
    [directory, &directory.join("keys")].into_iter().flat_map(fs::read_dir).flatten().count()
}

/// Polls until the directory has `count` entries, or returns `false` if the file `last` appears first. It never sleeps,
/// because a first start writes its files within milliseconds.
fn reaches_entry_count(directory: &Path, count: usize, last: &str) -> bool {
    let start = wait::now();
    while !directory.join(last).exists() {
        assert!(start.elapsed().as_secs() < 120, "the file {last} was not written within 120 s");
        if entry_count(directory) >= count {
            return true;
        }
        std::thread::yield_now();
    }
    false
}

#[test]
fn a_server_that_is_killed_after_any_write_of_its_first_start_starts_again() {
    for count in 1.. {
        let directory = TempDir::new().expect("failed to create a temporary directory");
        let mut server = Server::new("a", directory.path());
        server.flags = vec!["--without-recovery".into()];

        server.start(Start::Bootstrap);
        let has_more = reaches_entry_count(&server.data_directory(), count, "identity.toml");
        server.kill();

        server.start(Start::Bootstrap);
        server.wait_until_ready();

        if !has_more {
            break;
        }
    }
}

#[test]
fn an_agent_that_is_killed_after_any_write_of_its_first_start_starts_again() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().expect("failed to create a temporary directory");

    for count in 1.. {
        let name = format!("host-{count}");
        let mut agent = Agent::new(&name, directory.path());
        let token = cluster.agent_token(&name);

        agent.start(Some(&token));
        let has_more = reaches_entry_count(&agent.data_directory(), count, "agent.toml");
        agent.kill();

        agent.start(Some(&token));
        agent.wait_until_ready();
        for client in [agent.client(), cluster.any().client()] {
            for path in ["/livez", "/readyz", "/metrics"] {
                assert_eq!(client.send("HEAD", path, None).expect("the HTTP request failed").status, 200, "{path}");
            }
        }

        if !has_more {
            break;
        }
    }
}

#[test]
fn a_stopping_leader_transfers_leadership() {
    let mut cluster = Cluster::form(3);
    cluster.wait_until_caught_up();
    let old = cluster.leader();
    let server = cluster.server(&old);
    let logged = server.log().len();

    assert!(server.stop().success());

    let log = &server.log()[logged..];
    assert!(log.contains("the datacenter has a new leader"), "{log}");
}

#[test]
fn a_clone_of_a_running_server_is_excluded_instead_of_the_original() {
    let mut cluster = Cluster::form(3);
    let directory = TempDir::new().expect("failed to create a temporary directory");
    cluster.wait_until_all_issue();
    cluster.wait_until_caught_up();

    let name = cluster.followers().remove(0);
    let original = cluster.server(&name);
    let mut clone = Server::new(&name, directory.path());
    original.pause();
    copy_directory(&original.data_directory(), &clone.data_directory());
    original.resume();

    clone.start(Start::Again);
    wait::until("the clone to be refused", || {
        let ready = clone.client().send("GET", "/readyz", None)?;
        cluster.carrack(&["acl", "token", "create", "--service-identity", "web"]).output_or_reason()?;
        wait::holds(ready.body.contains("or is running twice"), || format!("{}\n{}", ready.body, clone.log_tail()))
    });
    cluster.server(&name).wait_until_ready();
}

#[test]
fn only_a_new_server_that_advertises_ipv6_listens_on_it() {
    let validation_errors = |directory: &Path, flags: &[&str]| {
        let command = ["config", "validate", "--data-dir", directory.to_str().expect("the path is not UTF-8")];
        let conflict = ["--listen-metrics", "127.0.0.1:8300"];
        // Cause a port conflict with the Raft listener, because the error reveals that listener's address.
        Carrack::new([&command[..], &conflict, flags].concat()).run().errors
    };
    let cluster = Cluster::form(1);
    let empty = TempDir::new().expect("failed to create a temporary directory");
    let secret = empty.path().join("secret").display().to_string();

    for (directory, flags, listener) in [
        (empty.path(), &["--advertise-address", "[2001:db8::1]"][..], "([::]:8300)"),
        (empty.path(), &["--advertise-address", "192.0.2.1"], "(0.0.0.0:8300)"),
        (empty.path(), &["--advertise-address", "192.0.2.1", "--listen-address", "[::]"], "([::]:8300)"),
        (&cluster.any().data_directory(), &["--advertise-address", "2001:db8::1"], "(0.0.0.0:8300)"),
    ] {
        let errors = validation_errors(directory, flags);
        assert!(errors.contains(listener) && !errors.contains("advertise.address"), "{flags:?}: {errors}");
    }

    // `localhost` must not make the server advertise the loopback address while another server's name does not resolve.
    let errors =
        validation_errors(empty.path(), &["--join-secret-file", &secret, "--server-address", "localhost,b..invalid"]);
    assert!(errors.contains("cannot determine which address to advertise"), "{errors}");
}

#[test]
fn a_trust_domain_that_go_cannot_parse_needs_an_override() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let mut server = Server::new("a", directory.path());
    server.flags = vec!["--without-recovery".into(), "--trust-domain=example.org.".into()];

    server.start(Start::Bootstrap);
    assert!(!server.wait_for_exit().success() && server.log().contains("trailing"), "{}", server.log());

    server.flags.push("--bootstrap-any-trust-domain".into());
    server.start(Start::Bootstrap);
    server.wait_until_ready();

    server.stop();
    server.flags.pop();
    server.start(Start::Again);
    server.wait_until_ready();
}

#[test]
fn the_leader_reports_a_server_that_cannot_reach_its_advertised_address() {
    let mut cluster = Cluster::form(1);
    let leader = cluster.server("a");
    leader.stop();

    // Move the leader's Raft port, so that the joining server cannot reach it at the former address either.
    leader.raft = free_address();
    leader.advertised_raft_and_grpc = Some((free_address(), leader.grpc));
    leader.start(Start::Again);
    leader.wait_until_ready();

    cluster.start_joining("b");
    wait::until("the status to report that issuance fails on b", || {
        let problems = cluster.servers[0].carrack(&cluster.token, &["status", "--quiet"]).output;
        wait::holds(problems.contains("on server b, issuance fails"), || problems)
    });
}

#[test]
fn a_follower_confirms_its_own_removal() {
    let mut cluster = Cluster::form(3);
    cluster.wait_until_caught_up();
    let name = cluster.followers().remove(0);
    let token = cluster.token.clone();

    cluster.server(&name).carrack(&token, &["members", "remove", &name]).expect_output();
}
