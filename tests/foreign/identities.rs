//! Programs that get their identity at the agent's socket: SPIFFE's clients for Python and Rust, unmodified, through a
//! rotation of the root.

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

use crate::programs::{moved, pasted};

const PAGE: &str = include_str!("../../docs/guides/proxies.md");

/// Ends a process with the test.
pub(crate) struct Killed(pub(crate) Child);

impl Drop for Killed {
    fn drop(&mut self) {
        // A process that has ended already needs no signal.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A datacenter with an agent that has a socket, and rules that make the programs of this user these services.
fn form(services: &[&str]) -> (Cluster, Agent, TempDir, PathBuf) {
    form_with(&[], services)
}

/// Like [`form`], with more flags for the server.
pub(crate) fn form_with(flags: &[&str], services: &[&str]) -> (Cluster, Agent, TempDir, PathBuf) {
    let cluster = Cluster::form_with(1, flags);
    let directory = tempfile::tempdir().expect("a directory");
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
    wait::until("the rotation to be over", || {
        let status = cluster.any().client().with_token(&cluster.token).read("/v1/carrack/ca?stale")?;
        wait::holds(status["LastRotation"]["ID"] == rotated["ID"], || status["Rotation"].to_string())
    });
}

#[test]
fn spiffes_python_client_follows_a_rotation() {
    let python = Python::with_clients().expect("the clients can be installed");
    let (cluster, agent, directory, socket) = form(&["web"]);
    // The agent knows the socket by another path.
    let link = directory.path().join("link");
    std::os::unix::fs::symlink(directory.path(), &link).expect("a link can be made");
    let named = link.join(socket.file_name().expect("it has a name"));
    let (address, asked) = (format!("unix://{}", named.display()), directory.path().join("rotate"));
    let followed = std::thread::scope(|scope| {
        let patience = wait::PATIENCE.as_secs().to_string();
        let file = asked.display().to_string();
        let following =
            scope.spawn(move || python.run(include_str!("spiffe_follows.py"), &[&address, &file, &patience]));
        wait::until("the client to have its first leaf", || {
            // Else its own error is what counts.
            wait::holds(asked.exists() || following.is_finished(), || agent.log())
        });
        rotate(&cluster);
        following.join().expect("it does not panic")
    });
    assert!(followed.expect("the script ends well").ends_with("/ns/default/dc/dc1/svc/web"));
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

/// What the page shows.
async fn identity(socket: &str) -> Result<(X509Source, Arc<X509Svid>, Arc<X509BundleSet>), X509SourceError> {
    let source = X509Source::builder().endpoint(socket).build().await?;
    let (svid, roots) = (source.svid()?, source.bundle_set()?);
    Ok((source, svid, roots))
}

/// How many roots the program has. They vouch for its leaf, and its key is the leaf's.
#[track_caller]
fn roots_of_verified(svid: &X509Svid, bundles: &X509BundleSet) -> usize {
    let bundle = bundles.get(svid.spiffe_id().trust_domain()).expect("the bundle of its own trust domain is there");
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(bundle.authorities().iter().map(|root| CertificateDer::from(root.as_bytes())));
    let (count, provider) = (roots.len(), Arc::new(default_provider()));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    let chain: Vec<_> = svid.cert_chain().iter().map(|one| CertificateDer::from(one.as_bytes().to_vec())).collect();
    let verified = verifier.expect("there are roots").verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
    verified.expect("the roots vouch for the leaf");
    let key = PrivateKeyDer::try_from(svid.private_key().as_bytes().to_vec()).expect("a private key");
    CertifiedKey::from_der(chain, key, &provider).expect("the key is the leaf's");
    count
}

#[test]
fn spiffes_rust_client_follows_a_rotation() {
    let shown = &pasted(PAGE, "SPIFFE clients")[1];
    for line in shown.lines().skip(1) {
        assert!(include_str!("identities.rs").contains(line), "the page shows what nobody tests: {line}");
    }
    let (cluster, agent, _directory, socket) = form(&["web"]);
    let socket = format!("unix://{}", socket.display());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    let (source, first, roots) = runtime.block_on(identity(&socket)).expect("the program has an identity");
    assert!(first.spiffe_id().path().ends_with("/dc/dc1/svc/web"), "{}", first.spiffe_id());
    assert_eq!((first.hint(), roots_of_verified(&first, &roots)), (Some("web"), 1));

    rotate(&cluster);
    wait::until("the client to have another leaf and both roots", || {
        let (svid, roots) = (source.svid().expect("it keeps one"), source.bundle_set().expect("it keeps them"));
        let count = roots_of_verified(&svid, &roots);
        wait::holds(svid.leaf() != first.leaf() && count == 2, || format!("{count} roots\n{}", agent.log()))
    });

    runtime.block_on(async {
        let client = WorkloadApiClient::connect_to(&socket).await.expect("the socket is there");
        let signed = client.fetch_jwt_svid(["db"], None).await.expect("a server signs it");
        let valid = client.validate_jwt_token("db", signed.token()).await.expect("its reader accepts it");
        assert_eq!(valid.spiffe_id(), first.spiffe_id());
        client.validate_jwt_token("cache", signed.token()).await.expect_err("it is for another reader");
        let keys = client.fetch_jwt_bundles().await.expect("the keys are there");
        let keys = keys.get(first.spiffe_id().trust_domain()).expect("those of its own trust domain too");
        assert!(keys.find_jwt_authority(signed.key_id()).is_some(), "{} is not among {keys:?}", signed.key_id());
    });
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

/// A service that is a Python program of the page.
struct Service {
    program: Killed,
    log: PathBuf,
}

impl Service {
    fn start(python: &Python, name: &str, socket: &Path, program: &str) -> Self {
        let log = socket.with_file_name(format!("{name}.log"));
        let output = File::create(&log).expect("a log file can be made");
        let errors = output.try_clone().expect("a file can be shared");
        let mut command = python.command();
        command
            .args(["-u", "-c", &[include_str!("spiffe_tls.py"), program].concat()])
            .current_dir(socket.with_file_name(""));
        command.env("SPIFFE_ENDPOINT_SOCKET", format!("unix://{}", socket.display()));
        let started = command.stdin(Stdio::piped()).stdout(output).stderr(errors).spawn();
        Self { program: Killed(started.expect("Python can be started")), log }
    }

    /// Types a line.
    fn hear(&mut self, line: &str) {
        let input = self.program.0.stdin.as_mut().expect("it has one");
        writeln!(input, "{line}").expect("the program reads");
    }

    #[track_caller]
    fn wait_until_it_says(&self, text: &str) {
        wait::until(&format!("`{text}`"), || {
            let said = fs::read_to_string(&self.log).map_err(|error| error.to_string())?;
            wait::holds(said.contains(text), || said)
        });
    }
}

/// The leaf that a server shows.
fn served(address: SocketAddr) -> Result<String, String> {
    let (_, shown) = openssl(&["s_client", "-connect", &address.to_string()]);
    let (_, leaf) = shown.split_once("-----BEGIN CERTIFICATE-----").ok_or_else(|| shown.clone())?;
    Ok(leaf.split("-----END").next().unwrap_or_default().to_owned())
}

#[test]
fn python_services_speak_mutual_tls_through_a_rotation_and_refuse_another_service() {
    let python = Python::with_clients().expect("the clients can be installed");
    let (cluster, agent, directory, socket) = form(&["web", "api", "db"]);
    let address = free_address();
    let programs = pasted(PAGE, "Mutual TLS in Python");
    let [shared, serving, connecting] = programs.as_slice() else { panic!("the page has three files: {programs:?}") };
    fs::write(directory.path().join("identity.py"), shared).expect("a file can be written");
    let port = ("8643", &*address.port().to_string());
    let [serving, connecting] = [serving, connecting].map(|program| moved(program, &[port]));

    let web = Service::start(&python, "web", &socket, &serving);
    let leaf = wait::until("web to serve", || served(address));
    let client = |name| Service::start(&python, name, &socket, &moved(&connecting, &[("api", name)]));
    let [mut api, mut db] = ["api", "db"].map(client);
    api.hear("before");
    api.wait_until_it_says("hello before");
    db.hear("let me in");
    // Either the server's alert has come by then, or only the end of the connection.
    db.wait_until_it_says("OpenSSL.SSL.");
    web.wait_until_it_says("certificate verify failed");

    rotate(&cluster);
    for service in [&web, &api] {
        service.wait_until_it_says("another leaf");
    }
    assert_ne!(served(address).expect("it still serves"), leaf);
    api.hear("after");
    api.wait_until_it_says("hello after");
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}
