//! Simulates a service mesh. Each workload watches its certificate and the trust bundle with blocking queries to its
//! agent. The workloads continuously open mTLS connections to each other, each with a full rustls handshake over TCP.
//! Failed connections are recorded with their error.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier},
    sign::CertifiedKey,
    version::TLS13,
};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::{
    http::{Http, runtime},
    tls::verifier,
    wait,
};

/// Number of concurrent connections. It is low because other tests share the machine.
const CLIENT_TASKS: usize = 6;
/// Delay between two connections of one client task.
const PAUSE: Duration = Duration::from_millis(4);
/// A TLS handshake that takes longer than this counts as failed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before retrying a failed blocking query.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of failures to record.
const FAILURES_MAX: usize = 20;

/// A workload's certificate and key.
#[derive(Clone, Debug)]
pub struct Leaf {
    /// `CertPEM`: the certificate, followed by its chain.
    pub chain_pem: String,
    /// `PrivateKeyPEM`: the private key.
    pub key_pem: String,
    /// The SPIFFE ID.
    pub uri: String,
}

/// A host: its agent, its workloads, and the port where they accept connections.
pub struct Host {
    /// The listen address that the host's workloads share. SNI selects the workload.
    pub accepts: SocketAddr,
    bundle: watch::Receiver<Arc<Vec<CertificateDer<'static>>>>,
    workloads: Vec<Workload>,
}

/// A service instance that watches its certificate.
pub struct Workload {
    /// The service name.
    pub service: String,
    leaf: watch::Receiver<Arc<Leaf>>,
    certified_key: watch::Receiver<Arc<CertifiedKey>>,
}

/// Hosts with workloads that talk to each other.
pub struct Mesh {
    hosts: Arc<Vec<Arc<Host>>>,
    counts: Arc<Counts>,
    next: Arc<AtomicUsize>,
    tasks: Mutex<JoinSet<()>>,
}

#[derive(Default)]
struct Counts {
    handshakes: AtomicU64,
    failures: Mutex<Vec<String>>,
}

impl Counts {
    fn fail(&self, text: String) {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        if failures.len() < FAILURES_MAX {
            failures.push(text);
        }
    }
}

impl Mesh {
    /// Starts `workloads` workloads per agent, and waits until each has a certificate. The clients in `agents` must
    /// carry an ACL token.
    ///
    /// # Panics
    /// Panics if an agent returns a malformed certificate or trust bundle.
    pub fn start(agents: &[Http], workloads: usize) -> Self {
        Self::start_with_pause(agents, workloads, PAUSE)
    }

    /// Like [`Self::start`], with a custom delay between two connections of one client task.
    pub fn start_with_pause(agents: &[Http], workloads: usize, pause: Duration) -> Self {
        let tasks = Mutex::new(JoinSet::new());
        let counts = Arc::new(Counts::default());
        let hosts = agents.iter().map(|agent| {
            let mut tasks = tasks.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::new(runtime().block_on(Host::start(agent, workloads, &mut tasks)))
        });
        let hosts: Arc<Vec<_>> = Arc::new(hosts.collect());

        let mesh = Self { hosts, counts, next: Arc::default(), tasks };
        mesh.start_traffic(pause);
        mesh
    }

    fn start_traffic(&self, pause: Duration) {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..CLIENT_TASKS {
            let hosts = self.hosts.clone();
            let counts = self.counts.clone();
            let next = self.next.clone();
            tasks.spawn_on(
                async move {
                    loop {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        connect(&hosts, number, &counts).await;
                        sleep(pause).await;
                    }
                },
                runtime().handle(),
            );
        }
    }

    /// Returns the hosts, one per agent.
    pub fn hosts(&self) -> &[Arc<Host>] {
        &self.hosts
    }

    /// How many handshakes have succeeded.
    pub fn handshakes(&self) -> u64 {
        self.counts.handshakes.load(Ordering::Relaxed)
    }

    /// Waits for `count` more successful handshakes, and then checks that no handshake has ever failed.
    #[track_caller]
    pub fn expect_handshakes_after(&self, event: &str, count: u64) {
        let before = self.handshakes();
        wait::until(&format!("{count} handshakes after {event}"), || {
            let handshakes = self.handshakes() - before;
            wait::holds(handshakes >= count, || format!("{handshakes} handshakes, {:?}", self.failures()))
        });

        let handshakes = self.handshakes();
        let failures = self.failures();
        assert!(
            failures.is_empty(),
            "handshakes failed during or after {event}; {handshakes} succeeded: {failures:#?}"
        );
    }

    /// Returns the errors of the first failed handshakes.
    pub fn failures(&self) -> Vec<String> {
        self.counts.failures.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The workloads of every host.
    pub fn workloads(&self) -> impl Iterator<Item = &Workload> {
        self.hosts.iter().flat_map(|host| &host.workloads)
    }
}

impl Drop for Mesh {
    fn drop(&mut self) {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).abort_all();
    }
}

impl Workload {
    /// Returns the workload's current certificate and key.
    pub fn leaf(&self) -> Arc<Leaf> {
        self.leaf.borrow().clone()
    }
}

impl Host {
    async fn start(agent: &Http, workloads: usize, tasks: &mut JoinSet<()>) -> Self {
        let bundle = watch_path(agent.clone(), "/v1/agent/connect/ca/roots".into(), read_bundle, tasks).await;

        let mut started = Vec::new();
        for number in 0..workloads {
            let service = format!("service-{number}");
            let path = format!("/v1/agent/connect/ca/leaf/{service}");
            let leaf = watch_path(agent.clone(), path, read_leaf, tasks).await;
            let certified_key = watch_certified_key(leaf.clone(), tasks);
            started.push(Workload { service, leaf, certified_key });
        }

        let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind a loopback port");
        let accepts = listener.local_addr().expect("the listener has no address");
        let resolver = Arc::new(SniResolver(
            started.iter().map(|workload| (workload.service.clone(), workload.certified_key.clone())).collect(),
        ));
        tasks.spawn(accept(listener, resolver, bundle.clone()));

        Self { accepts, bundle, workloads: started }
    }

    /// Returns the workloads on this host.
    pub fn workloads(&self) -> &[Workload] {
        &self.workloads
    }

    /// Returns the root certificates of the current trust bundle.
    pub fn bundle(&self) -> Arc<Vec<CertificateDer<'static>>> {
        self.bundle.borrow().clone()
    }
}

/// Converts the certificate and key to the form that rustls needs, again after each renewal.
fn watch_certified_key(
    mut leaf: watch::Receiver<Arc<Leaf>>,
    tasks: &mut JoinSet<()>,
) -> watch::Receiver<Arc<CertifiedKey>> {
    let (sender, receiver) = watch::channel(Arc::new(certified(&leaf.borrow())));
    tasks.spawn(async move {
        while leaf.changed().await.is_ok() {
            sender.send_replace(Arc::new(certified(&leaf.borrow_and_update())));
        }
    });
    receiver
}

fn certified(leaf: &Leaf) -> CertifiedKey {
    let key = PrivateKeyDer::from_pem_slice(leaf.key_pem.as_bytes()).expect("the key is not PEM");
    let key = provider().key_provider.load_private_key(key).expect("invalid private key");
    CertifiedKey::new(certificates(&leaf.chain_pem), key)
}

fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().expect("invalid PEM certificate")
}

fn read_leaf(body: &Value) -> Arc<Leaf> {
    let text = |key: &str| body[key].as_str().expect("the leaf response lacks a field").to_owned();
    Arc::new(Leaf { chain_pem: text("CertPEM"), key_pem: text("PrivateKeyPEM"), uri: text("ServiceURI") })
}

fn read_bundle(body: &Value) -> Arc<Vec<CertificateDer<'static>>> {
    let roots = body["Roots"].as_array().expect("the CA roots response has no `Roots`").iter();
    Arc::new(
        roots.flat_map(|root| certificates(root["RootCert"].as_str().expect("a root has no `RootCert`"))).collect(),
    )
}

/// Watches `path` with blocking queries. Returns after the first response.
async fn watch_path<T: Send + Sync + 'static>(
    agent: Http,
    path: String,
    read: fn(&Value) -> T,
    tasks: &mut JoinSet<()>,
) -> watch::Receiver<T> {
    let query = async move |index: &str| {
        let path = format!("{path}?index={index}&wait=10s");
        loop {
            match agent.send_async("GET", &path, None).await {
                Ok(response) if response.status == 200 => {
                    let index = response.header("x-consul-index").unwrap_or("0").to_owned();
                    return (index, response.json());
                }
                _ => sleep(RETRY_DELAY).await,
            }
        }
    };

    let (mut index, body) = query("0").await;
    let (sender, receiver) = watch::channel(read(&body));

    tasks.spawn(async move {
        loop {
            let (next, body) = query(&index).await;
            if next != index {
                sender.send_replace(read(&body));
            }
            index = next;
        }
    });
    receiver
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

fn roots(bundle: &[CertificateDer<'static>]) -> Arc<RootCertStore> {
    let mut store = RootCertStore::empty();
    for root in bundle {
        store.add(root.clone()).expect("the root is not a valid trust anchor");
    }
    Arc::new(store)
}

/// Opens one connection between two workloads. `number` selects the pair.
async fn connect(hosts: &[Arc<Host>], number: usize, counts: &Counts) {
    let client_host = &hosts[number % hosts.len()];
    let server_host = &hosts[number / hosts.len() % hosts.len()];
    let client = &client_host.workloads[number % client_host.workloads.len()];
    let server = &server_host.workloads[number.wrapping_mul(7) % server_host.workloads.len()];

    match timeout(HANDSHAKE_TIMEOUT, handshake(client_host, client, server_host, server)).await {
        Ok(Ok(())) => drop(counts.handshakes.fetch_add(1, Ordering::Relaxed)),
        Ok(Err(error)) => counts.fail(format!("{} to {}: {error}", client.service, server.service)),
        Err(_) => counts.fail(format!("{} to {}: handshake timed out", client.service, server.service)),
    }
}

async fn handshake(from: &Host, client: &Workload, to: &Host, server: &Workload) -> Result<(), String> {
    let text = |error: &dyn std::error::Error| error.to_string();
    let verifier = verifier(provider(), Some(roots(&from.bundle())));
    let certified_key = client.certified_key.borrow().clone();
    let config = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
    let config = config.map_err(|error| text(&error))?.dangerous().with_custom_certificate_verifier(verifier);
    let resolver = rustls::sign::SingleCertAndKey::from(CertifiedKey::clone(&certified_key));
    let mut config = config.with_client_cert_resolver(Arc::new(resolver));
    config.resumption = Resumption::disabled();

    let name = ServerName::try_from(format!("{}.mesh.test", server.service)).map_err(|error| text(&error))?;
    let stream = TcpStream::connect(to.accepts).await.map_err(|error| text(&error))?;
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| text(&error))?;

    // In TLS 1.3, the client learns that its certificate was rejected only after the handshake, so exchange a byte.
    stream.write_all(b"?").await.map_err(|error| text(&error))?;
    let mut response = [0];
    stream.read_exact(&mut response).await.map_err(|error| text(&error))?;
    Ok(())
}

async fn accept(
    listener: TcpListener,
    resolver: Arc<SniResolver>,
    bundle: watch::Receiver<Arc<Vec<CertificateDer<'static>>>>,
) {
    while let Ok((stream, _)) = listener.accept().await {
        let resolver = resolver.clone();
        let bundle = bundle.borrow().clone();
        tokio::spawn(async move {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots(&bundle), provider()).build();
            let verifier = verifier.expect("the trust bundle is empty");
            let config = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
            let config = config.expect("TLS 1.3 is unsupported").with_client_cert_verifier(verifier);
            let mut config = config.with_cert_resolver(resolver);
            config.send_tls13_tickets = 0;

            // Ignore a failed handshake here, because the connecting workload records it.
            let Ok(mut stream) = TlsAcceptor::from(Arc::new(config)).accept(stream).await else { return };
            let mut request = [0];
            if stream.read_exact(&mut request).await.is_ok() {
                drop(stream.write_all(b"!").await);
                drop(stream.shutdown().await);
            }
        });
    }
}

/// Selects the server certificate by SNI.
#[derive(Debug)]
struct SniResolver(Vec<(String, watch::Receiver<Arc<CertifiedKey>>)>);

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let service = hello.server_name()?.split('.').next()?;
        let found = self.0.iter().find(|(name, _)| name == service);
        found.map(|(_, certified_key)| certified_key.borrow().clone())
    }
}
