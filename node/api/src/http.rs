//! The Consul-compatible HTTP API, and carrack's own routes. Reads are linearizable unless the request sets `stale`.
//! Monitoring routes need neither a token nor a quorum.

pub(crate) mod acl;
pub mod ca;
mod catalog;
mod dispatch;
mod embedded_agent;
pub(crate) mod forwarding;
mod import;
pub(crate) mod intention;
pub(crate) mod login;
pub(crate) mod namespaces;
pub mod openapi;
pub(crate) mod operator;
mod query;
pub mod request;
pub mod routes;
pub mod starting;
mod state;
mod vault;

use std::sync::Arc;

pub use self::{
    operator::agents::AGENTS_LISTED_MAX,
    routes::keys::RouteKeys,
    state::{ApiState, Listener},
};

/// Returns the router for one listener.
pub fn router(api_state: &Arc<ApiState>, listener: Listener) -> axum::Router {
    let router = dispatch::router(api_state, listener);
    match listener {
        Listener::Https => routes::keys::mount_acme(router, api_state),
        Listener::Peers => crate::acme::mount_for_peers(router, &api_state.context),
        _ => router,
    }
}

pub(crate) fn server_context(api_state: &ApiState) -> Arc<carrack_server::context::ServerContext> {
    api_state.context.clone()
}
