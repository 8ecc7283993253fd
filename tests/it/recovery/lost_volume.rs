//! A systemd unit or a container always restarts with the same flags. If its volume is lost, `--bootstrap` must not
//! create a second CA.

use carrack_tests::{
    cluster::Cluster,
    command::Carrack,
    ports::free_address,
    server::{Server, Start},
    wait,
};

fn bootstrap_with_peer(server: &mut Server, other: &str) {
    server.flags.extend(["--server-address".into(), other.into(), "--without-recovery".into()]);
    server.start(Start::Bootstrap);
}

#[test]
fn a_server_that_lost_its_volume_does_not_bootstrap_a_second_ca() {
    let cluster = Cluster::form(1);
    let scratch = tempfile::tempdir().expect("failed to create a temporary directory");

    let mut lost = Server::new("lost", scratch.path());
    bootstrap_with_peer(&mut lost, &cluster.servers[0].grpc.to_string());
    wait::until("the bootstrap to be refused", || {
        wait::holds(lost.log().contains("would create a second CA with that name"), || lost.log_tail())
    });
    assert!(lost.log().contains("`carrack members remove`"), "{}", lost.log_tail());

    let mut alone = Server::new("alone", scratch.path());
    let unreachable_peer = free_address().to_string();
    bootstrap_with_peer(&mut alone, &unreachable_peer);
    wait::until("the server to log why it is not bootstrapping yet", || {
        wait::holds(alone.log().contains("not bootstrapping yet"), || alone.log_tail())
    });
    assert!(alone.log().contains(&unreachable_peer), "{}", alone.log_tail());
    assert!(
        !alone.data_directory().join("server-ca.pem").exists(),
        "the server created a CA while its peer was unreachable"
    );
}

#[test]
fn the_node_name_is_read_from_the_data_directory() {
    let cluster = Cluster::form(1);
    let directory = cluster.servers[0].data_directory().display().to_string();

    let output = Carrack::new(["config", "show", "--listen-address", "127.0.0.1", "--data-dir", &directory])
        .run()
        .expect_output();

    let name = format!("node_name = \"{}\"", cluster.servers[0].name);
    assert!(output.contains(&name), "{name} is missing from the output: {output}");
}
