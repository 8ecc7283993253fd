//! TLS connections between servers that have no CA in common yet. The certificate is not verified. Instead, each side
//! proves that it knows a shared secret, with a MAC of a value that is unique to the connection (RFC 9266). An
//! intermediary has two connections with different values, so it cannot relay a proof.

use std::{io, sync::Arc};

use carrack_authority::time::Timestamp;
use carrack_ports::BoxedStream;
use rustls::{ConnectionCommon, pki_types::CertificateDer};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{
    CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT,
    client::{placeholder_server_name, timed_out},
    clock::TlsClock,
    config::{Alpn, client},
    error::explain,
    peer::PeerRefusal,
    peer_policy::{AdmissionRule, PeerSide, Verifier},
};
use crate::network::Network;

/// A value that both ends of one TLS connection share, and that no other connection has. It is not a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelBinding(pub [u8; 32]);

impl ChannelBinding {
    pub(super) fn export<D>(connection: &ConnectionCommon<D>) -> io::Result<Self> {
        let exported = connection.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None);
        exported.map(Self).map_err(io::Error::other)
    }
}

/// Connects to `host:port`. The caller must send no secret, and must trust no response without a proof over the returned
/// binding.
pub async fn dial_unauthenticated(
    network: &dyn Network,
    clock: &TlsClock,
    address: &str,
) -> io::Result<(BoxedStream, ChannelBinding)> {
    let connector =
        TlsConnector::from(Arc::new(client(Verifier::new(Arc::new(AnyCertificate)), clock, Alpn::Http2, None)));

    let stream = timeout(CONNECT_TIMEOUT, network.connect(address)).await.map_err(timed_out)??;
    let connecting = connector.connect(placeholder_server_name(), stream);
    let stream = timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(timed_out)?.map_err(explain)?;

    let binding = ChannelBinding::export(stream.get_ref().1)?;
    Ok((Box::new(stream), binding))
}

#[derive(Debug)]
struct AnyCertificate;

impl AdmissionRule for AnyCertificate {
    fn admit(&self, _presented: &[CertificateDer<'_>], _now: Timestamp, _side: PeerSide) -> Result<(), PeerRefusal> {
        Ok(())
    }
}
