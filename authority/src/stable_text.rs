//! Phrases in error messages that other programs match, and that must therefore not be reworded. Current code branches
//! on error types and codes instead.
//!
//! Below, "older" means a carrack release that predates the `X-Carrack-Error-Reason` header.

/// The prefix of a 403 response. Consul clients match it, and older agents strip it from a server's gRPC status.
pub const PERMISSION_DENIED: &str = "Permission denied: ";
/// Consul clients search for this phrase. The older CLI compares the whole response with it, with or without
/// [`PERMISSION_DENIED`].
pub const ACL_NOT_FOUND: &str = "ACL not found";
/// The older CLI matches this phrase at the start of a response.
pub const AUTH_METHOD_NOT_FOUND: &str = "ACL not found: auth method";
/// Consul clients and the older CLI search for this phrase.
pub const BOOTSTRAP_NOT_ALLOWED: &str = "ACL bootstrap no longer allowed";
/// Consul clients search for this phrase.
pub const NO_LEADER: &str = "No cluster leader";
/// Consul clients search for this phrase.
pub const NO_PATH_TO_DATACENTER: &str = "No path to datacenter";
/// Consul clients search for this phrase.
pub const RATE_LIMITED: &str = "Rate limit reached, try again later";
/// Consul's wording. The older CLI matches it at the start of a response.
pub const INTENTION_NOT_FOUND: &str = "Intention not found";
/// Consul's wording. The older CLI searches for it.
pub const UNKNOWN_ROUTE: &str = "not a recognized HTTP API endpoint";

/// The older CLI searches for this phrase.
pub const NO_SERVER_REACHABLE: &str = "has to answer this, and this agent reaches none";
/// The older CLI searches for this phrase.
pub const BOOTSTRAP_NOT_LOCAL: &str = "made on the machine of a server";
/// The older CLI searches for this phrase, preceded by a backtick, in the response to a rejected login.
pub const BINDING_RULE_TEST: &str = "carrack acl binding-rule test";
/// The older CLI matches this phrase at the start of a response.
pub const HALTED: &str = "issuing is halted";
/// The older CLI treats a 503 response that starts with this phrase as a failure of the identity provider.
pub const PLATFORM_KEYS: &str = "the keys at ";
/// The older CLI treats a 503 response that starts with this phrase as a failure of the identity provider.
pub const PLATFORM_AUTH_METHOD: &str = "the auth method `";
/// The older CLI retries `carrack ca config` after a 409 response that contains this phrase and [`REVISION_EXPECTED`].
pub const REVISION_CHANGED: &str = "has changed: revision ";
/// See [`REVISION_CHANGED`].
pub const REVISION_EXPECTED: &str = " was expected";
/// Every CLI version hides the entry in a rotation's `Waits` field that mentions this flag when it prints the output of
/// `carrack ca rotate --force-activate`.
pub const FORCE_ACTIVATE: &str = "--force-activate";

/// Older servers and agents recognize a missing namespace by an error of the form "namespace `NAME` not found".
pub const NAMESPACE_PREFIX: &str = "namespace `";
/// See [`NAMESPACE_PREFIX`].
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
