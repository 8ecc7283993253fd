//! Builds all rustls configurations in this module. They use no session resumption and a single crypto provider. TLS 1.3
//! is required, except on bundle endpoints and where `https.min_tls_version` allows TLS 1.2.

use std::sync::{Arc, LazyLock};

use rustls::{
    ClientConfig, ServerConfig, SupportedProtocolVersion,
    client::{ResolvesClientCert, Resumption, danger::ServerCertVerifier},
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs},
    server::{NoServerSessionStorage, ServerConfig as Config},
    version::{TLS12, TLS13},
};

use super::{
    agent_key::AgentKeyVerifier,
    clock::TlsClock,
    identity::ServerIdentity,
    peer_policy::{AdmissionRule, Verifier},
};

/// The TLS versions of SPIFFE bundle endpoints. SPIFFE Federation section 5 requires Mozilla's intermediate profile,
/// which includes all TLS 1.2 cipher suites of rustls (ECDHE with AEAD).
const BUNDLE_ENDPOINT_VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];

/// The ALPN protocols of a listener or client, in order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alpn {
    /// HTTP/2 only, for gRPC.
    Http2,
    /// HTTP/2 or HTTP/1.1, for Consul API clients.
    Http2OrHttp1,
    /// HTTP/1.1 only, for clients that do not support HTTP/2.
    Http1,
}

impl Alpn {
    fn protocols(self) -> Vec<Vec<u8>> {
        let names: &[&[u8]] = match self {
            Self::Http2 => &[b"h2"],
            Self::Http2OrHttp1 => &[b"h2", b"http/1.1"],
            Self::Http1 => &[b"http/1.1"],
        };
        names.iter().map(|name| name.to_vec()).collect()
    }
}

/// Returns the crypto provider: aws-lc, which prefers the post-quantum hybrid key exchange. The simulator installs its
/// own process-wide provider.
pub(super) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(aws_lc_rs::default_provider()))
    });
    PROVIDER.clone()
}

/// Returns the signature algorithms that are accepted in certificates and handshakes.
pub fn signature_algorithms() -> &'static WebPkiSupportedAlgorithms {
    static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
        LazyLock::new(|| provider().signature_verification_algorithms);
    &ALGORITHMS
}

/// Builds the server configuration for mTLS between servers. `rule` verifies the client's certificate.
pub fn mutual_server<R: AdmissionRule + ?Sized + 'static>(
    identity: Arc<ServerIdentity>,
    rule: Arc<R>,
    clock: &TlsClock,
) -> Arc<Config> {
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(clock.clone()))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .with_client_cert_verifier(Verifier::new(rule))
        .with_cert_resolver(identity);

    harden(&mut config, Alpn::Http2);
    Arc::new(config)
}

/// Builds the server configuration for client-facing ports, without client authentication.
pub(super) fn public_server(identity: Arc<ServerIdentity>, clock: &TlsClock, alpn: Alpn) -> Arc<Config> {
    server_without_client_auth(identity, clock, alpn, &[&TLS13])
}

/// Builds the server configuration for a client-facing HTTP port that also accepts TLS 1.2.
pub(super) fn public_server_with_tls12(identity: Arc<ServerIdentity>, clock: &TlsClock) -> Arc<Config> {
    server_without_client_auth(identity, clock, Alpn::Http2OrHttp1, BUNDLE_ENDPOINT_VERSIONS)
}

/// Builds the server configuration for the Istio listener. A sidecar with `COMPLIANCE_POLICY=fips-140-2` offers only
/// TLS 1.2.
pub(super) fn istio_server(identity: Arc<ServerIdentity>, clock: &TlsClock, accepts_tls12: bool) -> Arc<Config> {
    if accepts_tls12 {
        server_without_client_auth(identity, clock, Alpn::Http2, &[&TLS13, &TLS12])
    } else {
        public_server(identity, clock, Alpn::Http2)
    }
}

fn server_without_client_auth(
    identity: Arc<ServerIdentity>,
    clock: &TlsClock,
    alpn: Alpn,
    versions: &[&'static SupportedProtocolVersion],
) -> Arc<Config> {
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(clock.clone()))
        .with_protocol_versions(versions)
        .expect("the provider has TLS 1.3")
        .with_no_client_auth()
        .with_cert_resolver(identity);

    harden(&mut config, alpn);
    Arc::new(config)
}

/// Builds the server configuration for the agents' gRPC port. A client certificate is optional, and only proves
/// possession of its key.
pub(super) fn agents_server(identity: Arc<ServerIdentity>, clock: &TlsClock) -> Arc<Config> {
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(clock.clone()))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .with_client_cert_verifier(AgentKeyVerifier::new())
        .with_cert_resolver(identity);

    harden(&mut config, Alpn::Http2);
    Arc::new(config)
}

/// Sets ALPN, and disables session resumption and early data. Resumption would restore a peer's stored chain without
/// running the verifier.
fn harden(config: &mut Config, alpn: Alpn) {
    config.alpn_protocols = alpn.protocols();
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.max_early_data_size = 0;
}

/// Builds the client configuration for mTLS between servers. `rule` verifies the server's certificate.
pub fn mutual_client<R: AdmissionRule + ?Sized + 'static>(
    identity: Arc<ServerIdentity>,
    rule: Arc<R>,
    clock: &TlsClock,
) -> Arc<ClientConfig> {
    let mut config = ClientConfig::builder_with_details(provider(), Arc::new(clock.clone()))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Verifier::new(rule))
        .with_client_cert_resolver(identity);

    config.alpn_protocols = Alpn::Http2.protocols();
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Arc::new(config)
}

/// Builds the configuration for clients of a carrack server. Only agents present a client certificate.
pub(super) fn client(
    verifier: Arc<dyn ServerCertVerifier>,
    clock: &TlsClock,
    alpn: Alpn,
    identity: Option<Arc<dyn ResolvesClientCert>>,
) -> ClientConfig {
    client_with_versions(verifier, clock, alpn, identity, &[&TLS13])
}

/// Builds the client configuration for another trust domain's bundle endpoint. The verifier must also check TLS 1.2
/// signatures.
pub(super) fn bundle_endpoint_client(verifier: Arc<dyn ServerCertVerifier>, clock: &TlsClock) -> ClientConfig {
    client_with_versions(verifier, clock, Alpn::Http2OrHttp1, None, BUNDLE_ENDPOINT_VERSIONS)
}

fn client_with_versions(
    verifier: Arc<dyn ServerCertVerifier>,
    clock: &TlsClock,
    alpn: Alpn,
    identity: Option<Arc<dyn ResolvesClientCert>>,
    versions: &[&'static SupportedProtocolVersion],
) -> ClientConfig {
    let builder = ClientConfig::builder_with_details(provider(), Arc::new(clock.clone()))
        .with_protocol_versions(versions)
        .expect("the provider has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity),
        None => builder.with_no_client_auth(),
    };

    config.alpn_protocols = alpn.protocols();
    config.resumption = Resumption::disabled();
    config
}
