//! The paths of a server's API that an agent forwards. A test compares them with the server's route table.

use carrack_client::endpoints::*;

/// The route that creates the first management token. It must be called on a server's own machine.
pub const BOOTSTRAP: &str = BOOTSTRAP_ACL.operation.path;

/// The paths that only a server's own clients can call, and those that are not in a server's API.
const NOT_FORWARDED: &[&str] = &[
    BOOTSTRAP,
    LIST_AGENT_ROOTS.operation.path,
    READ_AGENT_LEAF.operation.path,
    AUTHORIZE_CONNECTION.operation.path,
    READ_AGENT_SELF.operation.path,
    READ_AGENT_METRICS.operation.path,
    PLAN_IMPORT.operation.path,
    APPLY_IMPORT.operation.path,
    CREATE_SIGN_IN_LINK.operation.path,
    SIGN_IN.operation.path,
    PROMOTE_DATACENTER.operation.path,
    READ_SWITCHOVER.operation.path,
    STEP_SWITCHOVER_TARGET.operation.path,
    VAULT_HEALTH.operation.path,
    READ_METRICS.operation.path,
    CHECK_LIVENESS.operation.path,
    CHECK_READINESS.operation.path,
    READ_AGENT_CACHE.operation.path,
    CREATE_UI_LINK.operation.path,
    LIST_CONSUL_SERVICES.operation.path,
];

/// Returns whether a request's path matches an endpoint's pattern.
pub fn matches(pattern: &str, path: &str) -> bool {
    let mut pattern = pattern.split('/');
    let mut requested = path.split('/');
    loop {
        match (pattern.next(), requested.next()) {
            (None, None) => return true,
            (Some(pattern), Some(requested)) if pattern.starts_with('{') || pattern == requested => {}
            _ => return false,
        }
    }
}

/// Returns whether an agent forwards this path to its server.
pub fn is_forwarded_to_server(path: &str) -> bool {
    paths().any(|pattern| matches(pattern, path) && !NOT_FORWARDED.contains(&pattern))
}

/// Returns whether this path belongs to the Vault-compatible API.
pub fn is_vault_path(path: &str) -> bool {
    vault_paths().iter().any(|pattern| matches(pattern, path))
}
