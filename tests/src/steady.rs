//! A steady load of connections to a program: a few threads open one after the other, and what fails is kept with its
//! reason.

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

/// How many connections are opened at once.
const THREADS: usize = 3;
/// A pause between two connections of one thread: the machine has other work too.
const PAUSE: Duration = Duration::from_millis(10);
/// A connection that takes longer has failed.
const PATIENCE: Duration = Duration::from_secs(30);
/// The most failures that are kept.
const FAILURES_MAX: usize = 20;

#[derive(Default)]
struct Counts {
    is_over: AtomicBool,
    made: AtomicU64,
    failures: Mutex<Vec<String>>,
}

/// Connections that are opened until the load is ended.
pub struct SteadyLoad {
    counts: Arc<Counts>,
    threads: Vec<JoinHandle<()>>,
}

impl SteadyLoad {
    /// Opens one connection after the other.
    pub fn start(connect: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Self {
        let (counts, connect) = (Arc::<Counts>::default(), Arc::new(connect));
        let threads = (0..THREADS).map(|_| {
            let (counts, connect) = (counts.clone(), connect.clone());
            thread::spawn(move || {
                while !counts.is_over.load(Ordering::Relaxed) {
                    match connect() {
                        Ok(()) => drop(counts.made.fetch_add(1, Ordering::Relaxed)),
                        Err(why) => {
                            let mut failures = counts.failures.lock().unwrap_or_else(PoisonError::into_inner);
                            if failures.len() < FAILURES_MAX {
                                failures.push(why);
                            }
                        }
                    }
                    thread::sleep(PAUSE);
                }
            })
        });
        Self { threads: threads.collect(), counts }
    }

    /// Waits for as many more connections.
    ///
    /// # Panics
    /// Panics if they are not made.
    #[track_caller]
    pub fn wait_for(&self, more: u64) {
        let made = || self.counts.made.load(Ordering::Relaxed);
        let before = made();
        wait::until(&format!("{more} more connections"), || {
            wait::holds(made() >= before + more, || format!("{} were made, {:?}", made() - before, self.failures()))
        });
    }

    fn failures(&self) -> Vec<String> {
        self.counts.failures.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Ends the load.
    ///
    /// # Panics
    /// Panics if a connection has failed.
    #[track_caller]
    pub fn expect_no_failure(self) {
        self.counts.is_over.store(true, Ordering::Relaxed);
        let failures = Arc::clone(&self.counts);
        for thread in self.threads {
            thread.join().expect("the thread ends");
        }
        let failures = failures.failures.lock().unwrap_or_else(PoisonError::into_inner).clone();
        assert_eq!(failures, Vec::<String>::new());
    }
}

/// Opens a mutual TLS connection with a client's leaf, by the roots that are in a file at this moment, and asks for
/// `/`.
pub fn ask_https(address: SocketAddr, roots: &str, client: &LeafFiles) -> Result<(), String> {
    let told = |error: &dyn std::fmt::Display| error.to_string();
    let read = |path: &str| fs::read(path).map_err(|error| format!("{path}: {error}"));
    let certificates = |path: &str| {
        let certificates = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
        certificates.map_err(|error| format!("{path}: {error}"))
    };
    let mut trusted = RootCertStore::empty();
    trusted.add_parsable_certificates(certificates(roots)?);
    let key = PrivateKeyDer::from_pem_slice(&read(&client.key)?).map_err(|error| told(&error))?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let by_roots = verifier(provider.clone(), Some(Arc::new(trusted)));
    let config = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13]);
    let config = config.map_err(|error| told(&error))?.dangerous().with_custom_certificate_verifier(by_roots);
    let config = config.with_client_auth_cert(certificates(&client.leaf)?, key).map_err(|error| told(&error))?;
    let name = ServerName::IpAddress(address.ip().into());
    let mut connection = ClientConnection::new(Arc::new(config), name).map_err(|error| told(&error))?;
    let mut socket = TcpStream::connect(address).map_err(|error| told(&error))?;
    socket.set_read_timeout(Some(PATIENCE)).map_err(|error| told(&error))?;
    let mut stream = rustls::Stream::new(&mut connection, &mut socket);
    let asked = stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n");
    asked.map_err(|error| told(&error))?;
    let mut answer = [0; 15];
    stream.read_exact(&mut answer).map_err(|error| told(&error))?;
    let answer = String::from_utf8_lossy(&answer).into_owned();
    wait::holds(answer == "HTTP/1.1 200 OK", || answer)
}
