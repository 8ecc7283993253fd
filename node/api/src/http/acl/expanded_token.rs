//! A token with all of its policies and roles expanded, as `consul acl token read -expanded` shows it.

use carrack_authority::{
    State,
    acl::{PolicyId, RoleId, Token},
    spiffe::Name,
};
use serde::Serialize;

use super::{
    json::{PolicyEntry, TokenEntry},
    roles::RoleEntry,
};

/// The response to `GET /v1/acl/token/<accessor>?expanded`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ExpandedToken {
    #[serde(flatten)]
    token: TokenEntry,
    /// The policies of the token, of its roles and of its namespace's defaults, without duplicates.
    expanded_policies: Vec<PolicyEntry>,
    expanded_roles: Vec<RoleEntry>,
    /// The namespace's default policies, which apply where the token's own policies have no matching rule.
    #[serde(rename = "NamespaceDefaultPolicyIDs", skip_serializing_if = "Vec::is_empty")]
    default_policies: Vec<String>,
    #[serde(rename = "NamespaceDefaultRoleIDs", skip_serializing_if = "Vec::is_empty")]
    default_roles: Vec<String>,
    #[serde(rename = "AgentACLDefaultPolicy")]
    default_policy: &'static str,
    #[serde(rename = "AgentACLDownPolicy")]
    down_policy: &'static str,
    resolved_by_agent: String,
}

impl ExpandedToken {
    pub(crate) fn new(token: &Token, entry: TokenEntry, state: &State, server: &Name) -> Self {
        // A token's namespace is stored as one of its roles, but must not be listed as a role.
        let (namespaces, own): (Vec<_>, Vec<_>) =
            token.roles.iter().filter_map(|id| state.acl().role(*id)).partition(|role| role.of_namespace.is_some());
        let default_policies: Vec<PolicyId> = namespaces.iter().flat_map(|it| &it.policies).copied().collect();
        let default_roles = namespaces.iter().filter_map(|it| it.of_namespace.as_ref()).flat_map(|it| &it.roles);
        let default_roles: Vec<RoleId> = default_roles.copied().collect();
        let mut roles = own;
        roles.extend(default_roles.iter().filter_map(|id| state.acl().role(*id)));
        let mut ids: Vec<PolicyId> = token.policies.iter().chain(&default_policies).copied().collect();
        ids.extend(roles.iter().flat_map(|role| &role.policies));
        ids.sort_unstable();
        ids.dedup();
        Self {
            token: entry,
            expanded_policies: ids
                .iter()
                .filter_map(|id| state.policy(*id))
                .map(|policy| PolicyEntry::new(policy, state))
                .collect(),
            expanded_roles: roles.into_iter().map(|role| RoleEntry::new(role, state)).collect(),
            default_policies: default_policies.iter().map(PolicyId::to_string).collect(),
            default_roles: default_roles.iter().map(RoleId::to_string).collect(),
            default_policy: "deny",
            down_policy: "extend-cache",
            resolved_by_agent: server.to_string(),
        }
    }
}
