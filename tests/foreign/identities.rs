//! The unmodified SPIFFE clients for Python and Rust get their identity from the agent's Workload API socket during a
//! root rotation.

use std::{
    fs::{self, File},
    io::Write,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::Arc,
};

use carrack_tests::{agent::Agent, cluster::Cluster, foreign::Python, openssl::openssl, ports::free_address, wait};
use rustix::process::getuid;
use rustls::{
    RootCertStore,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime},
    server::WebPkiClientVerifier,
    sign::CertifiedKey,
};
use spiffe::{WorkloadApiClient, X509BundleSet, X509Source, X509SourceError, X509Svid};
use tempfile::TempDir;

use crate::programs::{code_blocks, substitute};

const GUIDE: &str = include_str!("../../docs/guides/proxies.md");

/// Kills the child process when it is dropped.
pub(crate) struct Killed(pub(crate) Child);

impl Drop for Killed {
    fn drop(&mut self) {
        // Errors mean that the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Forms a datacenter with one agent that listens on a socket. Binding rules give processes of the current user the
/// identities of `services`.
fn form(services: &[&str]) -> (Cluster, Agent, TempDir, PathBuf) {
    add_agent(Cluster::form(1), services)
}

/// Like [`form`], with existing servers.
pub(crate) fn add_agent(cluster: Cluster, services: &[&str]) -> (Cluster, Agent, TempDir, PathBuf) {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let socket = directory.path().join("agent.sock");
    let mut agent = Agent::new("n1", directory.path());
    agent.flags = vec!["--listen-socket".into(), socket.display().to_string()];
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();

    for service in services {
        let selector = format!("unix.uid == {}", getuid().as_raw());
        let rule = ["--selector", &selector, "--bind-type", "service", "--bind-name", service];
        let command = [&["acl", "binding-rule", "create", "--method", "unix"], &rule[..]].concat();
        cluster.carrack(&command).expect_output();
    }
    (cluster, agent, directory, socket)
}

pub(crate) fn rotate(cluster: &Cluster) {
    let rotated = cluster.carrack(&["ca", "rotate", "--format", "json"]).expect_json();
    wait::until("the rotation to finish", || {
        let status = cluster.client().read("/v1/carrack/ca?stale")?;
        wait::holds(status["LastRotation"]["ID"] == rotated["ID"], || status["Rotation"].to_string())
    });
}

#[test]
fn spiffes_python_client_follows_a_rotation() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let (cluster, agent, directory, socket) = form(&["web"]);
    // The client connects through a symlink, so its socket path differs from the agent's.
    let link = directory.path().join("link");
    std::os::unix::fs::symlink(directory.path(), &link).expect("failed to create a symlink");
    let linked_socket = link.join(socket.file_name().expect("the socket path has no file name"));
    let address = format!("unix://{}", linked_socket.display());
    let ready_file = directory.path().join("rotate");

    let result = std::thread::scope(|scope| {
        let timeout = wait::DEFAULT_TIMEOUT.as_secs().to_string();
        let file = ready_file.display().to_string();
        let script = scope.spawn(move || python.run(include_str!("spiffe_follows.py"), &[&address, &file, &timeout]));
        wait::until("the client to have its first leaf", || {
            // If the script has exited early, stop waiting so that its own error is reported.
            wait::holds(ready_file.exists() || script.is_finished(), || agent.log())
        });
        rotate(&cluster);
        script.join().expect("the Python script's thread panicked")
    });

    assert!(result.expect("the Python SPIFFE client failed").ends_with("/ns/default/dc/dc1/svc/web"));
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

/// The Rust example from the guide. A test checks that the guide's lines appear in this file.
async fn identity(socket: &str) -> Result<(X509Source, Arc<X509Svid>, Arc<X509BundleSet>), X509SourceError> {
    let source = X509Source::builder().endpoint(socket).build().await?;
    let (svid, roots) = (source.svid()?, source.bundle_set()?);
    Ok((source, svid, roots))
}

/// Verifies the SVID's chain against its bundle, and that its private key matches. Returns the number of roots.
#[track_caller]
fn verify_and_count_roots(svid: &X509Svid, bundles: &X509BundleSet) -> usize {
    let bundle = bundles.get(svid.spiffe_id().trust_domain()).expect("the SVID's trust domain has no bundle");
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(bundle.authorities().iter().map(|root| CertificateDer::from(root.as_bytes())));
    let count = roots.len();
    let provider = Arc::new(default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build();

    let chain: Vec<_> =
        svid.cert_chain().iter().map(|certificate| CertificateDer::from(certificate.as_bytes().to_vec())).collect();
    let verified = verifier.expect("failed to build a verifier from the bundle").verify_client_cert(
        &chain[0],
        &chain[1..],
        UnixTime::now(),
    );
    verified.expect("the leaf does not verify against the bundle");

    let key = PrivateKeyDer::try_from(svid.private_key().as_bytes().to_vec())
        .expect("failed to parse the SVID's private key");
    CertifiedKey::from_der(chain, key, &provider).expect("the private key does not match the leaf");
    count
}

#[test]
fn spiffes_rust_client_follows_a_rotation() {
    let example = &code_blocks(GUIDE, "SPIFFE clients")[1];
    for line in example.lines().skip(1) {
        assert!(include_str!("identities.rs").contains(line), "this line of the guide is not tested: {line}");
    }

    let (cluster, agent, _directory, socket) = form(&["web"]);
    let socket = format!("unix://{}", socket.display());
    let runtime = tokio::runtime::Runtime::new().expect("failed to create a runtime");

    let (source, first, roots) =
        runtime.block_on(identity(&socket)).expect("failed to fetch an X.509-SVID from the agent");
    assert!(first.spiffe_id().path().ends_with("/dc/dc1/svc/web"), "{}", first.spiffe_id());
    assert_eq!((first.hint(), verify_and_count_roots(&first, &roots)), (Some("web"), 1));

    rotate(&cluster);
    wait::until("the client to have a new leaf and both roots", || {
        let svid = source.svid().expect("the X509Source has no SVID");
        let roots = source.bundle_set().expect("the X509Source has no bundles");
        let count = verify_and_count_roots(&svid, &roots);
        wait::holds(svid.leaf() != first.leaf() && count == 2, || format!("{count} roots\n{}", agent.log()))
    });

    runtime.block_on(async {
        let client =
            WorkloadApiClient::connect_to(&socket).await.expect("failed to connect to the Workload API socket");
        let signed = client.fetch_jwt_svid(["db"], None).await.expect("failed to fetch a JWT-SVID");
        let valid = client
            .validate_jwt_token("db", signed.token())
            .await
            .expect("the JWT-SVID was rejected for its audience db");
        assert_eq!(valid.spiffe_id(), first.spiffe_id());
        client
            .validate_jwt_token("cache", signed.token())
            .await
            .expect_err("the JWT-SVID was accepted for the wrong audience");

        let keys = client.fetch_jwt_bundles().await.expect("failed to fetch the JWT bundles");
        let keys = keys.get(first.spiffe_id().trust_domain()).expect("the local trust domain has no JWT bundle");
        assert!(keys.find_jwt_authority(signed.key_id()).is_some(), "{} is not among {keys:?}", signed.key_id());
    });
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

/// A running Python example from the guide.
struct Service {
    program: Killed,
    log: PathBuf,
}

impl Service {
    fn start(python: &Python, name: &str, socket: &Path, program: &str) -> Self {
        let log = socket.with_file_name(format!("{name}.log"));
        let output = File::create(&log).expect("failed to create a log file");
        let errors = output.try_clone().expect("failed to clone the file handle");

        let mut command = python.command();
        command
            .args(["-u", "-c", &[include_str!("spiffe_tls.py"), program].concat()])
            .current_dir(socket.with_file_name(""));
        command.env("SPIFFE_ENDPOINT_SOCKET", format!("unix://{}", socket.display()));
        let started = command.stdin(Stdio::piped()).stdout(output).stderr(errors).spawn();
        Self { program: Killed(started.expect("failed to start Python")), log }
    }

    /// Writes a line to the program's standard input.
    fn send_line(&mut self, line: &str) {
        let input = self.program.0.stdin.as_mut().expect("the program's stdin is not piped");
        writeln!(input, "{line}").expect("failed to write to the program's stdin");
    }

    #[track_caller]
    fn wait_for_output(&self, text: &str) {
        wait::until(&format!("`{text}`"), || {
            let logged = fs::read_to_string(&self.log).map_err(|error| error.to_string())?;
            wait::holds(logged.contains(text), || logged)
        });
    }
}

/// Returns the base64 body of the leaf that the server presents.
fn served_leaf(address: SocketAddr) -> Result<String, String> {
    let (_, output) = openssl(&["s_client", "-connect", &address.to_string()]);
    let (_, leaf) = output.split_once("-----BEGIN CERTIFICATE-----").ok_or_else(|| output.clone())?;
    Ok(leaf.split("-----END").next().unwrap_or_default().to_owned())
}

#[test]
fn python_services_use_mtls_during_a_rotation_and_reject_another_service() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let (cluster, agent, directory, socket) = form(&["web", "api", "db"]);
    let address = free_address();
    let programs = code_blocks(GUIDE, "Mutual TLS in Python");
    let [shared, serving, connecting] = programs.as_slice() else {
        panic!("expected three code blocks in the guide, found {programs:?}")
    };
    fs::write(directory.path().join("identity.py"), shared).expect("failed to write a test file");
    let port = ("8643", &*address.port().to_string());
    let [serving, connecting] = [serving, connecting].map(|program| substitute(program, &[port]));

    let web = Service::start(&python, "web", &socket, &serving);
    let leaf = wait::until("web to serve", || served_leaf(address));
    let client = |name| Service::start(&python, name, &socket, &substitute(&connecting, &[("api", name)]));
    let [mut api, mut db] = ["api", "db"].map(client);
    api.send_line("before");
    api.wait_for_output("hello before");

    db.send_line("let me in");
    // The client sees either the server's TLS alert or a closed connection, so accept any OpenSSL error.
    db.wait_for_output("OpenSSL.SSL.");
    web.wait_for_output("certificate verify failed");

    rotate(&cluster);
    for service in [&web, &api] {
        service.wait_for_output("another leaf");
    }
    assert_ne!(served_leaf(address).expect("web stopped serving TLS after the rotation"), leaf);
    api.send_line("after");
    api.wait_for_output("hello after");
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}
