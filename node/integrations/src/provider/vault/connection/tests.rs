//! Requests to scripted HTTPS servers with self-signed certificates.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpListener,
};

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;

use super::*;

const NAME: &str = "vault.invalid";
const OK: &str = "204 No Content";

struct Certificate {
    pem: String,
    config: Arc<ServerConfig>,
}

impl Certificate {
    fn new(change: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut params = CertificateParams::new([NAME.to_owned(), "192.0.2.1".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();

        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = config.with_single_cert(vec![certificate.der().clone()], key).unwrap();
        Self { pem: certificate.pem(), config: Arc::new(config) }
    }

    /// Serves one response per connection. A response is a status, optionally followed by headers.
    fn serve(&self, host: &str, responses: &[&str]) -> String {
        let listener = TcpListener::bind((host, 0)).unwrap();
        let address = format!("https://{}", listener.local_addr().unwrap());
        let responses: Vec<String> = responses.iter().map(|&response| response.into()).collect();
        let config = self.config.clone();

        std::thread::spawn(move || {
            for response in responses {
                let socket = listener.accept().unwrap().0;
                let mut stream = StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), socket);
                let mut lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
                if lines.any(|line| line.is_empty()) {
                    write!(stream, "HTTP/1.1 {response}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").unwrap();
                    stream.flush().unwrap();
                }
            }
        });
        address
    }

    /// Sends a request with this certificate as `CAFile`.
    async fn request(&self, address: String, server_name: &str) -> Result<Value, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, &self.pem).unwrap();
        let ca_file = Some(file.path().display().to_string());
        let tls_server_name = Some(server_name.into());
        let settings = VaultSettings { address, ca_file, tls_server_name, ..VaultSettings::default() };

        let request =
            VaultRequest { method: Method::GET, path: "sys/health", namespace: "", token: Some("t"), body: None };
        Connection::new(Arc::new(settings)).request(&request).await.map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn a_self_signed_server_certificate_is_accepted_as_ca_file() {
    for is_ca in [IsCa::Ca(BasicConstraints::Unconstrained), IsCa::ExplicitNoCa, IsCa::NoCa] {
        let certificate = Certificate::new(|params| params.is_ca = is_ca);
        assert_eq!(certificate.request(certificate.serve("127.0.0.1", &[OK]), NAME).await, Ok(Value::Null));
    }
}

#[tokio::test]
async fn a_self_signed_certificate_must_be_the_configured_one_valid_and_for_the_name() {
    let good = Certificate::new(|_| {});
    let other = Certificate::new(|_| {});
    let expired = Certificate::new(|params| params.not_after = date_time_ymd(2001, 1, 1));

    for (trusted, served, name, reason) in [
        (&good, &other, NAME, "is not trusted"),
        (&good, &good, "other.invalid", "not valid for the expected name"),
        (&expired, &expired, NAME, "has expired"),
    ] {
        let error = trusted.request(served.serve("127.0.0.1", &[OK]), name).await.unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_redirect_reaches_its_target_and_keeps_the_server_name() {
    let certificate = Certificate::new(|_| {});
    let redirect =
        |to: &str| certificate.serve("127.0.0.1", &[&format!("307 Redirect\r\nLocation: {to}/v1/sys/health")]);

    for name in [NAME, "192.0.2.1"] {
        let standby = redirect(&certificate.serve("127.0.0.2", &[OK]));
        assert_eq!(certificate.request(standby, name).await, Ok(Value::Null), "{name}");
    }

    let plain = certificate.serve("127.0.0.2", &[OK]).replace("https", "http");
    assert!(certificate.request(redirect(&plain), NAME).await.unwrap_err().contains("without HTTPS"));
}

#[tokio::test]
async fn a_stale_replica_is_retried_a_bounded_number_of_times() {
    let certificate = Certificate::new(|_| {});
    let stale = "412 Precondition Failed";
    assert_eq!(certificate.request(certificate.serve("127.0.0.1", &[stale, stale, OK]), NAME).await, Ok(Value::Null));

    let always_stale = certificate.serve("127.0.0.1", &[stale; STALE_RETRY_PAUSES_MS.len() + 1]);
    assert!(certificate.request(always_stale, NAME).await.unwrap_err().contains("has not caught up"));
}
