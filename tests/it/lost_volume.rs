//! A unit or a container starts the same command line each time. Where its volume is lost, `--bootstrap` must not make
//! a second CA.

use carrack_tests::{
    cluster::Cluster,
    command::Carrack,
    ports::free_address,
    server::{Server, Start},
    wait,
};

fn bootstrap_beside(server: &mut Server, other: &str) {
    server.flags.extend(["--server-address".into(), other.into(), "--without-recovery".into()]);
    server.start(Start::Bootstrap);
}

#[test]
fn a_server_that_has_lost_its_volume_begins_nothing_beside_its_datacenter() {
    let cluster = Cluster::form(1);
    let place = tempfile::tempdir().expect("a temporary directory can be made");
    let mut lost = Server::new("lost", place.path());
    bootstrap_beside(&mut lost, &cluster.servers[0].grpc.to_string());
    wait::until("it to be refused", || {
        wait::holds(lost.log().contains("would create a second CA with that name"), || lost.log_tail())
    });
    assert!(lost.log().contains("`carrack members remove`"), "{}", lost.log_tail());

    let mut alone = Server::new("alone", place.path());
    let nobody = free_address().to_string();
    bootstrap_beside(&mut alone, &nobody);
    wait::until("it to say what it waits for", || {
        wait::holds(alone.log().contains("not bootstrapping yet"), || alone.log_tail())
    });
    assert!(alone.log().contains(&nobody), "{}", alone.log_tail());
    assert!(!alone.data_directory().join("server-ca.pem").exists(), "a CA has begun");
}

#[test]
fn a_server_is_called_what_its_data_directory_calls_it() {
    let cluster = Cluster::form(1);
    let directory = cluster.servers[0].data_directory().display().to_string();
    let shown = Carrack::new(["config", "show", "--listen-address", "127.0.0.1", "--data-dir", &directory])
        .run()
        .expect_output();
    let name = format!("node_name = \"{}\"", cluster.servers[0].name);
    assert!(shown.contains(&name), "{name} is not in: {shown}");
}
