//! Records gRPC requests in the audit log.

use std::{net::IpAddr, sync::Arc};

use carrack_authority::audit::Actor;
use carrack_base::tls::peer::PeerIdentity;
use carrack_http::request::source::{RequestSource, new_request_id};
use carrack_server::{
    audit::trail::{AuditAction, Refusal, RequestTrail},
    context::ServerContext,
};
use tonic::{Code, Request, Status};

/// The action of a request for a certificate. The issuance log has the successful ones.
pub(crate) const ISSUE: AuditAction = AuditAction::IfDenied("certificate.issue");

pub(crate) fn peer_address<T>(request: &Request<T>) -> Option<IpAddr> {
    request.extensions().get::<PeerIdentity>().map(|peer| peer.address.ip())
}

/// Starts the audit trail of a request. Its actor is unknown until the handler has authenticated it.
pub(crate) fn trail<T>(context: &ServerContext, request: &Request<T>, action: AuditAction) -> Arc<RequestTrail> {
    let key = request.extensions().get::<PeerIdentity>().and_then(|peer| peer.agent_key);
    let via =
        key.and_then(|key| Some(format!("agent/{}", context.replica.state().state.cluster().agent_by_key(&key)?.node)));
    let source = RequestSource { id: new_request_id(&*context.entropy), address: peer_address(request), via };

    let trail = RequestTrail::new(source, action);
    trail.set_actor(Actor::Unknown);
    Arc::new(trail)
}

/// Records the error in `result`, if it has one. A successful request is recorded with the command that it commits.
pub(crate) fn finish<T>(context: &ServerContext, trail: &RequestTrail, result: Result<T, Status>) -> Result<T, Status> {
    result.inspect_err(|status| {
        let is_denied = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
        trail.refuse(context, if is_denied { Refusal::Denied } else { Refusal::Failed }, &status.message());
    })
}
