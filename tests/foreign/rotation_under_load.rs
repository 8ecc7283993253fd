//! Five rotations across two datacenters of three servers each, while 500 workloads continuously perform mTLS
//! handshakes. Each rotation kills the leader in a different phase. No handshake may fail, and OpenSSL, GnuTLS and
//! Python must verify the chains against both the old and the new roots.

use std::{
    path::Path,
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use carrack_authority::x509::{CertificateFacts, pem};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    foreign::Python,
    gnutls::assert_trusted,
    http::Http,
    mesh::{Host, Leaf, Mesh},
    openssl::expect_openssl,
    server::Start,
    wait,
    wan::Wan,
};
use serde_json::{Value, json};

/// The number of workloads for each of the two agents.
const WORKLOADS: usize = 250;
/// The timeout for each rotation step. It is long because a restarted server waits one minute for the agents that were
/// connected to its previous process.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);

/// The rotation phase in which the leader is killed.
#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The new root is generated and published.
    Publish,
    /// Agents and servers acknowledge the new root while the rotation is paused.
    Acknowledge,
    /// The new root becomes active in the primary.
    Activate,
    /// The secondary switches to the new root. In this phase, the secondary's leader is killed.
    Follow,
    /// Leaves are reissued under the new root.
    Drain,
}

const ROTATIONS: [(&str, Phase); 5] = [
    ("ec-p256", Phase::Publish),
    ("ec-p256", Phase::Acknowledge),
    ("rsa-2048", Phase::Activate),
    ("ec-p384", Phase::Follow),
    ("ec-p256", Phase::Drain),
];

struct Fixture {
    primary: Cluster,
    secondary: Cluster,
    mesh: Mesh,
    /// Roots, chains, leaves and identities that Python verifies in one run at the end, because it starts slowly.
    python_arguments: Vec<String>,
    directory: tempfile::TempDir,
}

#[test]
#[ignore = "run by .ci/full slow"]
fn no_handshake_fails_when_the_leader_is_killed_in_each_rotation_phase() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let wan = Wan::new(Duration::from_millis(5));
    let primary = Cluster::builder(3).wan(&wan).form();
    let secondary = Cluster::builder(3).secondary("dc2", &primary).form();
    let agents = [start_agent(&primary, directory.path()), start_agent(&secondary, &directory.path().join("dc2"))];
    let clients: Vec<Http> = agents.iter().map(|agent| agent.client().with_token(&primary.token)).collect();
    let mesh = Mesh::start(&clients, WORKLOADS);
    let by_openssl = OpensslClient::start(&mesh, directory.path());
    let mut fixture = Fixture { primary, secondary, mesh, python_arguments: Vec::new(), directory };

    for (number, (key, phase)) in ROTATIONS.into_iter().enumerate() {
        fixture.rotate(number, key, phase);
        fixture.mesh.expect_handshakes_after(&format!("rotation {number} to {key}, {phase:?}"), 200);
    }
    by_openssl.stop_after(10);

    let arguments: Vec<&str> = fixture.python_arguments.iter().map(String::as_str).collect();
    python.run(include_str!("chains_verify.py"), &arguments).unwrap();
    for cluster in [&fixture.primary, &fixture.secondary] {
        for server in &cluster.servers {
            assert!(!server.log().contains("panicked"), "{}", server.log());
        }
    }
}

fn start_agent(cluster: &Cluster, directory: &Path) -> Agent {
    let mut agent = Agent::new("host", directory);
    agent.start(Some(&cluster.agent_token("host")));
    agent.wait_until_ready();
    agent
}

impl Fixture {
    fn rotate(&mut self, number: usize, key: &str, phase: Phase) {
        let previous = self.current_roots();
        let mut body = json!({ "KeyType": key });
        if matches!(phase, Phase::Acknowledge | Phase::Activate) {
            body["PauseBefore"] = json!("activate");
        }
        let id = self.start_rotation(&body);

        match phase {
            Phase::Publish => kill_leader(&mut self.primary),
            Phase::Acknowledge => {
                self.wait_until_paused();
                self.check_chains(number, "paused", &previous);
                kill_leader(&mut self.primary);
                self.resume(id);
            }
            Phase::Activate => {
                self.wait_until_paused();
                self.resume(id);
                kill_leader(&mut self.primary);
            }
            Phase::Follow => {
                self.wait_for_activation(id);
                kill_leader(&mut self.secondary);
            }
            Phase::Drain => {
                self.wait_until_finished(id);
                kill_leader(&mut self.primary);
            }
        }

        self.wait_until_finished(id);
        self.wait_until_drained();
        self.check_chains(number, "drained", &previous);
    }

    /// Starts a rotation and returns its ID.
    fn start_rotation(&self, body: &Value) -> u64 {
        let client = self.primary.client();
        let newest = || {
            let status = client.read("/v1/carrack/ca")?;
            Ok(status["Rotation"]["ID"].as_u64().or(status["LastRotation"]["ID"].as_u64()))
        };
        let previous = wait::until("the ID of the previous rotation", newest);

        wait::until("the rotation to start", || {
            // An earlier request may have started the rotation, even though its response was lost in an election.
            if let Some(id) = newest()?.filter(|id| Some(*id) != previous) {
                return Ok(id);
            }
            let response = client.send("PUT", "/v1/carrack/ca/rotation", Some(body))?;
            wait::holds(response.status == 200, || response.body.clone())?;
            Ok(response.json()["ID"].as_u64().expect("the rotation has no ID"))
        })
    }

    /// Returns the current trust bundle. The test keeps it to simulate a verifier that has no agent and receives no
    /// later updates.
    fn current_roots(&self) -> Vec<Vec<u8>> {
        self.mesh.hosts()[0].bundle().iter().map(|der| der.to_vec()).collect()
    }

    fn status(&self) -> Result<Value, String> {
        self.primary.client().read("/v1/carrack/ca?stale")
    }

    fn wait_until_paused(&self) {
        wait::until_within("the rotation to be blocked only by its pause", STEP_TIMEOUT, || {
            let status = self.status()?;
            let waits = status["Rotation"]["Waits"].as_array().cloned().unwrap_or_default();
            let is_paused =
                waits.len() == 1 && waits[0].as_str().is_some_and(|reason| reason.contains("paused before"));
            wait::holds(is_paused, || status["Rotation"].to_string())
        });
    }

    fn resume(&self, id: u64) {
        wait::until("the rotation to resume", || {
            let Err(reason) = self.primary.carrack(&["ca", "resume"]).output_or_reason() else { return Ok(()) };
            // The rotation may have finished, if an earlier request resumed it and the response was lost.
            wait::holds(self.status()?["LastRotation"]["ID"] == id, || reason)
        });
    }

    fn wait_for_activation(&self, id: u64) {
        wait::until_within("the new root to be active", STEP_TIMEOUT, || {
            let status = self.status()?;
            let is_finished = status["LastRotation"]["ID"] == id;
            let rotation = &status["Rotation"];
            let is_active = rotation["ID"] == id && rotation["ActivatedAt"].is_string();
            wait::holds(is_finished || is_active, || rotation.to_string())
        });
    }

    fn wait_until_finished(&self, id: u64) {
        wait::until_within("the rotation to finish", STEP_TIMEOUT, || {
            let status = self.status()?;
            let last = &status["LastRotation"];
            wait::holds(status["Rotation"].is_null() && last["ID"] == id, || status["Rotation"].to_string())?;
            wait::holds(last["Phase"] == "finished", || last.to_string())
        });
    }

    /// Waits until every workload has a leaf under the active root.
    fn wait_until_drained(&self) {
        let active = wait::until("an active root", || {
            let status = self.status()?;
            let roots = status["Roots"].as_array().cloned().unwrap_or_default();
            let active = roots.into_iter().find(|root| root["Phase"] == "active").ok_or("no root is active")?;
            Ok(active["ID"].as_str().unwrap_or_default().to_owned())
        });

        wait::until("every leaf to be under the active root", || {
            let left = self.mesh.workloads().filter(|workload| root_of(&workload.leaf()) != active).count();
            wait::holds(left == 0, || format!("{left} leaves are under another root"))
        });
    }

    /// Verifies the newest leaf of one workload in each datacenter against the old and the current roots. OpenSSL and
    /// GnuTLS verify it now, and Python at the end of the test.
    fn check_chains(&mut self, number: usize, phase: &str, previous: &[Vec<u8>]) {
        for (index, host) in self.mesh.hosts().to_vec().iter().enumerate() {
            let directory = self.directory.path().join(format!("{number}-{phase}-{index}"));
            std::fs::create_dir_all(&directory).expect("failed to create a directory");
            let write = |name: &str, text: String| {
                let path = directory.join(name).display().to_string();
                std::fs::write(&path, text).expect("failed to write a test file");
                path
            };

            let leaf = leaf_of(host, number);
            let certificates = pem::decode_certificates(&leaf.chain_pem).expect("the chain is not valid PEM");
            let encode = |ders: &[&[u8]]| {
                ders.iter().map(|der| pem::encode(pem::CERTIFICATE, &(*der).to_vec().into())).collect::<String>()
            };
            let ders: Vec<&[u8]> = certificates.iter().map(|der| der.as_bytes()).collect();
            let leaf_file = write("leaf.pem", encode(&ders[..1]));
            let chain = write("chain.pem", encode(&ders[1..]));
            let full = write("full.pem", leaf.chain_pem.clone());

            let now = host.bundle();
            let now: Vec<&[u8]> = now.iter().map(|der| der.as_ref()).collect();
            let before: Vec<&[u8]> = previous.iter().map(Vec::as_slice).collect();
            for roots in [write("before.pem", encode(&before)), write("now.pem", encode(&now))] {
                for purpose in ["sslserver", "sslclient"] {
                    let verify = ["verify", "-x509_strict", "-purpose", purpose, "-no-CApath", "-CAfile", &roots];
                    expect_openssl(&[&verify[..], &["-untrusted", &chain, &leaf_file]].concat());
                }
                assert_trusted(&full, &roots);
                self.python_arguments.extend([roots, chain.clone(), leaf_file.clone(), leaf.uri.clone()]);
            }
        }
    }
}

fn leaf_of(host: &Host, number: usize) -> Arc<Leaf> {
    host.workloads()[number].leaf()
}

/// Returns the key ID of the leaf's root, in the API's format.
pub(crate) fn root_of(leaf: &Leaf) -> String {
    let certificates = pem::decode_certificates(&leaf.chain_pem).expect("the chain is not valid PEM");
    let issuer = CertificateFacts::read(certificates[1].as_bytes()).expect("failed to parse the issuer certificate");
    issuer.authority_key_id.expect("the issuer has no authority key ID").to_string()
}

/// Kills the leader, and restarts it after another server is elected.
fn kill_leader(cluster: &mut Cluster) {
    let leader = cluster.leader();
    cluster.server(&leader).kill();
    wait::until("another leader", || {
        let status = cluster.any().status(&cluster.token)?;
        let found = status["Leader"]["NodeName"].as_str().unwrap_or_default().to_owned();
        wait::holds(!found.is_empty() && found != leader, || status["Leader"].to_string())
    });
    cluster.server(&leader).start(Start::Again);
}

/// An additional client that connects to one workload after another with `openssl s_client`.
struct OpensslClient {
    is_stopping: Arc<AtomicBool>,
    handshakes: Arc<AtomicU64>,
    thread: thread::JoinHandle<Result<(), String>>,
}

impl OpensslClient {
    fn start(mesh: &Mesh, directory: &Path) -> Self {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let handshakes = Arc::new(AtomicU64::new(0));
        let hosts = mesh.hosts().to_vec();
        let path = directory.join("openssl");
        std::fs::create_dir_all(&path).expect("failed to create a directory");

        let should_stop = is_stopping.clone();
        let counter = handshakes.clone();
        let thread = thread::spawn(move || {
            for number in (0..WORKLOADS).cycle() {
                if should_stop.load(Ordering::Relaxed) {
                    break;
                }
                connect(&hosts[number % 2], &hosts[number / 2 % 2], number, &path)?;
                counter.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        Self { is_stopping, handshakes, thread }
    }

    /// Stops the client once it has completed more than `count` handshakes. Panics if one has failed.
    fn stop_after(self, count: u64) {
        wait::until("the handshakes of OpenSSL", || {
            let handshakes = self.handshakes.load(Ordering::Relaxed);
            // The thread exits early only after a failure, which is reported below.
            wait::holds(handshakes > count || self.thread.is_finished(), || format!("{handshakes} handshakes"))
        });

        self.is_stopping.store(true, Ordering::Relaxed);
        self.thread.join().expect("the OpenSSL client thread panicked").unwrap_or_else(|error| panic!("{error}"));
    }
}

fn connect(from: &Host, to: &Host, number: usize, directory: &Path) -> Result<(), String> {
    let write = |name: &str, text: &str| {
        let path = directory.join(name).display().to_string();
        std::fs::write(&path, text).map_err(|error| error.to_string()).map(|()| path)
    };
    let leaf = leaf_of(from, number);
    let bundle: String = from.bundle().iter().map(|der| pem::encode(pem::CERTIFICATE, &der.to_vec().into())).collect();
    let chain = write("chain.pem", &leaf.chain_pem)?;
    let key = write("key.pem", &leaf.key_pem)?;
    let roots = write("roots.pem", &bundle)?;

    let address = to.accepts.to_string();
    let name = format!("service-{number}.mesh.test");
    let mut command = Command::new("openssl");
    command.args(["s_client", "-connect", &address, "-servername", &name, "-tls1_3", "-quiet", "-no_ign_eof"]);
    command.args(["-verify_return_error", "-verify", "8", "-no-CApath", "-CAfile", &roots]);
    command.args(["-cert", &chain, "-cert_chain", &chain, "-key", &key]);
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| error.to_string())?;
    let mut stdin = child.stdin.take().ok_or("the stdin of openssl is not piped")?;

    // Keep stdin open until the response arrives. The `!` response shows that the workload accepted the client
    // certificate.
    std::io::Write::write_all(&mut stdin, b"?").map_err(|error| error.to_string())?;
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    drop(stdin);

    if output.stdout.contains(&b'!') {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Err(format!("`openssl s_client` failed to connect to {name}: {text}"))
}
