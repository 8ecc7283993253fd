//! Identifies the server that sent a request to the Raft port.

use carrack_base::tls::peer::PeerIdentity;
use carrack_raft::PeerServer;
use tonic::{Request, Status};

/// A gRPC interceptor for the Raft port. It adds the sender's node ID, taken from its certificate, to the request's
/// extensions.
pub fn attach_peer_server(mut request: Request<()>) -> Result<Request<()>, Status> {
    let server = request.extensions().get::<PeerIdentity>().and_then(|peer| peer.server.clone());
    let server = server.ok_or_else(|| {
        Status::unauthenticated(
            "the connecting peer did not present a carrack server's certificate as its client certificate",
        )
    })?;

    request.extensions_mut().insert(PeerServer { node: server.node });
    Ok(request)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use carrack_authority::{id::NodeId, spiffe::Name, x509::ServerId};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_request_carries_the_node_id_of_its_peers_certificate_or_is_refused() {
        let address = "127.0.0.1:8300".parse().unwrap();
        let mut request = Request::new(());
        // A sender cannot set request extensions, so the identity comes only from the connection.
        request.metadata_mut().insert("carrack-node", "9".parse().unwrap());
        assert_eq!(attach_peer_server(request).unwrap_err().code(), tonic::Code::Unauthenticated);

        let mut request = Request::new(());
        let datacenter = Name::parse("datacenter", "dc1").unwrap();
        let server = Some(Arc::new(ServerId { cluster: Uuid::nil(), datacenter, node: NodeId(3) }));
        request.extensions_mut().insert(PeerIdentity { server, ..PeerIdentity::unauthenticated(address) });
        let intercepted = attach_peer_server(request).unwrap();
        assert_eq!(intercepted.extensions().get(), Some(&PeerServer { node: NodeId(3) }));

        let mut request = Request::new(());
        request.extensions_mut().insert(PeerIdentity::unauthenticated(address));
        assert_eq!(attach_peer_server(request).unwrap_err().code(), tonic::Code::Unauthenticated);
    }
}
