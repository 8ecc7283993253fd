//! The HTTP API that Consul's clients speak, and carrack's own routes beside it. Reads are linearizable unless the request
//! says `stale`; routes for monitoring need neither token nor quorum.

mod about;
pub mod access;
mod acl_bootstrap;
mod acl_draft;
mod acl_expanded;
mod acl_links;
mod acl_policies;
mod acl_questions;
mod acl_replication;
mod acl_roles;
mod acl_shapes;
mod acl_templates;
mod acl_tokens;
mod agent;
mod agent_metrics;
mod agents;
pub mod answer;
pub(crate) mod authorize;
pub mod body;
mod bundles;
mod ca_configuration;
mod ca_roots;
mod ca_status;
mod call;
mod clock;
mod cluster;
mod compromise;
mod config_entries;
mod dispatch;
mod edge;
pub mod error;
mod federation;
pub mod fields;
mod forward;
pub(crate) mod forwarded;
mod health;
pub mod host;
mod integration_problems;
mod intention_draft;
mod intention_shapes;
mod intention_writes;
mod intentions;
mod issuance;
mod issuers;
mod leaves;
mod login;
mod members;
mod namespaces;
pub mod not_here;
pub mod parameters;
mod parties;
mod places;
mod rebinding;
mod root_requests;
pub mod rotation;
pub mod routes;
mod sealed_root;
pub mod serve;
mod server_ca;
mod service_names;
mod shared_lists;
mod sign;
pub mod span;
mod standing;
mod status;
mod svids;
mod traffic;
mod transfers;
mod unused_tokens;
mod upgrade;
mod uuids;
mod vault;
mod weakly_typed;
mod write_authorization;

use std::sync::Arc;

pub use self::{
    edge::{Edge, Listener},
    login::{callers, jwt::parsing as jwt_parsing},
};

/// The routes of one listener.
pub fn router(edge: &Arc<Edge>, listener: Listener) -> axum::Router {
    dispatch::router(edge, listener)
}

/// The server that `edge` serves.
pub(crate) fn context_of(edge: &Edge) -> Arc<carrack_daemon::server::context::Context> {
    edge.context.clone()
}
