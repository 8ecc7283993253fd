//! The authorization code flow with PKCE (OpenID Connect Core section 3.1, RFC 7636).

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{spiffe::Name, text::redacted::Redacted, time::Timestamp};
use serde::{Deserialize, Serialize};

use super::{Endpoint, Oidc, OidcError, Person, Refusal, RequestFault, Settings, responses::classify_token_error};

/// Size limit of an authorization code.
pub(super) const CODE_BYTES_MAX: usize = 8 * 1024;
/// The entropy of a nonce and of a PKCE verifier (RFC 7636 section 7.1).
const RANDOM_BYTES: usize = 32;

/// The values that connect the start of a sign-in to its end. They are secret, so the caller must encrypt them.
#[derive(Clone, Serialize, Deserialize)]
pub struct CodeFlow {
    redirect_uri: String,
    verifier: String,
    nonce: String,
}

/// The parameters of the provider's redirect.
#[derive(Clone, Copy)]
pub struct AuthorizationResponse<'a> {
    pub code: &'a str,
    /// The `iss` parameter (RFC 9207). Some providers omit it, and Consul's clients do not forward it.
    pub issuer: Option<&'a str>,
    /// Whether the client forwards `iss`, so that its absence means that the redirect had none.
    pub requires_issuer: bool,
}

impl Oidc {
    /// Checks the redirect URI, and generates the secrets of a new sign-in.
    pub fn start_code_flow(&self, settings: &Settings, redirect_uri: &str) -> Result<CodeFlow, OidcError> {
        check_redirect_uri(settings, redirect_uri)?;
        Ok(CodeFlow { redirect_uri: redirect_uri.into(), verifier: self.random_text(), nonce: self.random_text() })
    }

    /// Returns the URL at which the person authenticates. The provider returns `state` in its redirect.
    pub async fn authorization_url(
        &self,
        method: &Name,
        settings: &Settings,
        flow: &CodeFlow,
        state: &str,
    ) -> Result<String, OidcError> {
        let mut url = self.connect(method, settings).await?.metadata.url(Endpoint::Authorization)?;

        url.query_pairs_mut().extend_pairs(settings.request_parameters(&flow.verifier)).extend_pairs([
            ("response_type", "code"),
            ("client_id", &settings.client_id),
            ("redirect_uri", &flow.redirect_uri),
            ("nonce", &flow.nonce),
            ("state", state),
        ]);
        Ok(url.into())
    }

    /// Redeems an authorization code. `now` is called after the provider has responded.
    pub async fn exchange_code(
        &self,
        method: &Name,
        settings: &Settings,
        flow: &CodeFlow,
        response: AuthorizationResponse<'_>,
        now: impl FnOnce() -> Timestamp,
    ) -> Result<Person, OidcError> {
        // An operator may have removed the URI since the sign-in started.
        check_redirect_uri(settings, &flow.redirect_uri)?;
        if response.code.is_empty() || response.code.len() > CODE_BYTES_MAX {
            return Err(RequestFault::Code.into());
        }

        let connection = self.connect(method, settings).await?;
        if response.issuer.is_some_and(|issuer| !connection.metadata.is_issuer(issuer)) {
            return Err(Refusal::RedirectIssuer { expected: connection.metadata.issuer.clone() }.into());
        }
        if response.issuer.is_none() && response.requires_issuer && connection.metadata.sends_redirect_issuer {
            return Err(Refusal::NoRedirectIssuer.into());
        }

        let grant = [
            ("grant_type", "authorization_code"),
            ("code", response.code),
            ("redirect_uri", &flow.redirect_uri),
            ("code_verifier", &flow.verifier),
        ];
        let tokens = connection.request_tokens(&grant).await.map_err(classify_token_error)?;
        connection.identify(&tokens, Some(&flow.nonce), now).await
    }

    pub(super) fn random_text(&self) -> String {
        let mut bytes = [0; RANDOM_BYTES];
        self.entropy.fill(&mut bytes);
        URL_SAFE_NO_PAD.encode(bytes)
    }
}

/// Returns the parameters with which a request commits to a PKCE verifier.
pub(super) fn challenge_parameters(verifier: &str) -> [(&'static str, String); 2] {
    let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()));
    [("code_challenge", challenge), ("code_challenge_method", "S256".into())]
}

fn check_redirect_uri(settings: &Settings, uri: &str) -> Result<(), RequestFault> {
    if settings.allows_redirect_uri(uri) {
        Ok(())
    } else {
        Err(RequestFault::RedirectUri(Redacted::new(uri).to_string()))
    }
}
