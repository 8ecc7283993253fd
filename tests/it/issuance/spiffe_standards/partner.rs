//! A trust domain of another SPIFFE implementation: its root, its JWT key and its bundle endpoint.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use carrack_tests::http::runtime;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose, SanType};
use rustls::{
    ServerConfig, SupportedProtocolVersion,
    crypto::aws_lc_rs::default_provider,
    pki_types::PrivateKeyDer,
    sign::{CertifiedKey, SingleCertAndKey},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};
use tokio_rustls::TlsAcceptor;

pub(super) struct Partner {
    pub(super) root: CertifiedIssuer<'static, KeyPair>,
    jwt_key: EcdsaKeyPair,
}

impl Partner {
    pub(super) fn new() -> Self {
        Self::with_root_name("partner root")
    }

    pub(super) fn with_root_name(name: &str) -> Self {
        let mut root = CertificateParams::default();
        root.distinguished_name.push(DnType::CommonName, name);
        root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        root.key_usages = vec![KeyUsagePurpose::KeyCertSign];

        Self {
            root: CertifiedIssuer::self_signed(root, KeyPair::generate().expect("failed to generate a key"))
                .expect("failed to self-sign the root certificate"),
            jwt_key: EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).expect("failed to generate a key"),
        }
    }

    pub(super) fn root_entry(&self) -> Value {
        json!({ "kty": "EC", "use": "x509-svid", "x5c": [STANDARD.encode(self.root.der())] })
    }

    pub(super) fn key_entry(&self) -> Value {
        let (x, y) = self.jwt_key.public_key().as_ref()[1..].split_at(66);
        let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
        json!({ "kty": "EC", "crv": "P-521", "x": x, "y": y, "use": "jwt-svid", "kid": "k" })
    }

    /// An ES512 token without `kid`, for the audience `db`.
    pub(super) fn token(&self, subject: &str) -> String {
        let parts = [json!({ "alg": "ES512" }), json!({ "sub": subject, "aud": "db", "exp": 4_000_000_000_u64 })];
        let input = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.jwt_key.sign(&SystemRandom::new(), input.as_bytes()).expect("failed to sign the JWT");
        format!("{input}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    /// Starts an endpoint whose certificate has one name: a SPIFFE ID, a DNS name or an IP address.
    pub(super) fn endpoint(&self, name: &str, version: &'static SupportedProtocolVersion) -> Endpoint {
        let key = KeyPair::generate().expect("failed to generate a key");
        self.endpoint_with_keys(name, version, &key, &key)
    }

    /// Starts an endpoint whose certificate is for the key `certified`, but which signs handshakes with `signing`.
    pub(super) fn endpoint_with_keys(
        &self,
        name: &str,
        version: &'static SupportedProtocolVersion,
        certified: &KeyPair,
        signing: &KeyPair,
    ) -> Endpoint {
        let mut leaf =
            CertificateParams::new([name.to_owned()]).expect("the name is not a valid subject alternative name");
        if name.starts_with("spiffe://") {
            leaf.subject_alt_names = vec![SanType::URI(name.try_into().expect("the SPIFFE ID is not a valid URI"))];
        }
        leaf.is_ca = IsCa::ExplicitNoCa;
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];

        let chain =
            vec![leaf.signed_by(certified, &self.root).expect("failed to sign the leaf certificate").der().clone()];
        let key =
            default_provider().key_provider.load_private_key(PrivateKeyDer::Pkcs8(signing.serialize_der().into()));

        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(&[version])
            .expect("the TLS version is not supported")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(
                chain,
                key.expect("failed to load the signing key"),
            ))));

        Endpoint::start(TlsAcceptor::from(Arc::new(config)))
    }
}

/// Complete HTTP responses by path.
type Responses = Arc<Mutex<BTreeMap<String, String>>>;

pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    responses: Responses,
    task: JoinHandle<()>,
}

impl Endpoint {
    fn start(tls: TlsAcceptor) -> Self {
        let listener = runtime().block_on(TcpListener::bind("127.0.0.1:0")).expect("failed to bind a free port");
        let address = listener.local_addr().expect("failed to get the listener's address");
        let responses = Responses::default();

        let served = responses.clone();
        let task = runtime().spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // Ignore handshake errors: some tests cause them on purpose, and check the error that the client
                // reports.
                tokio::spawn(respond(tls.clone(), stream, served.clone()));
            }
        });

        Self { address, responses, task }
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.address)
    }

    /// Serves a bundle at `/bundle`, with a refresh hint of one second.
    pub(super) fn publish(&self, keys: &[Value], sequence: Option<u64>) {
        let mut bundle = json!({ "keys": keys, "spiffe_refresh_hint": 1 });
        if let Some(sequence) = sequence {
            bundle["spiffe_sequence"] = sequence.into();
        }
        self.serve("/bundle", "200 OK", &bundle.to_string());
    }

    pub(super) fn redirect(&self, path: &str, target: &str) {
        self.serve(path, &format!("301 Moved Permanently\r\nlocation: {target}"), "");
    }

    pub(super) fn serve(&self, path: &str, head: &str, body: &str) {
        let response = format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        self.responses.lock().expect("the mutex of the responses is poisoned").insert(path.into(), response);
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn respond(tls: TlsAcceptor, stream: TcpStream, responses: Responses) -> io::Result<()> {
    let mut stream = BufReader::new(tls.accept(stream).await?);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).await? > 0 {}

    let path = request.split(' ').nth(1).unwrap_or_default();
    let response = responses.lock().expect("the mutex of the responses is poisoned").get(path).cloned();
    stream.write_all(response.as_deref().unwrap_or("HTTP/1.1 404 Not Found\r\n\r\n").as_bytes()).await?;
    stream.shutdown().await
}
