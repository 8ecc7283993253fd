//! Node.js and GnuTLS enforce CRLs with the recipes from the guide.

use std::{fs, net::SocketAddr, process::Command};

use carrack_tests::{cluster::Cluster, ports::free_address, renewal::Renewal, wait};

use super::{GUIDE, peer::Peer};
use crate::{
    identities::Killed,
    programs::{code_blocks, substitute},
};

fn start_node(renewal: &Renewal, pid_file: &str, address: SocketAddr) -> Killed {
    let script = substitute(
        &code_blocks(GUIDE, "Node.js")[0],
        &[
            ("8443", &format!("{}, '{}'", address.port(), address.ip())),
            ("/var/lib/carrack-certs/web/", &renewal.file("")),
            ("/run/web/node.pid", pid_file),
        ],
    );

    Killed(Command::new("node").args(["-e", &script]).spawn().expect("failed to start Node.js"))
}

/// Returns the output of `certtool`.
fn verify_with_gnutls(renewal: &Renewal, peer: &Peer) -> String {
    let command = substitute(&code_blocks(GUIDE, "GnuTLS")[0], &[("client.pem", &peer.file("web.pem"))]);
    let output = Command::new("sh").args(["-c", &command]).current_dir(&renewal.directory).output();

    let output = output.expect("failed to start a shell");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn node_and_gnutls_reject_revoked_certificates() {
    let cluster = Cluster::form(2);
    let scratch = tempfile::tempdir().unwrap();
    let pid_file = scratch.path().join("node.pid").display().to_string();
    let [valid, revoked, under_issuer] = [0, 0, 1]
        .map(|server| wait::until("a certificate", || Peer::issue(cluster.servers[server].http, &cluster.token)));

    let flags = ["--crl", "--signal", &format!("HUP:{pid_file}")];
    let renewal = Renewal::start(&cluster, "web", &scratch.path().join("web"), &flags);
    wait::until("the CRLs", || fs::metadata(renewal.file("crl.pem")).map_err(|_| renewal.log()));
    let address = free_address();
    let _node = start_node(&renewal, &pid_file, address);

    let wait_for_verdicts = |peer: &Peer, is_accepted: bool| {
        let expected = if is_accepted { "Chain verification output: Verified." } else { "chain is revoked" };
        wait::until(&format!("both verifiers to agree on `{expected}`"), || {
            let gnutls = verify_with_gnutls(&renewal, peer);
            let node = peer.request(address);
            wait::holds(gnutls.contains(expected) && node.is_ok() == is_accepted, || format!("{node:?}\n{gnutls}"))
        });
    };
    wait_for_verdicts(&revoked, true);
    wait_for_verdicts(&under_issuer, true);

    let leaves = cluster.carrack(&["leaf", "list", "--service", "web", "--format", "json"]).expect_json();
    let record = leaves.as_array().unwrap().iter().find(|leaf| leaf["SerialNumber"] == under_issuer.serial).unwrap();
    cluster.carrack(&["leaf", "revoke", &revoked.serial]).expect_output();
    cluster.carrack(&["ca", "revoke", "--issuer", record["Issuer"].as_str().unwrap(), "--force"]).expect_output();

    wait_for_verdicts(&revoked, false);
    wait_for_verdicts(&under_issuer, false);
    wait_for_verdicts(&valid, true);
}
