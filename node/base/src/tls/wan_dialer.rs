//! Connects to servers of other datacenters over mTLS, and verifies that the peer belongs to the intended datacenter.

use std::{io, sync::Arc};

use carrack_authority::spiffe::Name;
use carrack_ports::BoxedStream;
use tokio::{io::AsyncBufReadExt, time::timeout};

use super::{
    HANDSHAKE_TIMEOUT, client::timed_out, clock::TlsClock, dialer::MtlsDialer, error::explain_wan_rejection,
    identity::ServerIdentity, tap::TapFactory, wan_trust::WanTrust, wan_verifier::WanVerifier,
};
use crate::{
    network::Network,
    telemetry::{labels::Port, metrics::Metrics},
};

/// Dials the servers of other datacenters.
#[derive(Clone)]
pub struct WanDialer {
    mtls: Arc<MtlsDialer>,
    trust: Arc<WanTrust>,
    refuses_revoked: bool,
}

impl WanDialer {
    /// Creates a dialer that connects over `network`, presents `identity`, and verifies peers against `trust`.
    pub fn new(
        network: Arc<dyn Network>,
        identity: Arc<ServerIdentity>,
        trust: Arc<WanTrust>,
        clock: TlsClock,
        metrics: Arc<Metrics>,
        taps: Option<TapFactory>,
    ) -> Self {
        let mtls = Arc::new(MtlsDialer { port: Port::Wan, network, identity, clock, metrics, taps });
        Self { mtls, trust, refuses_revoked: false }
    }

    /// Returns a dialer that rejects revoked servers. Replication must not use it: if a datacenter's only server
    /// is revoked, its peers learn of the replacement from that server.
    #[must_use]
    pub fn refusing_revoked(self) -> Self {
        Self { refuses_revoked: true, ..self }
    }

    fn verifier(&self, datacenter: &Name) -> Arc<WanVerifier> {
        let mut verifier = WanVerifier::new(self.trust.clone(), Some(datacenter.clone()));
        verifier.refuses_revoked = self.refuses_revoked;
        Arc::new(verifier)
    }

    /// Connects to any server of `datacenter` at `host:port`. If the peer's certificate is rejected, the error contains
    /// a [`PeerRefusal`](super::peer::PeerRefusal). The connection is closed when the peer's certificate expires or is
    /// no longer trusted.
    pub async fn connect(&self, datacenter: &Name, address: &str) -> io::Result<BoxedStream> {
        Ok(Box::new(self.mtls.connect(self.verifier(datacenter), address).await?))
    }

    /// Like [`Self::connect`], but also waits for the server's first bytes, which an HTTP/2 server sends unprompted. In
    /// TLS 1.3, a client learns only after its handshake that the server has rejected its certificate. In that case the
    /// error contains a [`TlsFailure`](super::error::TlsFailure).
    pub async fn connect_confirmed(&self, datacenter: &Name, address: &str) -> io::Result<BoxedStream> {
        let mut stream = self.mtls.connect(self.verifier(datacenter), address).await?;
        let first_bytes = timeout(HANDSHAKE_TIMEOUT, stream.inner_mut().fill_buf()).await.map_err(timed_out)?;
        first_bytes.map_err(explain_wan_rejection)?;
        Ok(Box::new(stream))
    }
}

#[cfg(test)]
mod tests;
