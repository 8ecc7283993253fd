//! Returns an explanatory error, instead of a bare 404, for Consul and Vault routes that carrack does not offer.

use super::error::HttpError;

/// Unsupported path prefixes, each with a description of the feature and any alternative. The first match is reported.
pub const UNSUPPORTED_PREFIXES: &[(&str, &str)] = &[
    ("/v1/agent/service", "this service route at this address; register and read local services on an agent"),
    ("/v1/agent/check", "this check route at this address; register a check with its service, on an agent"),
    ("/v1/agent/maint", "node maintenance at this address; send the request to the agent of the host to drain"),
    ("/v1/agent/health", "this health route; use /v1/health/service/<service>"),
    ("/v1/agent/join", "gossip membership; servers join with `carrack server --join`"),
    ("/v1/agent", "this part of Consul's agent API"),
    ("/v1/catalog", "this part of the service catalog; register and deregister services on an agent"),
    ("/v1/health", "this part of Consul's health API"),
    ("/v1/kv", "the key/value store"),
    ("/v1/txn", "transactions on the key/value store"),
    ("/v1/session", "sessions and locks"),
    ("/v1/event", "user events"),
    ("/v1/query/", "this route of prepared queries"),
    ("/v1/coordinate", "network coordinates"),
    ("/v1/discovery-chain", "discovery chains"),
    ("/v1/exported-services", "exported services"),
    ("/v1/imported-services", "imported services"),
    ("/v1/peering", "cluster peering"),
    ("/v1/config/", "config entries of kinds other than service-intentions"),
    ("/v1/operator/autopilot", "autopilot; servers are listed at /v1/carrack/members"),
    ("/v1/operator/keyring", "the gossip keyring"),
    ("/v1/operator/raft", "this Raft operation; to remove a server, use /v1/carrack/members"),
    ("/v1/operator", "this operator route"),
    ("/v1/acl/templated-policy", "templated policy operations other than list, read and preview"),
    ("/v1/acl", "this part of Consul's ACL API"),
    ("/v1/internal", "Consul's internal routes"),
    ("/acme", "ACME at this address; use the HTTPS port of a server"),
    ("/ui", "the web UI at this address; only servers serve it, unless ui.disabled is set"),
    // Vault routes. carrack implements only those that cert-manager and Vault Agent need.
    ("/v1/sys/", "this part of Vault's API; the health check is at /v1/sys/health"),
    ("/v1/auth/", "this part of Vault's auth API; log in at /v1/auth/<auth method>/login"),
    (
        "/v1/pki",
        "this part of Vault's PKI API; certificates are signed at /v1/pki/sign/<service>, and roots are at /v1/pki/cert/ca",
    ),
];

/// Returns the error for a path that has no route. The error echoes only the known prefix of the path.
pub fn explain(path: &str) -> HttpError {
    let found = UNSUPPORTED_PREFIXES.iter().find(|(prefix, _)| path.starts_with(prefix));
    match found {
        Some((prefix, feature)) => HttpError::NotOffered(format!("{prefix}: carrack does not offer {feature}")),
        None => HttpError::UnknownRoute,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_an_unsupported_route_names_the_feature() {
        for (path, feature) in [
            ("/v1/kv/a/b", "the key/value store"),
            ("/v1/catalog/register", "the service catalog"),
            ("/v1/agent/services", "on an agent"),
            ("/v1/config/proxy-defaults/global", "config entries of kinds other than service-intentions"),
            ("/v1/session/create", "sessions and locks"),
            ("/v1/pki_int/roles/web", "Vault's PKI"),
        ] {
            let error = explain(path);
            assert!(matches!(&error, HttpError::NotOffered(text) if text.contains(feature)), "{path}: {error}");
        }
        assert_eq!(explain("/v2/nothing"), HttpError::UnknownRoute);
    }
}
