//! The errors that the CLI and agents handle specially, and how a client identifies them without reading the message.
//!
//! Several causes share one error code, and released codes cannot change. So a second header carries the specific
//! cause.

use carrack_authority::text::stable_text::{
    ACL_NOT_FOUND, AUTH_METHOD_NOT_FOUND, BINDING_RULE_TEST, BOOTSTRAP_NOT_ALLOWED, BOOTSTRAP_NOT_LOCAL, HALTED,
    INTENTION_NOT_FOUND, NAMESPACE_PREFIX, NO_LEADER, NO_SERVER_REACHABLE, NOT_FOUND_SUFFIX, PLATFORM_AUTH_METHOD,
    PLATFORM_KEYS, REVISION_CHANGED, REVISION_EXPECTED, UNKNOWN_ROUTE, without_denied_prefix,
};

/// The HTTP header and gRPC metadata key that carries an [`ErrorReason`].
pub const ERROR_REASON: &str = "x-carrack-error-reason";

/// The specific cause of an error response. docs/reference/consul-api.md describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorReason {
    AuthMethodNotFound,
    BootstrapDone,
    BootstrapNotLocal,
    Halted,
    IntentionNotFound,
    NamespaceNotFound,
    NoBindingRule,
    NoLeader,
    NoServerReachable,
    PlatformUnavailable,
    RevisionMismatch,
    TokenNotFound,
    UnknownRoute,
}

impl ErrorReason {
    const ALL: [Self; 13] = [
        Self::AuthMethodNotFound,
        Self::BootstrapDone,
        Self::BootstrapNotLocal,
        Self::Halted,
        Self::IntentionNotFound,
        Self::NamespaceNotFound,
        Self::NoBindingRule,
        Self::NoLeader,
        Self::NoServerReachable,
        Self::PlatformUnavailable,
        Self::RevisionMismatch,
        Self::TokenNotFound,
        Self::UnknownRoute,
    ];

    /// Returns the stable value for the [`ERROR_REASON`] header.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AuthMethodNotFound => "auth_method_not_found",
            Self::BootstrapDone => "bootstrap_done",
            Self::BootstrapNotLocal => "bootstrap_not_local",
            Self::Halted => "halted",
            Self::IntentionNotFound => "intention_not_found",
            Self::NamespaceNotFound => "namespace_not_found",
            Self::NoBindingRule => "no_binding_rule",
            Self::NoLeader => "no_leader",
            Self::NoServerReachable => "no_server_reachable",
            Self::PlatformUnavailable => "platform_unavailable",
            Self::RevisionMismatch => "revision_mismatch",
            Self::TokenNotFound => "token_not_found",
            Self::UnknownRoute => "unknown_route",
        }
    }

    /// Returns the reason of an error response, given its [`ERROR_REASON`] header, HTTP status and message. Returns
    /// `None` for a value that only a newer release knows.
    pub fn from_response(header: Option<&[u8]>, status: u16, text: &str) -> Option<Self> {
        match header {
            Some(header) => Self::ALL.into_iter().find(|reason| reason.as_str().as_bytes() == header),
            None => Self::from_released_text(status, text),
        }
    }

    /// Derives the reason from the message, for older servers and agents that do not send the header. No other client
    /// code may match the text of a response.
    fn from_released_text(status: u16, text: &str) -> Option<Self> {
        let denial = without_denied_prefix(text);
        Some(match status {
            403 if denial == ACL_NOT_FOUND => Self::TokenNotFound,
            403 if text.starts_with(AUTH_METHOD_NOT_FOUND) => Self::AuthMethodNotFound,
            403 if text.contains(BOOTSTRAP_NOT_ALLOWED) => Self::BootstrapDone,
            403 if text.contains(BOOTSTRAP_NOT_LOCAL) => Self::BootstrapNotLocal,
            403 if text.contains(BINDING_RULE_TEST) => Self::NoBindingRule,
            403 if denial.starts_with(NAMESPACE_PREFIX) && denial.ends_with(NOT_FOUND_SUFFIX) => {
                Self::NamespaceNotFound
            }
            404 if text.contains(UNKNOWN_ROUTE) => Self::UnknownRoute,
            404 if text.starts_with(INTENTION_NOT_FOUND) => Self::IntentionNotFound,
            409 if text.contains(REVISION_CHANGED) && text.contains(REVISION_EXPECTED) => Self::RevisionMismatch,
            503 if text.contains(NO_SERVER_REACHABLE) => Self::NoServerReachable,
            503 if text.starts_with(PLATFORM_KEYS) || text.starts_with(PLATFORM_AUTH_METHOD) => {
                Self::PlatformUnavailable
            }
            503 if text.starts_with(HALTED) => Self::Halted,
            500..=599 if text == NO_LEADER => Self::NoLeader,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ErrorReason::*, *};

    #[test]
    fn the_header_overrides_the_message() {
        for reason in ErrorReason::ALL {
            assert_eq!(ErrorReason::from_response(Some(reason.as_str().as_bytes()), 403, ACL_NOT_FOUND), Some(reason));
        }
        assert_eq!(ErrorReason::from_response(Some(b"from_a_newer_release"), 403, ACL_NOT_FOUND), None);
    }

    /// These are the messages of released binaries. Do not reword them.
    #[test]
    fn responses_of_released_servers_are_recognized_by_their_text() {
        for (status, text, reason) in [
            (403, "ACL not found", Some(TokenNotFound)),
            (403, "Permission denied: ACL not found", Some(TokenNotFound)),
            (403, "ACL not found: auth method \"gitlb\" not found", Some(AuthMethodNotFound)),
            (403, "Permission denied: ACL bootstrap no longer allowed (reset index: 13)", Some(BootstrapDone)),
            (
                403,
                "Permission denied: the first management token is made on the machine of a server",
                Some(BootstrapNotLocal),
            ),
            (403, "Permission denied: `carrack acl binding-rule test --method k8s` shows why", Some(NoBindingRule)),
            (403, "Permission denied: namespace `shop` not found", Some(NamespaceNotFound)),
            (404, "Invalid URL path: not a recognized HTTP API endpoint", Some(UnknownRoute)),
            (404, "Intention not found", Some(IntentionNotFound)),
            (409, "CA configuration has changed: revision 7 was expected, it has 9", Some(RevisionMismatch)),
            (503, "a server has to answer this, and this agent reaches none: silence", Some(NoServerReachable)),
            (503, "the keys at https://idp cannot be asked for: timed out", Some(PlatformUnavailable)),
            (503, "the auth method `k8s` cannot ask the Kubernetes API server: it is off", Some(PlatformUnavailable)),
            (503, "issuing is halted; an operator resumes it with `carrack ca unhalt`", Some(Halted)),
            (503, "No cluster leader", Some(NoLeader)),
            (403, "Permission denied: namespace `shop` is deleted", None),
            (404, "ACL not found: no policy has this name", None),
            (409, "rotation 9, which this change began, was rolled back before it activated its root", None),
            (503, "too few servers have free space", None),
        ] {
            assert_eq!(ErrorReason::from_response(None, status, text), reason, "{text}");
        }
    }
}
