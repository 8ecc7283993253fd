//! Tests that the client trusts only servers certified by its CA file.

use std::{io::Write as _, net::SocketAddr, path::PathBuf};

use carrack_client::endpoints::CHECK_LIVENESS;
use rustls_pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// A TLS server on loopback with a self-signed certificate and a fixed response.
struct TlsServer {
    address: SocketAddr,
    certificate: String,
}

fn tls_server() -> TlsServer {
    let pair = rcgen::KeyPair::generate().expect("a key");
    let params = rcgen::CertificateParams::new(vec!["127.0.0.1".into()]).expect("a name");
    let certificate = params.self_signed(&pair).expect("a certificate");
    let key = PrivateKeyDer::try_from(pair.serialize_der()).expect("a key");

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("TLS 1.3").with_no_client_auth();
    let config = config.with_single_cert(vec![certificate.der().clone()], key).expect("the key should match");

    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a listener");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(serve(listener, tokio_rustls::TlsAcceptor::from(Arc::new(config))));
    });
    TlsServer { address, certificate: certificate.pem() }
}

async fn serve(listener: std::net::TcpListener, acceptor: tokio_rustls::TlsAcceptor) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
    while let Ok((stream, _)) = listener.accept().await {
        // A client that trusts another CA aborts the handshake.
        let Ok(mut stream) = acceptor.accept(stream).await else { continue };
        let mut request = [0; 4096];
        let length = stream.read(&mut request).await.expect("a request");
        assert!(length > 0);

        let response = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\ntrue";
        stream.write_all(response.as_bytes()).await.expect("failed to send the response");
        stream.shutdown().await.expect("failed to close the stream");
    }
}

fn file(pem: &str) -> (tempfile::NamedTempFile, PathBuf) {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(pem.as_bytes()).expect("failed to write the file");
    let path = file.path().into();
    (file, path)
}

fn client(server: &TlsServer, cacert: Option<PathBuf>) -> Result<Client, CliError> {
    Client::new(Connection { address: format!("https://{}", server.address), cacert, ..Connection::default() })
}

#[tokio::test]
async fn trusted_server_is_accepted() {
    let server = tls_server();
    let (_file, path) = file(&server.certificate);
    let client = client(&server, Some(path)).expect("a client");
    assert_eq!(client.send_raw(CHECK_LIVENESS.request()).await.expect("a response").bytes(), b"true");
}

#[tokio::test]
async fn untrusted_server_is_rejected() {
    let server = tls_server();
    let other = tls_server();
    let (_file, path) = file(&other.certificate);

    let error = client(&server, Some(path))
        .expect("a client")
        .send_raw(CHECK_LIVENESS.request())
        .await
        .map(drop)
        .expect_err("the server must not be trusted");

    assert!(matches!(error, CliError::Unreachable { .. }));
    let report = error.report();
    assert!(report.contains("invalid peer certificate") && report.contains("use the `server-ca.pem`"), "{report}");
    assert!(!report.contains("UnknownIssuer") && !report.contains("BadSignature"), "{report}");
}

#[test]
fn missing_or_invalid_ca_file_is_an_error() {
    let server = TlsServer { address: ([127, 0, 0, 1], 1).into(), certificate: String::new() };
    assert_eq!(client(&server, None).err().map(|error| error.exit_code()), Some(2));

    let (_file, path) = file("no certificate");
    let error = client(&server, Some(path)).err().map(|error| error.to_string()).unwrap_or_default();
    assert!(error.ends_with("the file contains no certificate"), "{error}");
}
