//! The failures of `carrack login --oidc` that the CLI detects itself.

use std::io;

use carrack_cli::error::CliError;

#[derive(Debug, thiserror::Error)]
pub enum SignInError {
    #[error("the datacenter {datacenter} has no auth method of type oidc")]
    NoMethod { datacenter: String },
    #[error("no auth method of the datacenter {datacenter} allows the device flow")]
    NoDeviceMethod { datacenter: String },
    #[error("no auth method of the datacenter {datacenter} allows the redirect URI http://{host}:PORT/oidc/callback")]
    NoBrowserMethod { datacenter: String, host: String },
    #[error("this datacenter's auth method cannot sign you in, because {primary} has become the primary")]
    FormerPrimary { primary: String },
    #[error("cannot listen for the provider's redirect on localhost:{port}")]
    Listen {
        port: u16,
        #[source]
        source: io::Error,
    },
    #[error("the server returned an invalid sign-in URL")]
    InvalidUrl,
    #[error(
        "the identity provider refused the sign-in: {code}{}",
        description.as_ref().map(|text| format!(" ({text})")).unwrap_or_default()
    )]
    Denied { code: String, description: Option<String> },
    #[error("the sign-in expired before the browser returned from the identity provider")]
    NoRedirect,
    #[error("the code expired before the sign-in was approved")]
    CodeExpired,
}

impl SignInError {
    pub(crate) const fn advice(&self) -> &'static str {
        match self {
            Self::NoMethod { .. } => {
                "an administrator can create one with `carrack acl auth-method create --type oidc`"
            }
            Self::NoDeviceMethod { .. } => "omit --device, or ask an administrator to set AllowDeviceFlow",
            Self::NoBrowserMethod { .. } => {
                "use --device or the web UI, or ask an administrator to add that URI to AllowedRedirectURIs"
            }
            Self::FormerPrimary { .. } => "sign in to the primary: pass one of its servers with --http-addr",
            Self::Listen { .. } => {
                "if another sign-in or `carrack dev` uses the port, pass another one that the provider allows with \
                 --callback-port, or use --device"
            }
            Self::InvalidUrl => "check the authorization_endpoint in the provider's discovery document",
            Self::Denied { .. } => "try again, or ask the provider's administrator for access to carrack",
            Self::CodeExpired => "run the command again for a new code",
            Self::NoRedirect => "try again; if your browser runs on another host, use --device",
        }
    }
}

impl From<SignInError> for CliError {
    fn from(error: SignInError) -> Self {
        let next = error.advice();
        Self::other(error, Some(next))
    }
}
