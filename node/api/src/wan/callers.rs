//! Refuses revoked servers on the WAN port. TLS accepts such a server until its datacenter has removed it.

use carrack_authority::{State, federation::Table, x509::ServerId};
use tonic::{Request, Status};

use super::peer;

/// Like [`rpcs`](carrack_http::implement_rpcs), for a service with a `state` method. Every method refuses a revoked caller, unless
/// it is listed under `open_to_revoked`.
macro_rules! wan_rpcs {
    (
        $service:ty: $($name:ident($request:ty) -> $response:ty;)+
        @open_to_revoked: $($open:tt)+
    ) => {
        carrack_http::implement_rpcs! { $service: $($open)+ }

        $(fn $name<'service: 'future, 'future>(
            &'service self,
            request: tonic::Request<$request>,
        ) -> carrack_http::rpcs::RpcFuture<'future, $response> {
            fn call(service: &$service, request: tonic::Request<$request>) -> carrack_http::rpcs::RpcFuture<'_, $response> {
                match $crate::wan::callers::admit(&service.state(), &request) {
                    Ok(()) => Box::pin(service.$name(request)),
                    Err(refusal) => Box::pin(std::future::ready(Err(refusal))),
                }
            }
            call(self, request)
        })+
    };
}

pub(super) use wan_rpcs;

pub(super) fn admit<T>(state: &State, request: &Request<T>) -> Result<(), Status> {
    refuse_revoked(state, &peer(request)?)
}

pub(super) fn is_revoked(state: &State, server: &ServerId) -> bool {
    state.revoked_servers_of(&server.datacenter).contains(&server.node)
}

fn refuse_revoked(state: &State, server: &ServerId) -> Result<(), Status> {
    if is_revoked(state, server) {
        return Err(Status::permission_denied(format!("an operator has revoked {server}")));
    }
    Ok(())
}

/// Limits a revoked server to the tables with roots, servers and revocations. A revoked leader learns of its
/// revocation from them, and then leaves its datacenter.
pub(super) fn check_may_read(state: &State, server: &ServerId, table: Table) -> Result<(), Status> {
    match table {
        Table::Ca | Table::Datacenters | Table::Revocations | Table::RevokedIssuers => Ok(()),
        Table::Policies | Table::Tokens | Table::Intentions => refuse_revoked(state, server),
    }
}
