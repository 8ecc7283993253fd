//! Phrases of error messages that other programs match, so they must not be reworded. Current code branches on types and codes instead.
//!
//! "Released" means a carrack binary from before the header `X-Carrack-Error-Reason`.

/// Starts a 403 response. Consul clients match it, and released agents strip it from a server's gRPC status.
pub const PERMISSION_DENIED: &str = "Permission denied: ";
/// Consul clients search for it. The released CLI compares the whole response with it, with or without [`PERMISSION_DENIED`].
pub const ACL_NOT_FOUND: &str = "ACL not found";
/// The released CLI matches it at the start of a response.
pub const AUTH_METHOD_NOT_FOUND: &str = "ACL not found: auth method";
/// Consul clients and the released CLI search for it.
pub const BOOTSTRAP_NOT_ALLOWED: &str = "ACL bootstrap no longer allowed";
/// Consul clients search for it.
pub const NO_LEADER: &str = "No cluster leader";
/// Consul clients search for it.
pub const NO_PATH_TO_DATACENTER: &str = "No path to datacenter";
/// Consul clients search for it.
pub const RATE_LIMITED: &str = "Rate limit reached, try again later";
/// Consul's text. The released CLI matches it at the start of a response.
pub const INTENTION_NOT_FOUND: &str = "Intention not found";
/// Consul's text. The released CLI searches for it.
pub const UNKNOWN_ROUTE: &str = "not a recognized HTTP API endpoint";

/// The released CLI searches for it.
pub const NO_SERVER_REACHABLE: &str = "has to answer this, and this agent reaches none";
/// The released CLI searches for it.
pub const BOOTSTRAP_NOT_LOCAL: &str = "made on the machine of a server";
/// The released CLI searches for it, after a backtick, in a refused login.
pub const BINDING_RULE_TEST: &str = "carrack acl binding-rule test";
/// The released CLI matches it at the start of a response.
pub const HALTED: &str = "issuing is halted";
/// The released CLI treats a 503 response that starts with it as a failure of the identity provider.
pub const PLATFORM_KEYS: &str = "the keys at ";
/// The released CLI treats a 503 response that starts with it as a failure of the identity provider.
pub const PLATFORM_AUTH_METHOD: &str = "the auth method `";
/// The released CLI retries `carrack ca config` after a 409 response that contains this and [`REVISION_EXPECTED`].
pub const REVISION_CHANGED: &str = "has changed: revision ";
/// See [`REVISION_CHANGED`].
pub const REVISION_EXPECTED: &str = " was expected";
/// Every CLI omits the entry of a rotation's `Waits` that names this flag from the output of `carrack ca rotate --force-activate`.
pub const FORCE_ACTIVATE: &str = "--force-activate";

/// Released servers and agents recognize a missing namespace by a refusal of the form "namespace `NAME` not found".
pub const NAMESPACE_PREFIX: &str = "namespace `";
/// See [`NAMESPACE_PREFIX`].
pub const NOT_FOUND_SUFFIX: &str = " not found";

/// `text` without a leading [`PERMISSION_DENIED`], for callers that add the prefix themselves.
pub fn without_denied_prefix(text: &str) -> &str {
    text.strip_prefix(PERMISSION_DENIED).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phrases_that_other_programs_match_are_unchanged() {
        for (phrase, released) in [
            (PERMISSION_DENIED, "Permission denied: "),
            (ACL_NOT_FOUND, "ACL not found"),
            (AUTH_METHOD_NOT_FOUND, "ACL not found: auth method"),
            (BOOTSTRAP_NOT_ALLOWED, "ACL bootstrap no longer allowed"),
            (NO_LEADER, "No cluster leader"),
            (NO_PATH_TO_DATACENTER, "No path to datacenter"),
            (RATE_LIMITED, "Rate limit reached, try again later"),
            (INTENTION_NOT_FOUND, "Intention not found"),
            (UNKNOWN_ROUTE, "not a recognized HTTP API endpoint"),
            (NO_SERVER_REACHABLE, "has to answer this, and this agent reaches none"),
            (BOOTSTRAP_NOT_LOCAL, "made on the machine of a server"),
            (BINDING_RULE_TEST, "carrack acl binding-rule test"),
            (HALTED, "issuing is halted"),
            (PLATFORM_KEYS, "the keys at "),
            (PLATFORM_AUTH_METHOD, "the auth method `"),
            (REVISION_CHANGED, "has changed: revision "),
            (REVISION_EXPECTED, " was expected"),
            (FORCE_ACTIVATE, "--force-activate"),
            (NAMESPACE_PREFIX, "namespace `"),
            (NOT_FOUND_SUFFIX, " not found"),
        ] {
            assert_eq!(phrase, released);
        }
    }
}
