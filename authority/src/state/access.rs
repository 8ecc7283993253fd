//! Who may do what: ACL objects, namespaces, logins, ACME credentials and intentions, with the observed traffic and the
//! record of an import from Consul.
//!
//! # Invariants
//!
//! - Token secrets, policy names and role names are unique.
//! - A token or role in a namespace links only to objects in that namespace.
//! - Only the primary accepts commands that write policies, roles, intentions or global tokens. Each write is reported
//!   for replication, and the deletion of a global token leaves a tombstone.
//! - Replication never replaces a local token. It keeps the conflicting global token hidden instead.
//! - Binding rules and login tokens are deleted with their auth method, and an ACME credential with its token.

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
    acl::{AccessorId, Acl, Token},
    import::{ImportKey, ImportStatus, Migration},
    intention::{Intentions, Party},
    login::Logins,
    traffic::Flows,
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
    migration: Option<Arc<Migration>>,
    imported: OrdMap<ImportKey, ImportStatus>,
}
