//! The mesh's own connections for a proxy: mutual TLS 1.3 with the leaf and the roots of the moment, which change under a running proxy.

use std::{io, sync::Arc};

use arc_swap::ArcSwapOption;
use carrack_authority::{
    key::Der,
    spiffe::{Name, SpiffeId, SpiffePath, TrustDomain},
    time::Timestamp,
    x509::chain::Usage,
};
use rustls::{ClientConfig, ServerConfig, pki_types::CertificateDer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{
    HANDSHAKE_TIMEOUT,
    client::{any_name, timed_out},
    clock::TlsClock,
    config::{mutual_client, mutual_server},
    identity::{IdentityError, ServerIdentity},
    peer::PeerRefusal,
    rule::{Admits, PeerSide},
    workload::MeshPeers,
};
use crate::keys::server_keys::ServerCredential;

/// The roots of the moment, and whom they must vouch for.
#[derive(Debug, Default)]
struct LivePeers {
    roots: Arc<ArcSwapOption<MeshPeers>>,
    /// The only service that is let in; `None`: any.
    expected: Option<Name>,
}

impl Admits for LivePeers {
    fn admit(&self, presented: &[CertificateDer<'_>], now: Timestamp, side: PeerSide) -> Result<(), PeerRefusal> {
        let refused = |reason: String| PeerRefusal::Leaf { reason };
        let roots = self.roots.load();
        let roots = roots.as_ref().ok_or_else(|| refused("no roots are known yet".into()))?;
        let usage = if side == PeerSide::Server { Usage::Server } else { Usage::Client };
        let verified = roots.verified(presented, now, usage).map_err(|error| refused(error.to_string()))?;
        match (&self.expected, &verified.id.path) {
            (None, _) => Ok(()),
            (Some(expected), SpiffePath::Service { service, .. }) if service == expected => Ok(()),
            (Some(expected), _) => {
                Err(refused(format!("the service {expected} was expected, and this is {}", verified.id)))
            }
        }
    }
}

/// The reason of our own rule, where that is why a handshake has failed.
fn plain(error: io::Error) -> io::Error {
    PeerRefusal::inside(&error).map(ToString::to_string).map_or(error, io::Error::other)
}

/// Who is at the other end of an accepted connection.
#[derive(Clone, Debug)]
pub struct MeshPeer {
    /// The name in its leaf.
    pub id: SpiffeId,
    /// The last second of its leaf.
    pub not_after: Timestamp,
    /// What it has shown, the leaf first.
    pub chain: Vec<Der>,
}

/// What one workload shows and trusts.
pub struct Mesh {
    shown: Arc<ServerIdentity>,
    roots: Arc<ArcSwapOption<MeshPeers>>,
    clock: TlsClock,
    accepting: Arc<ServerConfig>,
}

/// Connects to one other service.
#[derive(Clone)]
pub struct MeshDialer(Arc<ClientConfig>);

impl Mesh {
    /// A workload without a leaf: handshakes fail until [`Self::take`].
    pub fn new(clock: TlsClock) -> Self {
        let (shown, roots) = (Arc::new(ServerIdentity::default()), Arc::<ArcSwapOption<MeshPeers>>::default());
        let anybody = Arc::new(LivePeers { roots: roots.clone(), expected: None });
        let mut accepting = ServerConfig::clone(&mutual_server(shown.clone(), anybody, &clock));
        // What is spoken inside is between client and service.
        accepting.alpn_protocols.clear();
        Self { shown, roots, clock, accepting: Arc::new(accepting) }
    }

    /// The leaf and the roots from now on; open connections stay.
    pub fn take(
        &self,
        credential: &ServerCredential,
        roots: Vec<Der>,
        trust_domain: TrustDomain,
    ) -> Result<(), IdentityError> {
        self.shown.show(credential)?;
        self.roots.store(Some(Arc::new(MeshPeers { roots, trust_domain })));
        Ok(())
    }

    /// Shakes hands with a client.
    pub async fn accept<S>(
        &self,
        stream: S,
    ) -> io::Result<(impl AsyncRead + AsyncWrite + Send + Unpin + use<S>, MeshPeer)>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let accepting = TlsAcceptor::from(self.accepting.clone()).accept(stream);
        let stream = timeout(HANDSHAKE_TIMEOUT, accepting).await.map_err(timed_out)?.map_err(plain)?;
        let presented = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let roots = self.roots.load_full().ok_or_else(|| io::Error::other("no roots are known yet"))?;
        let verified = roots.verified(&presented, self.clock.now(), Usage::Client).map_err(io::Error::other)?;
        let not_after = verified.presented.first().map(|leaf| leaf.not_after).unwrap_or_default();
        let chain = presented.iter().map(|der| Der::from(&**der)).collect();
        Ok((stream, MeshPeer { id: verified.id, not_after, chain }))
    }

    /// What connects to a service, and to nobody else.
    pub fn dialer(&self, service: Name) -> MeshDialer {
        let expected = Arc::new(LivePeers { roots: self.roots.clone(), expected: Some(service) });
        let mut config = ClientConfig::clone(&mutual_client(self.shown.clone(), expected, &self.clock));
        config.alpn_protocols.clear();
        MeshDialer(Arc::new(config))
    }
}

impl MeshDialer {
    /// Shakes hands with the service at the other end.
    pub async fn connect<S>(&self, stream: S) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<S>>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let connecting = TlsConnector::from(self.0.clone()).connect(any_name(), stream);
        timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(timed_out)?.map_err(plain)
    }
}
