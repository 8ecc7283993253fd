//! The errors that the CLI and agents handle specially, and how a client identifies them without reading the message.
//!
//! Several causes share one error code, and released codes cannot change. So a second header carries the specific
//! cause.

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

    /// Parses the value of the [`ERROR_REASON`] header. Returns `None` for a value that only a newer release knows.
    pub fn from_header(value: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str().as_bytes() == value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_parsed_from_its_header_and_an_unknown_value_is_ignored() {
        for reason in ErrorReason::ALL {
            assert_eq!(ErrorReason::from_header(reason.as_str().as_bytes()), Some(reason));
        }
        assert_eq!(ErrorReason::from_header(b"from_a_newer_release"), None);
    }
}
