//! Phrases in error messages that other programs match, and that must therefore not be reworded. Current code branches
//! on error types and codes instead.
//!
//! Below, "older" means a carrack release that predates the `X-Carrack-Error-Reason` header.

/// The prefix of a 403 response. Consul clients match it, and older agents strip it from a server's gRPC status.
pub const PERMISSION_DENIED: &str = "Permission denied: ";
/// Error text for an unknown ACL token. Consul clients search for it. Older carrack CLIs compare the whole response
/// with it, with or without [`PERMISSION_DENIED`].
pub const ACL_NOT_FOUND: &str = "ACL not found";
/// Error text for an unknown auth method. Older carrack CLIs match it at the start of a response.
pub const AUTH_METHOD_NOT_FOUND: &str = "ACL not found: auth method";
/// Error text for a repeated ACL bootstrap. Consul clients and older carrack CLIs search for it.
pub const BOOTSTRAP_NOT_ALLOWED: &str = "ACL bootstrap no longer allowed";
/// Error text for a datacenter without a Raft leader. Consul clients search for it.
pub const NO_LEADER: &str = "No cluster leader";
/// Error text for an unreachable datacenter. Consul clients search for it.
pub const NO_PATH_TO_DATACENTER: &str = "No path to datacenter";
/// Error text for a rate-limited request. Consul clients search for it.
pub const RATE_LIMITED: &str = "Rate limit reached, try again later";
/// Consul's error text for an unknown intention. Older carrack CLIs match it at the start of a response.
pub const INTENTION_NOT_FOUND: &str = "Intention not found";
/// Consul's error text for an unknown HTTP route. Older carrack CLIs search for it.
pub const UNKNOWN_ROUTE: &str = "not a recognized HTTP API endpoint";

/// Error text from an agent that cannot reach any server. Older carrack CLIs search for it.
pub const NO_SERVER_REACHABLE: &str = "has to answer this, and this agent reaches none";
/// Error text for an ACL bootstrap that was not requested from a server's host. Older carrack CLIs search for it.
pub const BOOTSTRAP_NOT_LOCAL: &str = "made on the machine of a server";
/// The command that the error for a rejected login suggests. Older carrack CLIs search for it, preceded by a backtick.
pub const BINDING_RULE_TEST: &str = "carrack acl binding-rule test";
/// Error text for halted issuance. Older carrack CLIs match it at the start of a response.
pub const HALTED: &str = "issuing is halted";
/// Older carrack CLIs treat a 503 response that starts with this phrase as a failure of the identity provider.
pub const PLATFORM_KEYS: &str = "the keys at ";
/// Older carrack CLIs treat a 503 response that starts with this phrase as a failure of the identity provider.
pub const PLATFORM_AUTH_METHOD: &str = "the auth method `";
/// The first part of a compare-and-set error. Older carrack CLIs retry `carrack ca config` after a 409 response that
/// contains this phrase and [`REVISION_EXPECTED`].
pub const REVISION_CHANGED: &str = "has changed: revision ";
/// The second part of a compare-and-set error that older carrack CLIs match; see [`REVISION_CHANGED`].
pub const REVISION_EXPECTED: &str = " was expected";
/// Every CLI version hides the entry in a rotation's `Waits` field that mentions this flag when it prints the output of
/// `carrack ca rotate --force-activate`.
pub const FORCE_ACTIVATE: &str = "--force-activate";

/// Older servers and agents recognize a missing namespace by an error of the form "namespace `NAME` not found".
pub const NAMESPACE_PREFIX: &str = "namespace `";
/// The end of the error for a missing namespace, which older servers and agents match; see [`NAMESPACE_PREFIX`].
pub const NOT_FOUND_SUFFIX: &str = " not found";

/// Returns `text` without a leading [`PERMISSION_DENIED`], for callers that add the prefix themselves.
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
