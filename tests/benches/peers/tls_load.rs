//! Generates closed-loop load over TLS. Connecting, preparing the requests and verifying the certificates
//! all happen outside of the measured time.

use std::{cell::RefCell, collections::BTreeSet, io, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use bytes::Bytes;
use carrack_tests::tls;
use futures::future::try_join_all;
use http_body_util::{BodyExt, Full};
use hyper::{Request, client::conn::http1};
use hyper_util::rt::TokioIo;
use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore,
    client::WantsClientCert,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::WebPkiClientVerifier,
};
use tokio::{net::TcpStream, time::Instant};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{Load, Measurement};
use crate::{http_load, latencies::Latencies, process::cpu_seconds};

/// A certificate, followed by its intermediates.
pub(super) type Chain = Vec<CertificateDer<'static>>;

/// A product's API for signing CSRs.
pub(super) trait SigningApi {
    type Connection;
    type Request;
    type Response;

    fn roots(&self) -> Arc<RootCertStore>;

    /// Prepares the requests of one measurement, which ends early if they run out.
    fn prepare(&self, duration: Duration) -> anyhow::Result<impl Iterator<Item = Self::Request>>;

    async fn connect(&self) -> anyhow::Result<Self::Connection>;

    async fn send(connection: &mut Self::Connection, request: Self::Request) -> anyhow::Result<Self::Response>;

    /// Extracts the issued certificates. Fails if the product rejected a CSR.
    fn parse(response: Self::Response) -> anyhow::Result<Vec<Chain>>;
}

impl<Api: SigningApi> Load for Api {
    fn measure(&self, processes: &[u32], clients: usize, duration: Duration) -> anyhow::Result<Measurement> {
        let runtime = http_load::runtime()?;
        let requests = RefCell::new(self.prepare(duration)?);
        let mut connections = runtime.block_on(try_join_all((0..clients).map(|_| self.connect())))?;

        let cpu_before = cpu_seconds(processes)?;
        let started_at = Instant::now();
        let next_request = || requests.borrow_mut().next().filter(|_| started_at.elapsed() < duration);
        let running = connections.iter_mut().map(|connection| run_client::<Api>(connection, &next_request));
        let samples = runtime.block_on(try_join_all(running))?;
        let seconds = started_at.elapsed().as_secs_f64();
        let cpu_seconds = cpu_seconds(processes)? - cpu_before;

        let mut latencies = Vec::new();
        let mut chains = Vec::new();
        for (latency, response) in samples.into_iter().flatten() {
            latencies.push(latency);
            chains.extend(Api::parse(response)?);
        }
        verify(&chains, self.roots())?;

        Ok(Measurement { certificates: chains.len(), seconds, cpu_seconds, latencies: Latencies::new(latencies) })
    }
}

/// Sends one request at a time, and returns each response with its latency.
async fn run_client<Api: SigningApi>(
    connection: &mut Api::Connection,
    next_request: &impl Fn() -> Option<Api::Request>,
) -> anyhow::Result<Vec<(Duration, Api::Response)>> {
    let mut samples = Vec::new();
    while let Some(request) = next_request() {
        let sent_at = Instant::now();
        let response = Api::send(connection, request).await?;
        samples.push((sent_at.elapsed(), response));
    }
    Ok(samples)
}

/// Checks that the certificates are distinct, and that each is a valid TLS client certificate under `roots`.
fn verify(chains: &[Chain], roots: Arc<RootCertStore>) -> anyhow::Result<()> {
    ensure!(!chains.is_empty(), "no certificate was issued");
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::new(default_provider())).build()?;

    let mut leaves = BTreeSet::<&[u8]>::new();
    for chain in chains {
        let (leaf, intermediates) = chain.split_first().context("a response has no certificate")?;
        verifier
            .verify_client_cert(leaf, intermediates, UnixTime::now())
            .context("an issued certificate is invalid")?;
        ensure!(leaves.insert(leaf), "two responses have the same certificate");
    }
    Ok(())
}

/// Starts a TLS configuration that verifies the server's chain. It ignores the host name, because SPIRE has none.
pub(super) fn client_builder(
    roots: &Arc<RootCertStore>,
) -> anyhow::Result<ConfigBuilder<ClientConfig, WantsClientCert>> {
    let provider = Arc::new(default_provider());
    let verifier = tls::verifier(provider.clone(), Some(roots.clone()));
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier))
}

pub(super) async fn dial(address: SocketAddr, config: ClientConfig) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    TlsConnector::from(Arc::new(config)).connect(ServerName::IpAddress(address.ip().into()), stream).await
}

/// An HTTP/1.1 connection over TLS, without a client certificate.
pub(super) struct HttpsConnection(http1::SendRequest<Full<Bytes>>);

impl HttpsConnection {
    pub(super) async fn open(address: SocketAddr, roots: &Arc<RootCertStore>) -> anyhow::Result<Self> {
        let stream = dial(address, client_builder(roots)?.with_no_client_auth()).await?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Sends a request that must succeed, and returns the body of the response.
    pub(super) async fn send(&mut self, request: Request<Full<Bytes>>) -> anyhow::Result<Vec<u8>> {
        self.0.ready().await?;
        let response = self.0.send_request(request).await?;

        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        ensure!(status.is_success(), "the server responded with {status}: {}", String::from_utf8_lossy(&body));
        Ok(body.to_vec())
    }
}
