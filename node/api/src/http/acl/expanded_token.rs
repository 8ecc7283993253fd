//! A token with all of its policies and roles expanded, as `consul acl token read -expanded` shows it.

use carrack_authority::{
    State,
    access::acl::{PolicyId, RoleId, Token},
    spiffe::Name,
};
use carrack_client::acl::TokenExpansion;
use carrack_server::service::acl::{entries::policy_entry, roles::role_entry};

pub(super) fn expand(token: &Token, state: &State, server: &Name) -> TokenExpansion {
    // A token's namespace is stored as one of its roles, but must not be listed as a role.
    let (namespaces, own_roles): (Vec<_>, Vec<_>) = token
        .roles
        .iter()
        .filter_map(|id| state.access().acl().role(*id))
        .partition(|role| role.of_namespace.is_some());
    let default_policies: Vec<PolicyId> = namespaces.iter().flat_map(|role| &role.policies).copied().collect();
    let default_roles =
        namespaces.iter().filter_map(|role| role.of_namespace.as_ref()).flat_map(|namespace| &namespace.roles);
    let default_roles: Vec<RoleId> = default_roles.copied().collect();

    let mut roles = own_roles;
    roles.extend(default_roles.iter().filter_map(|id| state.access().acl().role(*id)));

    let mut policy_ids: Vec<PolicyId> = token.policies.iter().chain(&default_policies).copied().collect();
    policy_ids.extend(roles.iter().flat_map(|role| &role.policies));
    policy_ids.sort_unstable();
    policy_ids.dedup();

    TokenExpansion {
        expanded_policies: policy_ids
            .iter()
            .filter_map(|id| state.access().policy(state.cluster(), *id))
            .map(|policy| policy_entry(policy, state))
            .collect(),
        expanded_roles: roles.into_iter().map(|role| role_entry(role, state)).collect(),
        default_policies: default_policies.iter().map(PolicyId::to_string).collect(),
        default_roles: default_roles.iter().map(RoleId::to_string).collect(),
        default_policy: "deny".into(),
        down_policy: "extend-cache".into(),
        resolved_by_agent: server.to_string(),
    }
}
