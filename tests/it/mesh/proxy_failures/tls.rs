//! TLS clients and servers that are not carrack's proxy, and that accept any peer.

use std::{
    fs,
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use carrack_authority::x509::CertificateFacts;
use carrack_tests::{leaf::LeafFiles, proxy::any_server_verifier};
use rustls::{
    ClientConfig, ClientConnection, ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};

pub(super) struct Credential {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
}

impl Credential {
    pub(super) fn read(files: &LeafFiles) -> Self {
        let chain = fs::read(&files.leaf).expect("failed to read the certificate chain");
        let key = fs::read(&files.key).expect("failed to read the key file");

        let chain =
            CertificateDer::pem_slice_iter(&chain).collect::<Result<_, _>>().expect("failed to decode the PEM text");
        Self { chain, key: PrivateKeyDer::from_pem_slice(&key).expect("failed to decode the PEM text") }
    }

    /// The fields of the certificate at this position in the chain.
    pub(super) fn facts(&self, position: usize) -> CertificateFacts {
        CertificateFacts::read(&self.chain[position]).expect("failed to parse the certificate")
    }

    /// Starts a server that sends `name` as one line, and then keeps the connection open.
    pub(super) fn serve(&self, name: &'static str) -> SocketAddr {
        self.serve_at(([127, 0, 0, 1], 0).into(), name)
    }

    pub(super) fn serve_at(&self, address: SocketAddr, name: &'static str) -> SocketAddr {
        let config =
            ServerConfig::builder().with_no_client_auth().with_single_cert(self.chain.clone(), self.key.clone_key());
        let config = Arc::new(config.expect("the key does not match the certificate"));

        let listener = TcpListener::bind(address).expect("failed to bind a free port");
        let address = listener.local_addr().expect("failed to get the listener's address");

        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let mut stream = StreamOwned::new(
                    ServerConnection::new(config.clone()).expect("failed to create the TLS connection"),
                    socket,
                );
                thread::spawn(move || {
                    stream.write_all(format!("{name}\n").as_bytes())?;
                    io::copy(&mut stream, &mut io::sink())
                });
            }
        });
        address
    }

    /// Opens a TLS connection, sends a newline, and returns the connection once the echo server behind
    /// `address` has responded.
    pub(super) fn reach(&self, address: SocketAddr) -> Result<StreamOwned<ClientConnection, TcpStream>, String> {
        let mut stream = self.connect(address);
        stream.write_all(b"\n").and_then(|()| stream.read_exact(&mut [0])).map_err(|error| error.to_string())?;
        Ok(stream)
    }

    pub(super) fn connect(&self, address: SocketAddr) -> StreamOwned<ClientConnection, TcpStream> {
        let config = ClientConfig::builder().dangerous().with_custom_certificate_verifier(any_server_verifier());
        let config = config
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
            .expect("the key does not match the certificate");

        let session = ClientConnection::new(Arc::new(config), ServerName::IpAddress(address.ip().into()));
        StreamOwned::new(session.expect("failed to create the TLS connection"), super::connect(address))
    }
}
