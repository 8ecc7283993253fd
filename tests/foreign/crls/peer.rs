//! A workload that presents its certificate to a verifier, as a TLS client or as a TLS server.

use std::{
    error::Error,
    io::{self, BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    sync::Arc,
};

use carrack_tests::{command::Carrack, proxy::any_server_verifier, wait::DEFAULT_TIMEOUT};
use rustls::{
    ClientConfig, ClientConnection, ServerConfig, ServerConnection, StreamOwned,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use serde_json::Value;
use tempfile::TempDir;

/// A certificate of `web`. The peer resumes its TLS sessions if the verifier allows that. It verifies no certificates
/// itself, so every rejection comes from the verifier.
pub(super) struct Peer {
    pub(super) serial: String,
    pub(super) server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    pub(super) directory: TempDir,
}

impl Peer {
    /// Requests a new certificate from the server with this HTTP address.
    pub(super) fn issue(server: SocketAddr, token: &str) -> Result<Self, String> {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let command =
            Carrack::new(["leaf", "get", "web", "--out", ".", "--format", "json"]).directory(directory.path());
        let output = command.env("CARRACK_HTTP_ADDR", format!("http://{server}")).env("CARRACK_TOKEN", token).run();
        Ok(Self::load(directory, &output.output_or_reason()?).expect("failed to load the certificate"))
    }

    fn load(directory: TempDir, output: &str) -> Result<Self, Box<dyn Error>> {
        let serial = serde_json::from_str::<Value>(output)?["SerialNumber"].as_str().ok_or("no serial number")?.into();
        let chain = CertificateDer::pem_file_iter(directory.path().join("web.pem"))?.collect::<Result<Vec<_>, _>>()?;
        let key = PrivateKeyDer::from_pem_file(directory.path().join("web.key"))?;

        let server = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain.clone(), key.clone_key())?;
        let client = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(any_server_verifier())
            .with_client_auth_cert(chain, key)?;

        Ok(Self { serial, server: server.into(), client: client.into(), directory })
    }

    pub(super) fn file(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Sends `GET /` on a new connection, and returns the response's status line.
    pub(super) fn request(&self, address: SocketAddr) -> Result<String, Box<dyn Error>> {
        // rustls caches sessions by server name, so each verifier needs its own.
        let name = format!("port-{}.test", address.port());
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
        let mut stream =
            StreamOwned::new(ClientConnection::new(self.client.clone(), name.clone().try_into()?)?, socket);

        // Send the request with the end of the handshake. A later write could fail and hide an alert.
        stream
            .conn
            .writer()
            .write_all(format!("GET / HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n").as_bytes())?;
        Ok(BufReader::new(stream).lines().next().ok_or("the connection was closed")??)
    }
}

/// Responds to one HTTPS request.
pub(super) fn respond(config: Arc<ServerConfig>, socket: &TcpStream) -> io::Result<()> {
    socket.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
    let mut stream = StreamOwned::new(ServerConnection::new(config).map_err(io::Error::other)?, socket);
    BufReader::new(&mut stream).lines().find(|line| line.as_ref().map_or(true, String::is_empty)).transpose()?;

    stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")?;
    stream.conn.send_close_notify();
    stream.flush()
}
