//! Passes the identity of the sending server to the gRPC services on the WAN port.

use carrack_authority::x509::ServerId;
use carrack_base::tls::peer::PeerIdentity;
use tonic::{Request, Status};

/// The remote server that sent a request. The request's permissions depend on that server's datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerDatacenter {
    /// The server ID from the peer's certificate.
    pub server: ServerId,
}

/// A gRPC interceptor for the WAN port. It adds the [`PeerDatacenter`] to the extensions of each request.
pub(crate) fn attach_peer_datacenter(mut request: Request<()>) -> Result<Request<()>, Status> {
    let server = request.extensions().get::<PeerIdentity>().and_then(|peer| peer.server.clone());
    let server = server.ok_or_else(|| {
        Status::unauthenticated(
            "the connecting peer did not present a carrack server's certificate as its client certificate",
        )
    })?;

    request.extensions_mut().insert(PeerDatacenter { server: (*server).clone() });
    Ok(request)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use carrack_authority::{id::NodeId, spiffe::Name};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_request_carries_the_datacenter_of_its_peers_certificate_or_is_refused() {
        let address = "127.0.0.1:8302".parse().unwrap();
        let mut request = Request::new(());
        // A sender cannot set request extensions, so the identity comes only from the connection.
        request.metadata_mut().insert("carrack-datacenter", "dc9".parse().unwrap());
        assert_eq!(attach_peer_datacenter(request).unwrap_err().code(), tonic::Code::Unauthenticated);

        let mut request = Request::new(());
        request.extensions_mut().insert(PeerIdentity::unauthenticated(address));
        assert_eq!(attach_peer_datacenter(request).unwrap_err().code(), tonic::Code::Unauthenticated);

        let datacenter = Name::parse("datacenter", "dc2").unwrap();
        let server = ServerId { cluster: Uuid::nil(), datacenter, node: NodeId(3) };
        let mut request = Request::new(());
        let presented = Some(Arc::new(server.clone()));
        request.extensions_mut().insert(PeerIdentity { server: presented, ..PeerIdentity::unauthenticated(address) });
        let intercepted = attach_peer_datacenter(request).unwrap();
        assert_eq!(intercepted.extensions().get(), Some(&PeerDatacenter { server }));
    }
}
