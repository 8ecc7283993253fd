//! Files that are deleted while carrack runs, and files whose reads block as on a hung network mount.

use std::{
    fs,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
};

use carrack_tests::{agent::Agent, cluster::Cluster, key_encryption::write_wrapping_key, renewal::Renewal, wait};
use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat, open};

use super::assert_files_consistent;

/// Creates an agent that writes the files of `web` to `home/files`.
fn agent_with_files(cluster: &Cluster, home: &Path) -> Agent {
    let token_file = home.join("token");
    let config_file = home.join("agent.toml");
    let directory = home.join("files");

    let table = format!("[[files]]\nservice = 'web'\ndirectory = {directory:?}\ntoken_file = {token_file:?}");
    fs::write(&config_file, table).expect("failed to write the configuration file");
    fs::write(&token_file, &cluster.token).expect("failed to write the token file");

    let mut agent = Agent::new("agent", home);
    agent.flags = vec![format!("--config={}", config_file.display())];
    agent
}

fn wait_for_certificate(directory: &Path) -> String {
    wait::until("the certificate file", || {
        fs::read_to_string(directory.join("web.pem")).map_err(|error| error.to_string())
    })
}

fn replace_with_pipe(path: &Path) {
    let pipe = path.with_extension("pipe");
    mknodat(CWD, &pipe, FileType::Fifo, Mode::RWXU, 0).expect("failed to create a named pipe");
    fs::rename(pipe, path).expect("failed to replace the file");
}

/// Waits until a process reads from a named pipe. The read blocks until the result is dropped.
fn wait_for_reader(pipe: &Path) -> OwnedFd {
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    wait::until("a blocked read", || open(pipe, flags, Mode::empty()).map_err(|error| error.to_string()))
}

#[test]
fn deleted_files_and_sockets_are_restored_while_the_servers_are_down() {
    let mut cluster = Cluster::form(1);
    let scratch = tempfile::tempdir().unwrap();
    let directories = ["files", "renewed"].map(|name| scratch.path().join(name));
    let socket = directories[0].with_file_name("agent.sock");

    let mut agent = agent_with_files(&cluster, scratch.path());
    agent.flags.push(format!("--listen-socket={}", socket.display()));
    agent.start(Some(&cluster.agent_token("host")));
    let _renewal = Renewal::start(&cluster, "web", &directories[1], &[]);
    let certificates = directories.each_ref().map(|directory| wait_for_certificate(directory));

    cluster.kill_all();
    fs::remove_file(&socket).unwrap();
    for directory in &directories {
        fs::rename(directory, directory.with_extension("deleted")).unwrap();
    }

    for (directory, certificate) in directories.iter().zip(certificates) {
        assert_eq!(wait_for_certificate(directory), certificate);
        assert_files_consistent(directory);
    }
    wait::until("the socket", || UnixStream::connect(&socket).map_err(|error| error.to_string()));
}

#[test]
fn servers_and_agents_respond_and_stop_while_their_reads_are_blocked() {
    let scratch = tempfile::tempdir().unwrap();
    let path = |name: &str| scratch.path().join(name);
    let mut cluster = Cluster::builder(1).flags(&["--wrapping-key", &write_wrapping_key(&path("key"))]).form();
    let mut agent = agent_with_files(&cluster, scratch.path());

    replace_with_pipe(&path("key"));
    replace_with_pipe(&path("token"));
    agent.start(Some(&cluster.agent_token("host")));
    agent.wait_until_ready();
    replace_with_pipe(&path("agent.toml"));
    agent.send_sighup();
    let _blocked = ["key", "token", "agent.toml"].map(|name| wait_for_reader(&path(name)));

    agent.client().with_token(&cluster.token).read("/v1/agent/connect/ca/leaf/api").unwrap();
    assert!(agent.stop());
    assert!(cluster.servers[0].stop().success());
}
