//! Access control: ACL objects, namespaces, logins, ACME credentials and intentions, with the observed traffic and the
//! record of an import from Consul.
//!
//! # Invariants
//!
//! - Token secrets, policy names and role names are unique.
//! - A token or role links only to objects in its own namespace. A namespace's defaults come from `default`.
//! - Only the primary accepts commands that write policies, roles, intentions or global tokens. It reports each write
//!   for replication. From feature level 4, its deletion of a global token leaves a tombstone.
//! - Replication never replaces a local token. It keeps the conflicting global token hidden instead.
//! - An auth method is deleted with its binding rules and the login tokens that it owns, and a token with its ACME
//!   credential.
//! - From feature level 6, a token that a person's token creates belongs to that person, until it is taken over.

mod acme;
mod annotations;
mod authorization;
mod intentions;
mod lifecycle;
mod login_extensions;
mod logins;
mod migration;
mod namespace_deletion;
mod namespaces;
pub(super) mod people;
mod pod_bundles;
mod policies;
mod records;
mod replication;
mod restore;
mod roles;
pub(super) mod tokens;
mod traffic;

use std::sync::Arc;

use imbl::OrdMap;

use crate::{
    access::{
        acl::{AccessorId, Acl, Token},
        dropped_traffic::DroppedTraffic,
        import::{ImportKey, ImportStatus, Migration},
        intention::{Intentions, Party},
        login::Logins,
        traffic::Flows,
    },
    transparent::edge::PortFlows,
};

/// ACL objects, logins and intentions.
#[derive(Clone, Debug, Default)]
pub struct AccessState {
    acl: Acl,
    logins: Logins,
    /// In a secondary, the tokens replicated from the primary that are shadowed by a conflicting local token.
    hidden_tokens: OrdMap<AccessorId, Arc<Token>>,
    intentions: Intentions,
    /// The order in which each destination's sources were written, if it differs from their order by name.
    source_orders: OrdMap<Party, Arc<[Party]>>,
    flows: Flows,
    port_flows: PortFlows,
    dropped_traffic: DroppedTraffic,
    migration: Option<Arc<Migration>>,
    imported: OrdMap<ImportKey, ImportStatus>,
}
