//! Verifiers that enforce CRLs accept every valid certificate while issuers and roots change, and during outages.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use carrack_tests::{cluster::Cluster, server::Start, wait, wan::Wan};

use super::{peer::Peer, revoke, verifiers::Verifiers};
use crate::{clocks::Clock, identities::rotate, programs::first_certificate};

/// Delay between two certificates of one server. It is much shorter than the delivery of a CRL.
const PAUSE: Duration = Duration::from_millis(500);
/// The number of certificates from each server that the verifiers must accept after each step.
const CERTIFICATES: usize = 5;

/// For each certificate of a server, its issuer if every verifier accepted it, or else the errors.
type Results = BTreeMap<SocketAddr, Vec<Result<String, String>>>;

/// Keeps requesting certificates from each server, and immediately presents them to every verifier. The threads exit
/// when this value is dropped.
#[derive(Default)]
struct Load(Arc<Mutex<Results>>);

impl Load {
    fn results(&self) -> MutexGuard<'_, Results> {
        self.0.lock().expect("a load thread panicked")
    }

    /// Starts a thread for each server that has none.
    fn cover(&self, verifiers: &Verifiers) {
        for server in verifiers.datacenters().flat_map(|cluster| &cluster.servers).map(|server| server.http) {
            self.results().entry(server).or_insert_with(|| {
                let probes = verifiers.probes.clone();
                let token = verifiers.mesh.cluster.token.clone();
                let results = Arc::downgrade(&self.0);

                thread::spawn(move || {
                    while results.strong_count() > 0 {
                        if let Ok(peer) = Peer::issue(server, &token) {
                            let chain = fs::read_to_string(peer.file("chain.pem")).expect("failed to read the chain");
                            let issuer = first_certificate(&chain).expect("the chain is empty");
                            let result = probes.check_accepted(&peer).map(|()| issuer);
                            let Some(results) = results.upgrade() else { return };
                            Self(results).results().entry(server).or_default().push(result);
                        }
                        thread::sleep(PAUSE);
                    }
                });
                Vec::new()
            });
        }
    }

    /// Waits for more certificates from every server that is not in `idle`, and asserts that none was rejected.
    #[track_caller]
    #[expect(clippy::print_stdout, reason = "shows the progress of a long test")]
    fn check(&self, verifiers: &Verifiers, step: &str, idle: &[SocketAddr]) {
        self.cover(verifiers);
        let before = self.results().clone();
        for (server, earlier) in before.iter().filter(|(server, _)| !idle.contains(server)) {
            wait::until(&format!("certificates from {server} after {step}"), || {
                let count = self.results()[server].len() - earlier.len();
                wait::holds(count >= CERTIFICATES, || format!("only {count}"))
            });
        }

        let all = Vec::from_iter(self.results().values().flatten().cloned());
        let failures = Vec::from_iter(all.iter().filter(|result| result.is_err()));
        assert!(failures.is_empty(), "valid certificates were rejected during {step}: {failures:#?}");
        println!("{} certificates accepted after {step}", all.len());
    }
}

/// Adds a server while a subscriber is unreachable, and checks that only the other servers issue certificates.
fn add_waiting_server(verifiers: &mut Verifiers, load: &Load, name: &str, step: &str) {
    verifiers.mesh.cluster.start_joining(name);
    load.cover(verifiers);
    verifiers.mesh.cluster.wait_until_voting(name);

    let server = verifiers.mesh.cluster.server(name);
    let client = server.client();
    let address = server.http;
    wait::until("the new issuer to wait for the subscribers", || {
        let ready = client.send("GET", "/readyz", None)?;
        wait::holds(ready.status == 503 && ready.body.contains("CRL"), || ready.body)
    });
    load.check(verifiers, step, &[address]);
}

/// Checks that the verifiers have been enforcing CRLs.
fn revoke_a_leaf(verifiers: &Verifiers) {
    let stolen = verifiers.issue(0);
    revoke(verifiers, &stolen, &["leaf", "revoke", &stolen.serial]);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn no_handshake_fails_through_rotations_and_outages() {
    let wan = Wan::new(Duration::from_millis(20));
    let primary = Cluster::builder(1).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let mut verifiers = Verifiers::start(primary, Some(secondary));
    let load = Load::default();
    load.check(&verifiers, "the start", &[]);
    verifiers.opt_in();
    revoke_a_leaf(&verifiers);
    load.check(&verifiers, "opting in", &[]);

    verifiers.mesh.cluster.start_joining("b");
    load.check(&verifiers, "a new server", &[]);
    rotate(&verifiers.mesh.cluster);
    load.check(&verifiers, "a rotation", &[]);
    let rollback = verifiers.mesh.cluster.carrack(&["ca", "rollback", "--format", "json"]).expect_json();
    wait::until("the rollback to finish", || {
        let status = verifiers.mesh.cluster.carrack(&["ca", "status", "--format", "json"]).expect_json();
        wait::holds(status["LastRotation"]["ID"] == rollback["ID"], || status["Rotation"].to_string())
    });
    load.check(&verifiers, "a rollback", &[]);

    verifiers.mesh.agent.stop();
    add_waiting_server(&mut verifiers, &load, "c", "a stopped agent");
    verifiers.mesh.agent.start(None);
    load.check(&verifiers, "the agent's restart", &[]);

    wan.cut();
    add_waiting_server(&mut verifiers, &load, "d", "a partition");
    wan.heal();
    load.check(&verifiers, "the end of the partition", &[]);

    let (leader, address) = {
        let server = verifiers.mesh.cluster.leader_server();
        (server.name.clone(), server.http)
    };
    let orphan = wait::until("a certificate", || Peer::issue(address, &verifiers.mesh.cluster.token));
    verifiers.mesh.cluster.server(&leader).kill();
    load.check(&verifiers, "a dead leader", &[address]);
    verifiers.probes.check_accepted(&orphan).expect("a certificate of the dead server was rejected");
    verifiers.mesh.cluster.server(&leader).start(Start::Again);
    revoke_a_leaf(&verifiers);
    load.check(&verifiers, "the server's restart", &[]);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn no_handshake_fails_through_an_issuer_renewal() {
    // A 30-hour issuer is renewed after 13.5 to 16.5 hours. The server's clock starts in the past, so that its
    // certificates are valid by the verifiers' real clocks.
    let clock = Clock::wrong_by("-17h");
    let cluster = Cluster::builder(1).program(&clock.program()).form();
    cluster.carrack(&["ca", "config", "LeafCertTTL=10h", "IntermediateCertTTL=30h"]).expect_output();
    rotate(&cluster);
    clock.set("-4h");

    let mut verifiers = Verifiers::start(cluster, None);
    let load = Load::default();
    verifiers.opt_in();
    load.check(&verifiers, "opting in", &[]);

    let latest_issuer = || load.results().values().flatten().last().cloned();
    let old = latest_issuer();
    clock.set_right();
    wait::until("a new issuer", || wait::holds(latest_issuer() != old, || verifiers.mesh.cluster.any().log_tail()));
    revoke_a_leaf(&verifiers);
    load.check(&verifiers, "the renewal", &[]);
}
