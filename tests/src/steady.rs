//! Generates a steady load of connections. A few threads open connections in a loop and record the errors.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use rustls::{
    ClientConfig, ClientConnection, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};

use crate::{leaf::LeafFiles, tls::verifier, wait};

/// Number of threads that open connections.
const THREADS: usize = 3;
/// Delay between two connections of one thread, because other tests share the machine.
const PAUSE: Duration = Duration::from_millis(10);
/// Read timeout of a connection.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of failures to record.
const FAILURES_MAX: usize = 20;

#[derive(Default)]
struct Counts {
    is_stopping: AtomicBool,
    succeeded: AtomicU64,
    failures: Mutex<Vec<String>>,
}

/// Threads that keep opening connections until the load is stopped.
pub struct SteadyLoad {
    counts: Arc<Counts>,
    threads: Vec<JoinHandle<()>>,
}

impl SteadyLoad {
    /// Starts threads that call `connect` in a loop.
    pub fn start(connect: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Self {
        let counts = Arc::<Counts>::default();
        let connect = Arc::new(connect);

        let threads = (0..THREADS).map(|_| {
            let counts = counts.clone();
            let connect = connect.clone();
            thread::spawn(move || {
                while !counts.is_stopping.load(Ordering::Relaxed) {
                    match connect() {
                        Ok(()) => drop(counts.succeeded.fetch_add(1, Ordering::Relaxed)),
                        Err(error) => {
                            let mut failures = counts.failures.lock().unwrap_or_else(PoisonError::into_inner);
                            if failures.len() < FAILURES_MAX {
                                failures.push(error);
                            }
                        }
                    }
                    thread::sleep(PAUSE);
                }
            })
        });

        Self { threads: threads.collect(), counts }
    }

    /// Waits until `more` additional connections have succeeded.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_for(&self, more: u64) {
        let succeeded = || self.counts.succeeded.load(Ordering::Relaxed);
        let before = succeeded();
        wait::until(&format!("{more} more connections"), || {
            wait::holds(succeeded() >= before + more, || {
                format!("{} succeeded; failures: {:?}", succeeded() - before, self.failures())
            })
        });
    }

    fn failures(&self) -> Vec<String> {
        self.counts.failures.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops the load, and asserts that no connection failed.
    ///
    /// # Panics
    /// Panics if a connection has failed.
    #[track_caller]
    pub fn expect_no_failure(self) {
        self.counts.is_stopping.store(true, Ordering::Relaxed);
        let counts = Arc::clone(&self.counts);
        for thread in self.threads {
            thread.join().expect("a load thread panicked");
        }

        let failures = counts.failures.lock().unwrap_or_else(PoisonError::into_inner).clone();
        assert_eq!(failures, Vec::<String>::new());
    }
}

/// Sends `GET /` over mTLS with the certificate in `client`, and expects status 200. The file `roots` is read again on
/// every call.
pub fn request_over_mtls(address: SocketAddr, roots: &str, client: &LeafFiles) -> Result<(), String> {
    let to_text = |error: &dyn std::fmt::Display| error.to_string();
    let read = |path: &str| fs::read(path).map_err(|error| format!("{path}: {error}"));
    let certificates = |path: &str| {
        let certificates = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
        certificates.map_err(|error| format!("{path}: {error}"))
    };

    let mut trusted = RootCertStore::empty();
    trusted.add_parsable_certificates(certificates(roots)?);
    let key = PrivateKeyDer::from_pem_slice(&read(&client.key)?).map_err(|error| to_text(&error))?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let chain_verifier = verifier(provider.clone(), Some(Arc::new(trusted)));
    let config = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13]);
    let config = config.map_err(|error| to_text(&error))?.dangerous().with_custom_certificate_verifier(chain_verifier);
    let config = config.with_client_auth_cert(certificates(&client.leaf)?, key).map_err(|error| to_text(&error))?;

    let name = ServerName::IpAddress(address.ip().into());
    let mut connection = ClientConnection::new(Arc::new(config), name).map_err(|error| to_text(&error))?;
    let mut socket = TcpStream::connect(address).map_err(|error| to_text(&error))?;
    socket.set_read_timeout(Some(READ_TIMEOUT)).map_err(|error| to_text(&error))?;
    let mut stream = rustls::Stream::new(&mut connection, &mut socket);

    let sent = stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n");
    sent.map_err(|error| to_text(&error))?;

    let mut response = [0; 15];
    stream.read_exact(&mut response).map_err(|error| to_text(&error))?;
    let response = String::from_utf8_lossy(&response).into_owned();
    wait::holds(response == "HTTP/1.1 200 OK", || response)
}
