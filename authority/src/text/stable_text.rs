//! Phrases in error messages that other programs match, and that must therefore not be reworded. Current code branches
//! on error types and codes instead.

/// The prefix of a 403 response. Consul clients match it.
pub const PERMISSION_DENIED: &str = "Permission denied: ";
/// Error text for an unknown ACL token. Consul clients search for it.
pub const ACL_NOT_FOUND: &str = "ACL not found";
/// Error text for a repeated ACL bootstrap. Consul clients search for it.
pub const BOOTSTRAP_NOT_ALLOWED: &str = "ACL bootstrap no longer allowed";
/// Error text for a datacenter without a Raft leader. Consul clients search for it.
pub const NO_LEADER: &str = "No cluster leader";
/// Error text for an unreachable datacenter. Consul clients search for it.
pub const NO_PATH_TO_DATACENTER: &str = "No path to datacenter";
/// Error text for a rate-limited request. Consul clients search for it.
pub const RATE_LIMITED: &str = "Rate limit reached, try again later";
/// Consul's error text for an unknown intention.
pub const INTENTION_NOT_FOUND: &str = "Intention not found";
/// Consul's error text for an unknown HTTP route.
pub const UNKNOWN_ROUTE: &str = "not a recognized HTTP API endpoint";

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
            (BOOTSTRAP_NOT_ALLOWED, "ACL bootstrap no longer allowed"),
            (NO_LEADER, "No cluster leader"),
            (NO_PATH_TO_DATACENTER, "No path to datacenter"),
            (RATE_LIMITED, "Rate limit reached, try again later"),
            (INTENTION_NOT_FOUND, "Intention not found"),
            (UNKNOWN_ROUTE, "not a recognized HTTP API endpoint"),
        ] {
            assert_eq!(phrase, released);
        }
    }
}
