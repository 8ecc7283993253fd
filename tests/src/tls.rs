//! TLS peers for tests. The clients never verify host names: an unauthenticated client accepts any server certificate,
//! and a workload verifies the chain against its roots.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore, ServerConfig, ServerConnection,
    SignatureScheme, StreamOwned,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier},
};

/// The HTTP/2 client preface (RFC 9113 section 3.4), followed by an empty `SETTINGS` frame.
const HTTP_2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The length of an HTTP/2 frame header. A server that accepts the connection sends a frame first.
const FRAME_HEAD_BYTES: usize = 9;
/// How long to wait for data from the server.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A certificate chain and its private key.
pub struct Credential {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Credential {
    /// Parses a PEM certificate chain and a PEM private key.
    ///
    /// # Panics
    /// Panics if either is not valid PEM.
    pub fn from_pem(chain: &str, key: &str) -> Self {
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes());
        let chain = chain.collect::<Result<_, _>>().expect("the chain is not valid PEM");
        Self { chain, key: PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("the key is not valid PEM") }
    }
}

pub(crate) fn root_store(pem: &str) -> anyhow::Result<RootCertStore> {
    let mut store = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        store.add(root?)?;
    }
    Ok(store)
}

/// A client and a server that run full mutual TLS handshakes in memory.
pub struct PeerPair(Arc<ClientConfig>, Arc<ServerConfig>);

impl PeerPair {
    /// Each peer is a credential and its PEM trust bundle.
    pub fn new(client: (Credential, &str), server: (Credential, &str)) -> anyhow::Result<Self> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let client = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier(provider.clone(), Some(root_store(client.1)?.into())))
            .with_client_auth_cert(client.0.chain, client.0.key)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(root_store(server.1)?.into(), provider.clone());
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(server.0.chain, server.0.key)?;
        server.send_tls13_tickets = 0;
        Ok(Self(client.into(), server.into()))
    }

    /// Returns the number of bytes that both peers sent.
    pub fn handshake(&self) -> anyhow::Result<usize> {
        let mut sender = rustls::Connection::from(ClientConnection::new(self.0.clone(), "peer".try_into()?)?);
        let (mut receiver, mut bytes) = (rustls::Connection::from(ServerConnection::new(self.1.clone())?), 0);
        while sender.is_handshaking() || receiver.is_handshaking() {
            let mut flight = Vec::new();
            anyhow::ensure!(sender.write_tls(&mut flight)? > 0, "the handshake stalled");
            let mut unread = &flight[..];
            while !unread.is_empty() {
                bytes += receiver.read_tls(&mut unread)?;
                receiver.process_new_packets()?;
            }
            std::mem::swap(&mut sender, &mut receiver);
        }
        Ok(bytes)
    }
}

/// Checks that `address` accepts an HTTP/2 connection over TLS, and returns the connection error otherwise. Waits for
/// the first frame, because a TLS 1.3 client learns only after the handshake that its certificate was rejected.
pub fn is_served_http_2(address: SocketAddr, credential: Option<&Credential>) -> Result<(), String> {
    let mut stream = connect(address, credential)?;
    let to_text = |error: std::io::Error| error.to_string();
    stream.write_all(HTTP_2_PREFACE).map_err(to_text)?;
    let mut head = [0; FRAME_HEAD_BYTES];
    stream.read_exact(&mut head).map_err(to_text)
}

/// Sends `bytes` over TLS, and returns everything that the server sends before it closes the connection.
///
/// # Panics
/// Panics if the TCP connection fails.
pub fn send_and_read(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = connect(address, None).unwrap_or_else(|error| panic!("{address}: {error}"));
    let mut response = Vec::new();
    // The server may close the connection during the write. The caller needs only the data received until then.
    let _ = stream.write_all(bytes);
    let _ = stream.read_to_end(&mut response);
    response
}

fn connect(
    address: SocketAddr,
    credential: Option<&Credential>,
) -> Result<StreamOwned<ClientConnection, TcpStream>, String> {
    let to_text = |error: std::io::Error| error.to_string();
    let config = config(credential).map_err(|error| error.to_string())?;
    let name = ServerName::IpAddress(address.ip().into());
    let connection = ClientConnection::new(Arc::new(config), name).map_err(|error| error.to_string())?;
    let socket = TcpStream::connect(address).map_err(to_text)?;
    socket.set_read_timeout(Some(READ_TIMEOUT)).map_err(to_text)?;
    Ok(StreamOwned::new(connection, socket))
}

fn config(credential: Option<&Credential>) -> Result<ClientConfig, Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = verifier(provider.clone(), None);
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match credential {
        Some(credential) => builder.with_client_auth_cert(credential.chain.clone(), credential.key.clone_key())?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// Returns a verifier that checks the server's chain against `roots`. It ignores the host name, because SPIFFE
/// certificates have no DNS name. Without roots, it accepts any certificate.
pub(crate) fn verifier(
    provider: Arc<CryptoProvider>,
    roots: Option<Arc<RootCertStore>>,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ChainVerifier { provider, roots })
}

#[derive(Debug)]
struct ChainVerifier {
    provider: Arc<CryptoProvider>,
    /// `None` accepts any server certificate.
    roots: Option<Arc<RootCertStore>>,
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(roots) = &self.roots {
            let leaf = ParsedCertificate::try_from(end_entity)?;
            let algorithms = self.provider.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("the servers speak TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// A TLS server with a self-signed certificate, which clients should reject.
pub struct Impostor {
    /// The listen address.
    pub address: SocketAddr,
    received_bytes: Arc<Mutex<Vec<u8>>>,
}

impl Impostor {
    /// Returns the application data that clients have sent after a handshake.
    pub fn received_bytes(&self) -> Vec<u8> {
        self.received_bytes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Starts a TLS server on a free port, with a self-signed certificate for `names`.
///
/// # Panics
/// Panics if the server cannot be started.
pub fn start_impostor(names: &[&str]) -> Impostor {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let generated = rcgen::generate_simple_self_signed(names).expect("failed to generate a certificate");
    let Credential { chain, key } = Credential::from_pem(&generated.cert.pem(), &generated.signing_key.serialize_pem());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("unsupported TLS versions").with_no_client_auth().with_single_cert(chain, key);
    let mut config = config.expect("the key does not match the certificate");
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind a loopback port");
    let (address, received_bytes) =
        (listener.local_addr().expect("the listener has no address"), Arc::<Mutex<Vec<u8>>>::default());
    let (config, recorded) = (Arc::new(config), received_bytes.clone());
    thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let Ok(mut connection) = ServerConnection::new(config.clone()) else { return };
            let (mut stream, mut bytes) = (rustls::Stream::new(&mut connection, &mut socket), [0; 4096]);
            // Only a client that trusts the certificate sends data. Other clients abort the handshake.
            while let Ok(count @ 1..) = stream.read(&mut bytes) {
                recorded.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(&bytes[..count]);
            }
        }
    });
    Impostor { address, received_bytes }
}
