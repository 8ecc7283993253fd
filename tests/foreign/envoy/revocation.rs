//! Runs each of the manual's procedures for responding to a compromise, after two root rotations. OpenSSL, Envoy in
//! HTTP and TCP mode, and `carrack proxy` must then reject the stolen certificate and accept a good one.

use std::{net::SocketAddr, process::Command};

use carrack_tests::{
    cluster::Cluster, leaf::LeafFiles, openssl::openssl, ports::free_address, proxy::Proxy, roots, server::Server, wait,
};
use serde_json::Value;

use super::{Envoy, Mesh, http_program};
use crate::identities::rotate;

/// A mesh with each kind of proxy in front of `web`.
struct Verifiers {
    mesh: Mesh,
    proxies: [SocketAddr; 3],
    _processes: (Envoy, Envoy, Proxy),
}

/// A certificate that an attacker has copied, with the IDs of its issuer and its root.
struct Stolen {
    files: LeafFiles,
    issuer: String,
    root: String,
}

/// Returns whether a request with the client's certificate reaches `web` through the proxy at `address`.
fn reaches_web(address: SocketAddr, client: &LeafFiles) -> bool {
    let mut curl = Command::new("curl");
    curl.args(["-sk", "--http1.1", "--noproxy", "*", "-m", "10", "--cert", &client.leaf, "--key", &client.key]);
    curl.arg(format!("https://{address}/")).output().expect("failed to run curl").stdout == b"web"
}

impl Verifiers {
    fn start() -> Self {
        let mesh = Mesh::form();
        mesh.run(&["intention", "create", "--allow", "*", "web"]);
        let program = http_program(free_address(), "web").to_string();
        let listen = free_address();
        let http = mesh.web(&program, &[]);
        let tcp = mesh.web(&program, &["--protocol", "tcp"]);
        let proxy = Proxy::start("web", &mesh.socket, &["--listen", &listen.to_string(), "--to", &program]);
        Self { mesh, proxies: [http.1, tcp.1, listen], _processes: (http.0, tcp.0, proxy) }
    }

    fn ca_status(&self) -> Value {
        self.mesh.cluster.carrack(&["ca", "status", "--format", "json"]).expect_json()
    }

    /// Rotates the root twice. In between, `server` issues a certificate whose chain ends with a cross-signed
    /// certificate.
    fn steal_from(&self, server: &Server) -> Stolen {
        let cluster = &self.mesh.cluster;
        let token = &self.mesh.cluster.token;
        // This certificate is never renewed, so the first root cannot be drained.
        LeafFiles::generate(cluster, "forgotten", self.mesh.directory.path());
        rotate(cluster);

        let root = roots::active_id(cluster);
        let out = self.mesh.directory.path().join("stolen").display().to_string();
        let (identity, issuer) = wait::until("a certificate under the second root", || {
            server.carrack(token, &["leaf", "get", "stolen", "--out", &out]).output_or_reason()?;
            let leaf =
                server.carrack(token, &["leaf", "list", "--service", "stolen", "--format", "json"]).expect_json()[0]
                    .take();
            let text = |field: &str| leaf[field].as_str().unwrap_or_default().to_owned();
            wait::holds(leaf["Root"] == root, || leaf.to_string()).map(|()| (text("Identity"), text("Issuer")))
        });
        let [roots, chain, leaf, key] =
            ["roots.pem", "chain.pem", "stolen.pem", "stolen.key"].map(|name| format!("{out}/{name}"));
        let files = LeafFiles { identity, roots, chain, leaf, key };

        rotate(cluster);
        self.wait_for(&files, [true; 4]);
        Stolen { files, issuer, root }
    }

    /// Waits until each verifier accepts (`true`) or rejects the client certificate as in `expected`. The order is
    /// OpenSSL, Envoy in HTTP mode, Envoy in TCP mode and `carrack proxy`.
    #[track_caller]
    fn wait_for(&self, client: &LeafFiles, expected: [bool; 4]) {
        wait::until(&format!("the verdicts {expected:?} on {}", client.identity), || {
            let bundle = self.mesh.write("bundle.pem", &self.mesh.run(&["ca", "roots", "--pem"]));
            let verifies =
                openssl(&["verify", "-CAfile", &bundle, "-untrusted", &client.chain, &client.leaf]).0 == Some(0);
            let [http, tcp, proxy] = self.proxies.map(|address| reaches_web(address, client));

            let verdicts = [verifies, http, tcp, proxy];
            wait::holds(verdicts == expected, || format!("{verdicts:?}"))
        });
    }

    fn accept_a_new_certificate(&self) {
        self.mesh.cluster.wait_until_all_issue();
        self.wait_for(&LeafFiles::generate(&self.mesh.cluster, "api", self.mesh.directory.path()), [true; 4]);
    }

    /// Force-revokes each tainted root until `carrack status` is healthy. Then checks that every verifier accepts a new
    /// certificate and rejects the stolen one.
    fn finish(&self, stolen: &Stolen) {
        wait::until("a healthy status", || {
            let status = self.ca_status();
            for root in status["Roots"].as_array().into_iter().flatten().filter(|root| !root["Tainted"].is_null()) {
                let revoke = ["ca", "revoke", "--root", root["ID"].as_str().unwrap_or_default(), "--force"];
                self.mesh.cluster.carrack(&revoke).output_or_reason()?;
            }
            self.mesh.cluster.carrack(&["status", "--quiet"]).output_or_reason()
        });

        self.accept_a_new_certificate();
        self.wait_for(&stolen.files, [false; 4]);
    }
}

#[test]
fn a_revoked_root_is_rejected() {
    let verifiers = Verifiers::start();
    let stolen = verifiers.steal_from(verifiers.mesh.cluster.any());

    verifiers.mesh.run(&["ca", "revoke", "--root", &stolen.root, "--force"]);
    verifiers.finish(&stolen);
}

#[test]
fn a_revoked_issuer_is_rejected_before_and_after_its_root_is_revoked() {
    let verifiers = Verifiers::start();
    let stolen = verifiers.steal_from(verifiers.mesh.cluster.any());

    verifiers.mesh.run(&["ca", "revoke", "--issuer", &stolen.issuer, "--force"]);
    verifiers.wait_for(&stolen.files, [true, false, false, false]);
    verifiers.accept_a_new_certificate();

    verifiers.mesh.run(&["ca", "revoke", "--root", &stolen.root, "--force"]);
    verifiers.finish(&stolen);
}

#[test]
fn a_revoked_server_is_rejected() {
    let mut verifiers = Verifiers::start();
    verifiers.mesh.cluster.add("b");
    let stolen = verifiers.steal_from(&verifiers.mesh.cluster.servers[1]);

    wait::until("the revocation", || {
        verifiers.mesh.cluster.carrack(&["ca", "revoke", "--server", "b"]).output_or_reason()
    });
    verifiers.mesh.cluster.server("b").kill();
    verifiers.finish(&stolen);
}

#[test]
fn a_revoked_server_of_a_secondary_is_rejected() {
    let verifiers = Verifiers::start();
    let secondary = Cluster::builder(2).secondary("dc2", &verifiers.mesh.cluster).form();
    let stolen = verifiers.steal_from(&secondary.servers[1]);

    verifiers.mesh.run(&["ca", "revoke", "--server", "dc2/b"]);
    verifiers.finish(&stolen);
    verifiers.wait_for(&LeafFiles::generate(&secondary, "db", verifiers.mesh.directory.path()), [true; 4]);
}

#[test]
fn a_revoked_datacenter_is_rejected() {
    let verifiers = Verifiers::start();
    let secondary = Cluster::builder(1).secondary("dc2", &verifiers.mesh.cluster).form();
    let stolen = verifiers.steal_from(secondary.any());
    // Get this leaf before revoking dc2: the secondary stops issuing if it replicates its own revocation before the
    // primary closes the connection.
    let under_active_root = LeafFiles::generate(&secondary, "db", verifiers.mesh.directory.path());
    verifiers.wait_for(&under_active_root, [true; 4]);

    verifiers.mesh.run(&["ca", "revoke", "--datacenter", "dc2"]);
    verifiers.finish(&stolen);
    verifiers.wait_for(&under_active_root, [false; 4]);
}
