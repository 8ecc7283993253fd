//! A closed output or a signal never turns an unfinished command into exit code 0.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    os::unix::process::ExitStatusExt,
    process::Stdio,
};

use carrack_tests::{
    cluster::Cluster,
    command::{Carrack, CommandResult, expect_failure},
    roots,
    rotation::{ca_status, rotate},
    status::wait_for_problems,
};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

fn run_closed(cluster: &Cluster, arguments: &[&str]) -> CommandResult {
    cluster.any().command(&cluster.token, arguments).with_closed_output().run()
}

#[test]
fn a_command_that_only_prints_exits_quietly() {
    let cluster = Cluster::form(1);
    let directory = TempDir::new().unwrap();
    cluster.carrack(&["leaf", "get", "web", "--out", directory.path().to_str().unwrap()]).expect_output();

    // The rotation never finishes, so only the closed output can stop `--watch`.
    rotate(&cluster, &["--pause-before", "activate"]);

    for arguments in [
        &["version"][..],
        &["completion", "bash"],
        &["members", "list"],
        &["acl", "token", "read", "self"],
        &["ca", "status", "--watch"],
        &["issuance", "export", "--follow"],
        &["audit", "list", "--follow", "--since", "1h"],
    ] {
        let result = run_closed(&cluster, arguments);
        assert_eq!((result.code, result.errors.as_str()), (Some(0), ""), "{result:?}");
    }
}

#[test]
fn a_rotation_is_awaited_although_its_progress_cannot_be_written() {
    let cluster = Cluster::form(1);
    let watch = || cluster.any().command(&cluster.token, &["ca", "rotate", "--watch"]);
    let expect_replaced = |root: String| {
        let status = ca_status(cluster.any(), &cluster.token).unwrap();
        assert!(status["Rotation"].is_null() && roots::active_id(&cluster) != root, "{status}");
    };

    let first_root = roots::active_id(&cluster);
    watch().with_closed_output().run().expect_output();
    expect_replaced(first_root);

    let second_root = roots::active_id(&cluster);
    let on_full_disk = watch().into_command().stdout(File::create("/dev/full").unwrap()).output().unwrap();
    assert_eq!(on_full_disk.status.code(), Some(1), "{on_full_disk:?}");
    expect_replaced(second_root);
}

#[test]
fn a_check_keeps_its_exit_code() {
    let cluster = Cluster::form(1);
    cluster.carrack(&["ca", "halt"]).expect_output();
    wait_for_problems(&cluster, |problems| problems != "[]");
    assert_eq!(run_closed(&cluster, &["status", "--quiet"]).code, Some(3));

    let directory = TempDir::new().unwrap();
    let log = directory.path().join("audit.jsonl");
    std::fs::write(&log, "not a record\n").unwrap();
    let verification = Carrack::new(["audit", "verify", "--path", log.to_str().unwrap()]).with_closed_output().run();
    assert_eq!(verification.code, Some(3), "{verification:?}");
}

#[test]
fn a_new_secret_that_cannot_be_printed_is_an_error() {
    let cluster = Cluster::form(1);

    for arguments in [
        &["acl", "token", "create"][..],
        &["acl", "token", "create", "--format", "json"],
        &["acl", "token", "create", "--field", "SecretID"],
        &["token", "join", "--node", "b"],
        &["token", "agent", "--node", "host"],
        &["federation", "token", "--datacenter", "dc2"],
    ] {
        expect_failure(&run_closed(&cluster, arguments), "--out FILE");
    }

    let directory = TempDir::new().unwrap();
    let file = directory.path().join("token");
    run_closed(&cluster, &["acl", "token", "create", "--out", file.to_str().unwrap()]).expect_output();
    assert!(file.exists());
}

#[test]
fn a_signal_terminates_a_waiting_command_without_an_exit_code() {
    let cluster = Cluster::form(1);
    rotate(&cluster, &["--pause-before", "activate"]);

    let mut command = cluster.any().command(&cluster.token, &["ca", "status", "--watch"]).into_command();
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(child.stdout.take().unwrap());
    assert_ne!(progress.read_line(&mut String::new()).unwrap(), 0);

    // The test may have inherited an ignored SIGINT or SIGHUP, as under `nohup`.
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
}
