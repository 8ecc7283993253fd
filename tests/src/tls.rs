//! TLS as clients speak it that look at no name: a stranger, who believes whatever the server shows, and a workload,
//! which has roots.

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

/// How HTTP/2 begins (RFC 9113 section 3.4), with empty settings.
const HTTP_2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The length of the head of an HTTP/2 frame: a server that serves begins with one.
const FRAME_HEAD_BYTES: usize = 9;
/// A server that says nothing for so long says nothing.
const PATIENCE: Duration = Duration::from_secs(30);

/// Certificate chain and key of a stranger.
pub struct Credential {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Credential {
    /// A credential from its PEM forms.
    ///
    /// # Panics
    /// Panics if they are none.
    pub fn from_pem(chain: &str, key: &str) -> Self {
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes());
        let chain = chain.collect::<Result<_, _>>().expect("the chain is PEM");
        Self { chain, key: PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("the key is PEM") }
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

/// Speaks TLS and HTTP/2 with a port. An error says how the server broke off; TLS 1.3 tells a client of its
/// certificate's refusal only after the handshake, so that the first frame is waited for.
pub fn is_served_http_2(address: SocketAddr, credential: Option<&Credential>) -> Result<(), String> {
    let mut stream = connect(address, credential)?;
    let told = |error: std::io::Error| error.to_string();
    stream.write_all(HTTP_2).map_err(told)?;
    let mut head = [0; FRAME_HEAD_BYTES];
    stream.read_exact(&mut head).map_err(told)
}

/// Says this inside of TLS, and gives what the server answers before it ends the connection.
///
/// # Panics
/// Panics if there is no TLS server.
pub fn answer_to(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = connect(address, None).unwrap_or_else(|error| panic!("{address}: {error}"));
    let mut answer = Vec::new();
    // A server that has had enough ends the connection while it is spoken to; what it said before that is what is asked
    // for.
    let _ = stream.write_all(bytes);
    let _ = stream.read_to_end(&mut answer);
    answer
}

fn connect(
    address: SocketAddr,
    credential: Option<&Credential>,
) -> Result<StreamOwned<ClientConnection, TcpStream>, String> {
    let told = |error: std::io::Error| error.to_string();
    let config = config(credential).map_err(|error| error.to_string())?;
    let name = ServerName::IpAddress(address.ip().into());
    let connection = ClientConnection::new(Arc::new(config), name).map_err(|error| error.to_string())?;
    let socket = TcpStream::connect(address).map_err(told)?;
    socket.set_read_timeout(Some(PATIENCE)).map_err(told)?;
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

/// Verifies a server's chain by these roots, and no name: a SPIFFE id has none of DNS. Without roots whatever is shown
/// is believed.
pub(crate) fn verifier(
    provider: Arc<CryptoProvider>,
    roots: Option<Arc<RootCertStore>>,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ByRoots { provider, roots })
}

#[derive(Debug)]
struct ByRoots {
    provider: Arc<CryptoProvider>,
    /// None: a stranger wants in, not to be safe.
    roots: Option<Arc<RootCertStore>>,
}

impl ServerCertVerifier for ByRoots {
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

/// A TLS server that nobody has certified.
pub struct Impostor {
    /// Where it listens.
    pub address: SocketAddr,
    heard: Arc<Mutex<Vec<u8>>>,
}

impl Impostor {
    /// What clients have said to it inside of TLS.
    pub fn heard(&self) -> Vec<u8> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Serves on a port of its own with a certificate that it made itself, for these names.
///
/// # Panics
/// Panics if it cannot.
pub fn serve_as(names: &[&str]) -> Impostor {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let made = rcgen::generate_simple_self_signed(names).expect("anybody can make one");
    let Credential { chain, key } = Credential::from_pem(&made.cert.pem(), &made.signing_key.serialize_pem());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("the provider has them").with_no_client_auth().with_single_cert(chain, key);
    let mut config = config.expect("the key is that of the certificate");
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let (address, heard) = (listener.local_addr().expect("it has an address"), Arc::<Mutex<Vec<u8>>>::default());
    let (config, of_clients) = (Arc::new(config), heard.clone());
    thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let Ok(mut connection) = ServerConnection::new(config.clone()) else { return };
            let (mut said, mut bytes) = (rustls::Stream::new(&mut connection, &mut socket), [0; 4096]);
            // A client that believes it goes on after the handshake; any other breaks off.
            while let Ok(count @ 1..) = said.read(&mut bytes) {
                of_clients.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(&bytes[..count]);
            }
        }
    });
    Impostor { address, heard }
}
