//! Changes of trust wait for parties that are slow, proceed without parties that are absent, and report the harm.
//!
//! The waits for CRL subscribers are tested in `revocation/crls/issuers.rs`.

mod absent_agents;
mod hosts;
mod incidents;
mod jwt_keys;
mod reload_hooks;
mod revoked_roots;
mod watch;
mod withdrawals;

use std::fs;

use carrack_tests::{
    cluster::Cluster,
    file_program::{FileProgram, TlsPeer},
    json::{elements, text},
    leaf::leaf_path,
    roots,
    status::problem_messages,
    wait,
};
use serde_json::Value;
use tempfile::NamedTempFile;

const ACCEPTS_REVOKED: &str = "party_accepts_revoked";
const REJECTS_VALID: &str = "party_rejects_valid";

#[track_caller]
fn read(cluster: &Cluster, path: &str) -> Value {
    let client = cluster.client();
    wait::until(path, || client.read(path))
}

fn is_in_bundle(cluster: &Cluster, root_id: &str) -> bool {
    roots::ids(cluster).iter().any(|id| id == root_id)
}

/// Waits until a cause in the status is about `party`, and returns it.
#[track_caller]
fn wait_for_cause(cluster: &Cluster, party: &str) -> Value {
    wait::until(&format!("a cause about {party}"), || {
        let status = cluster.any().status(&cluster.token)?;
        let cause = elements(&status["Causes"]).iter().find(|cause| cause["Parties"][0] == party);
        cause.cloned().ok_or_else(|| status["Causes"].to_string())
    })
}

/// Runs a command that the status has suggested, as an operator would paste it.
#[track_caller]
fn paste(cluster: &Cluster, suggestion: &Value) {
    for command in text(suggestion).split(" && ") {
        let arguments: Vec<&str> = command.split(' ').skip(1).collect();
        cluster.carrack(&arguments).expect_output();
    }
}

fn open_waits(cluster: &Cluster) -> Vec<Value> {
    let status = read(cluster, "/v1/carrack/ca");
    elements(&status["OpenWaits"]).to_vec()
}

#[track_caller]
fn wait_until_reported(cluster: &Cluster, code: &str, parties: &[&str]) {
    wait::until(&format!("{code} to name {parties:?}"), || {
        let messages = problem_messages(cluster, code);
        wait::holds(parties.iter().all(|party| messages.contains(*party)), || messages)
    });
}

#[track_caller]
fn wait_until_cleared(cluster: &Cluster, code: &str, party: &str) {
    wait::until(&format!("{code} to stop naming {party}"), || {
        let messages = problem_messages(cluster, code);
        wait::holds(!messages.contains(party), || messages)
    });
}

/// Runs `ca rotate --watch`, and returns its output. The test fails if the command hangs.
#[track_caller]
fn rotate_and_watch(cluster: &Cluster) -> String {
    let log = NamedTempFile::new().expect("failed to create a temporary file");
    let log_handle = || log.as_file().try_clone().expect("failed to clone the log file handle");

    let mut command = cluster.any().command(&cluster.token, &["ca", "rotate", "--watch"]).into_command();
    let mut child = command.stdout(log_handle()).stderr(log_handle()).spawn().expect("failed to start carrack");

    // The rotation may first wait 60 s for a disconnected agent.
    let timeout = wait::DEFAULT_TIMEOUT * 2;
    let started = wait::now();
    wait::until_within("`ca rotate --watch` to return", timeout * 2, || {
        let is_running = matches!(child.try_wait(), Ok(None));
        wait::holds(!is_running || started.elapsed() > timeout, String::new)
    });

    // This fails only if the process has already exited.
    let _ = child.kill();
    let status = child.wait().expect("failed to wait for the process");

    let output = fs::read_to_string(log.path()).expect("failed to read the output");
    assert!(status.success(), "`ca rotate --watch` failed or hung ({status}):\n{output}");
    output
}

/// Returns a peer that trusts the whole bundle. Its certificate is under the active root if `service` is new.
fn issue_peer(cluster: &Cluster, service: &str) -> TlsPeer {
    let leaf = read(cluster, &leaf_path(service));
    let key_and_chain = format!("{}\n{}", text(&leaf["PrivateKeyPEM"]), text(&leaf["CertPEM"]));

    let roots = roots::bundle_pem(cluster);
    TlsPeer { roots, key_and_chain }
}

#[track_caller]
fn handshake(client: &TlsPeer, program: &FileProgram) -> Result<(), String> {
    client.handshake(&program.loaded().expect("the program has not loaded any files"))
}

/// Waits until the program has loaded the active root, and a certificate under it.
#[track_caller]
fn wait_until_renewed(cluster: &Cluster, program: &FileProgram) {
    wait::until("the program to load a certificate under the active root", || {
        let roots = roots::active_pem(&cluster.client());
        let key_and_chain = program.loaded()?.key_and_chain;
        handshake(&TlsPeer { roots, key_and_chain }, program)
    });
}
