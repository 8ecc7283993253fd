//! Key encryption with a wrapping key in a file: rolling migrations, refused starts, old data, and recovery.

use std::fs;

use carrack_tests::{
    backup::Operator,
    cluster::Cluster,
    command::{Carrack, expect_failure},
    key_encryption::{
        assert_no_key, expect_refused_start, migrate_under_load, plaintext_keys, set_wrapping_keys, write_wrapping_key,
    },
    needles::Needles,
    server::{Server, Start},
    status::{wait_for_problem, wait_until_resolved_on},
    wait,
};
use flate2::read::GzDecoder;
use tempfile::TempDir;

#[test]
fn revoking_a_server_warns_about_its_wrapping_key() {
    let secrets = TempDir::new().unwrap();
    let key = write_wrapping_key(&secrets.path().join("key"));
    let cluster = Cluster::builder(2).flags(&["--wrapping-key", &key]).form();

    let revoked = cluster.servers[0].carrack(&cluster.token, &["ca", "revoke", "--server", "b"]);
    assert!(revoked.code == Some(0) && revoked.errors.contains("a wrapping key (file)"), "{revoked:?}");
}

#[test]
fn three_servers_encrypt_their_keys_under_load_and_a_copy_of_a_disk_is_useless() {
    let secrets = TempDir::new().unwrap();
    let mut cluster = Cluster::form(3);
    let [first, second] = ["first", "second"].map(|name| write_wrapping_key(&secrets.path().join(name)));
    let needles = plaintext_keys(&mut cluster);

    migrate_under_load(&mut cluster, (&first, None));
    migrate_under_load(&mut cluster, (&second, Some(&first)));
    assert!(cluster.carrack(&["status"]).expect_output().contains("Key encryption"));

    // A running server keeps working without its wrapping key, and every server reports that it could not restart.
    let path = secrets.path().join("second");
    let moved = secrets.path().join("moved");
    fs::rename(&path, &moved).unwrap();
    wait_for_problem(&cluster, "wrapping_key_unavailable", "on server c, a restart would fail");
    cluster.carrack(&["ca", "rotate", "--watch"]).expect_output();

    cluster.kill_all();
    for server in &mut cluster.servers {
        assert_no_key(&server.data_directory(), &needles);
        expect_refused_start(server, ("off", None), "no wrapping key of the type `file` is configured");
        expect_refused_start(server, (&first, None), "contains a different key");
        expect_refused_start(server, (&second, None), "cannot read the wrapping key");
    }

    fs::rename(&moved, &path).unwrap();
    for server in &mut cluster.servers {
        set_wrapping_keys(server, (if server.name == "c" { &second } else { "off" }, Some(&second)));
        server.start(Start::Again);
    }
    cluster.servers.iter_mut().for_each(Server::wait_until_ready);

    wait_for_problem(&cluster, "keys_not_encrypted", "but these do not: a, b.");
    cluster.time_until_issuing("web");
    assert!(cluster.any().data_directory().join("keys/sealing.key").exists());
}

#[test]
fn the_keys_of_a_level_3_data_directory_are_encrypted_once_its_level_has_risen() {
    let scratch = TempDir::new().unwrap();
    let mut server = Server::new("a", scratch.path());
    let home = scratch.path().join("a");
    tar::Archive::new(GzDecoder::new(&include_bytes!("../../stored/format-3.tar.gz")[..])).unpack(&home).unwrap();
    let token = fs::read_to_string(home.join("token")).unwrap().trim().to_owned();
    let data = server.data_directory();
    let key = write_wrapping_key(&scratch.path().join("key"));
    let identity = || fs::read_to_string(data.join("identity.toml")).unwrap();
    let sealing_key = fs::read(data.join("keys/sealing.key")).unwrap();

    set_wrapping_keys(&mut server, (&key, None));
    server.start(Start::Again);
    server.wait_until_ready();

    wait_until_resolved_on(&server, &token, "keys_not_encrypted");
    assert_eq!(server.status(&token).unwrap()["Members"][0]["KeyEncryption"], "file");

    server.kill();
    // The format of the identity file records that the keys are encrypted.
    assert!(identity().contains("format = 2"), "{}", identity());
    assert_no_key(&data, &Needles::of_any_key());

    fs::rename(data.join("keys/keys.enc"), scratch.path().join("keys.enc")).unwrap();
    fs::write(data.join("keys/sealing.key"), sealing_key).unwrap();
    expect_refused_start(&mut server, (&key, None), "Plaintext key files are not accepted");
}

#[test]
fn a_backup_opens_without_the_wrapping_key_and_is_recovered_without_a_plaintext_key() {
    let operator = Operator::new();
    let [lost, new] = ["lost", "new"].map(|name| write_wrapping_key(&operator.directory().join(name)));
    let mut cluster =
        Cluster::builder(2).flags(&["--recovery-recipient", &operator.recipient, "--wrapping-key", &lost]).form();
    let backup = operator.save(&cluster, "dc1.snap");

    cluster.kill_all();
    fs::remove_file(operator.path("lost")).unwrap();
    let needles = Needles::of_any_key();
    cluster.servers.iter().for_each(|server| assert_no_key(&server.data_directory(), &needles));

    let mut server = Server::new("recovered", operator.directory());
    set_wrapping_keys(&mut server, (&lost, None));
    let recover = |server: &Server| server.recover_command(&backup, &operator.path("recovery.key")).run();
    expect_failure(&recover(&server), "cannot read the wrapping key");

    set_wrapping_keys(&mut server, (&new, None));
    let encrypted = recover(&server);
    assert!(encrypted.code == Some(0) && !encrypted.errors.contains("plaintext"), "{encrypted:?}");
    assert_no_key(&server.data_directory(), &needles);

    let plaintext = recover(&Server::new("unprotected", operator.directory()));
    assert!(plaintext.code == Some(0) && plaintext.errors.contains("are in plaintext"), "{plaintext:?}");

    let validate = |key: &str| {
        let data = server.data_directory().display().to_string();
        Carrack::new(["config", "validate", "--strict", "--data-dir", &data, "--wrapping-key", key]).run()
    };
    assert!(validate(&new).expect_output().contains("same file system"));
    expect_failure(&validate(&write_wrapping_key(&operator.directory().join("other"))), "a different key");

    server.start(Start::Again);
    cluster.servers = vec![server];
    cluster.time_until_issuing("web");
    cluster.carrack(&["ca", "rotate", "--watch"]).expect_output();
}

#[test]
fn config_init_generates_a_wrapping_key_and_never_replaces_one() {
    let scratch = TempDir::new().unwrap();
    let key = scratch.path().join("secrets/wrapping-key");
    let location = format!("file:{}", key.display());
    let init = |out: &str| {
        let flags = ["--out", out, "--server-address=a,b,c", "--without-recovery", "--wrapping-key", &location];
        Carrack::new([&["config", "init"], &flags[..]].concat()).directory(scratch.path()).run().expect_output();

        let config = format!("--config={out}/server.toml");
        let validate = ["config", "validate", "--strict", &config, "--advertise-address=localhost", "--data-dir=data"];
        Carrack::new(validate).directory(scratch.path()).run().expect_output();
        assert!(fs::read_to_string(scratch.path().join(out).join("server.toml")).unwrap().contains(&location));
        fs::read_to_string(&key).unwrap()
    };

    assert_eq!(init("first"), init("second"));
}

#[test]
fn a_sole_server_that_has_lost_its_wrapping_key_passes_the_ca_to_a_new_server() {
    let operator = Operator::new();
    let key_file = operator.directory().join("wrapping-key");
    let mut cluster = Cluster::builder(1).flags(&["--wrapping-key", &write_wrapping_key(&key_file)]).form();

    // Only the new server can use the replaced key.
    write_wrapping_key(&key_file);
    wait_for_problem(&cluster, "wrapping_key_unavailable", "keep the server running");

    operator.save(&cluster, "dc1.snap");
    cluster.add("b");
    wait::until("the removal of the old server", || {
        let output = cluster.servers[1].carrack(&cluster.token, &["members", "remove", "a"]).output_or_reason()?;
        wait::holds(output.contains("is removed"), || output)
    });

    cluster.kill_all();
    cluster.server("b").start(Start::Again);
    cluster.server("b").wait_until_ready();
    cluster.carrack(&["ca", "rotate", "--watch"]).expect_output();
}
