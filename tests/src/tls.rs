//! TLS peers for tests. The clients never verify host names: an unauthenticated client accepts any server certificate,
//! and a workload verifies the chain against its roots.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use rustls::{
    AlertDescription, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    ServerConnection, SignatureScheme, StreamOwned,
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
/// The length of an HTTP/2 frame header.
const FRAME_HEADER_BYTES: usize = 9;
/// The type of an HTTP/2 `SETTINGS` frame, and its acknowledgement flag (RFC 9113 section 6.5).
const SETTINGS: u8 = 4;
const ACK: u8 = 1;
/// The number of frames that a server may send before it acknowledges the client's settings.
const FRAMES_BEFORE_ACK_MAX: usize = 8;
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

/// Parses a PEM trust bundle.
pub fn root_store(pem: &str) -> anyhow::Result<RootCertStore> {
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
        let mut receiver = rustls::Connection::from(ServerConnection::new(self.1.clone())?);
        let mut bytes = 0;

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

/// A server's response to an HTTP/2 connection over TLS.
#[derive(Debug, PartialEq)]
pub enum Http2Outcome {
    /// The server sent its settings, and acknowledged the client's.
    Served,
    /// The server rejected the connection with this TLS alert.
    Rejected(AlertDescription),
}

/// Opens an HTTP/2 connection over TLS. A timeout, another protocol, and a close without a TLS alert are errors.
pub fn probe_http_2(address: SocketAddr, credential: Option<&Credential>) -> io::Result<Http2Outcome> {
    let mut stream = connect(address, credential)?;

    // A TLS 1.3 client learns only after the handshake that its certificate was rejected. Queuing the preface sends it
    // with the last handshake message, so that no later write can fail before the alert is read.
    stream.conn.writer().write_all(HTTP_2_PREFACE)?;

    let Err(error) = read_server_preface(&mut stream) else { return Ok(Http2Outcome::Served) };
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(Error::AlertReceived(alert)) => Ok(Http2Outcome::Rejected(*alert)),
        _ => Err(error),
    }
}

/// Reads the server's `SETTINGS` frame, and the frames up to its acknowledgement of the client's settings.
fn read_server_preface(stream: &mut impl Read) -> io::Result<()> {
    if read_connection_frame(stream)? != (SETTINGS, 0) {
        return Err(io::Error::other("the server's first frame is not SETTINGS"));
    }

    for _ in 0..FRAMES_BEFORE_ACK_MAX {
        if read_connection_frame(stream)? == (SETTINGS, ACK) {
            return Ok(());
        }
    }
    Err(io::Error::other("the server did not acknowledge the client's settings"))
}

/// Reads an HTTP/2 frame that belongs to no stream, and returns its type and flags.
fn read_connection_frame(stream: &mut impl Read) -> io::Result<(u8, u8)> {
    let mut header = [0; FRAME_HEADER_BYTES];
    stream.read_exact(&mut header)?;
    let [0, length_high, length_low, frame_type, flags, 0, 0, 0, 0] = header else {
        return Err(io::Error::other(format!("expected an HTTP/2 frame header, got `{}`", header.escape_ascii())));
    };

    let mut payload = vec![0; u16::from_be_bytes([length_high, length_low]).into()];
    stream.read_exact(&mut payload)?;
    Ok((frame_type, flags))
}

/// Sends `bytes` over TLS, and returns everything that the server sends before it closes the connection.
///
/// # Panics
/// Panics if the TCP connection fails, or if the server does not close it before the timeout.
pub fn send_and_read(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = connect(address, None).unwrap_or_else(|error| panic!("{address}: {error}"));

    // The server may close the connection during the write. The caller needs only the data received until then.
    let _ = stream.write_all(bytes);

    let mut response = Vec::new();
    if let Err(error) = stream.read_to_end(&mut response) {
        assert_ne!(error.kind(), ErrorKind::WouldBlock, "{address} did not close the connection");
    }
    response
}

fn connect(
    address: SocketAddr,
    credential: Option<&Credential>,
) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let config = config(credential).map_err(io::Error::other)?;
    let name = ServerName::IpAddress(address.ip().into());
    let connection = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;

    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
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
pub fn verifier(provider: Arc<CryptoProvider>, roots: Option<Arc<RootCertStore>>) -> Arc<dyn ServerCertVerifier> {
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
    let address = listener.local_addr().expect("the listener has no address");
    let received_bytes = Arc::<Mutex<Vec<u8>>>::default();
    let config = Arc::new(config);
    let recorded = received_bytes.clone();

    thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let Ok(mut connection) = ServerConnection::new(config.clone()) else { return };
            let mut stream = rustls::Stream::new(&mut connection, &mut socket);
            let mut bytes = [0; 4096];
            // Only a client that trusts the certificate sends data. Other clients abort the handshake.
            while let Ok(count @ 1..) = stream.read(&mut bytes) {
                recorded.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(&bytes[..count]);
            }
        }
    });

    Impostor { address, received_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_and_their_acknowledgement_count_as_http_2() {
        let settings = &b"\0\0\x06\x04\0\0\0\0\0\0\x03\0\0\0\x64"[..];
        let acknowledgement = &b"\0\0\0\x04\x01\0\0\0\0"[..];
        let goaway = &b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\x01"[..];
        let is_http_2 = |frames: &[&[u8]]| read_server_preface(&mut &frames.concat()[..]).is_ok();

        assert!(is_http_2(&[settings, acknowledgement]));
        assert!(!is_http_2(&[b"HTTP/1.1 400 Bad Request\r\n\r\n"]));
        assert!(!is_http_2(&[goaway, acknowledgement]));
        assert!(!is_http_2(&[settings, goaway]));
    }
}
