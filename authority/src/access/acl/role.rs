//! ACL roles: sets of policies and identities that many tokens share. Changing a role changes the permissions of every
//! token that has it.

use serde::{Deserialize, Serialize};

use super::{Namespace, NodeIdentity, PolicyId, RoleId, ServiceIdentity};
use crate::id::Revision;

/// Maximum number of roles in a datacenter, including the roles that represent namespaces.
pub const ROLES_MAX: usize = 20_000;
pub const ROLE_NAME_BYTES_MAX: usize = 256;

/// A named set of policies and identities.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// The role's ID. It never equals a policy's ID, because roles and policies are replicated in one table.
    pub id: RoleId,
    /// The unique name. Outside `default`, it is prefixed with the namespace: `team-a/readers`.
    pub name: String,
    pub description: String,
    pub policies: Vec<PolicyId>,
    /// The services that tokens with this role may act as.
    pub service_identities: Vec<ServiceIdentity>,
    /// The nodes that tokens with this role may act as.
    pub node_identities: Vec<NodeIdentity>,
    /// Set if this role represents a namespace.
    pub of_namespace: Option<Namespace>,
    pub created: Revision,
    pub modified: Revision,
}
