//! A simulated OpenID provider for the authorization code flow. Servers call it directly, without the network.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_integrations::auth::{
    endpoint::{EndpointError, RemoteEndpoint, RequestError},
    provider_client::{
        Authorization, ProviderClient, ProviderClientFactory, ProviderRequest, ProviderResponse, Redirects,
    },
};
use futures::future::{self, BoxFuture, FutureExt};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

pub(crate) const ISSUER: &str = "https://openid.example";
pub(crate) const CLIENT_ID: &str = "carrack";
pub(crate) const CLIENT_SECRET: &str = "the-secret-of-the-simulated-client";
/// The signing key is fixed, so that a replay has the same ID tokens.
const KEY_SEED: [u8; 32] = [11; 32];
/// The year 3000. An ID token is therefore never refused merely for its age.
const EXPIRES_AT_SECONDS: u64 = 32_503_680_000;

/// The result of a person's visit to the authorization URL.
#[derive(Clone)]
pub(crate) struct Approval {
    pub(crate) state: String,
    pub(crate) code: String,
    /// The ID token for which the code can be exchanged.
    pub(crate) id_token: String,
    challenge: String,
}

/// A handle to the provider of one simulation run.
#[derive(Clone)]
pub(crate) struct OpenIdProvider {
    /// Without PKCE, only the ID token's nonce binds a code to its sign-in.
    enforces_pkce: bool,
    /// The approvals that have not been redeemed, by their code.
    approvals: Arc<Mutex<BTreeMap<String, Approval>>>,
}

impl OpenIdProvider {
    pub(crate) fn new(seed: u64) -> Self {
        Self { enforces_pkce: seed.is_multiple_of(2), approvals: Arc::default() }
    }

    /// Authenticates `subject`. Each subject signs in once.
    pub(crate) fn approve(&self, authorization_url: &str, subject: &str) -> Approval {
        let nonce = parameter(authorization_url, "nonce");
        let claims = json!({
            "iss": ISSUER, "aud": CLIENT_ID, "sub": subject, "nonce": nonce, "iat": 1, "exp": EXPIRES_AT_SECONDS,
        });
        let input = [json!({"alg": "EdDSA"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");

        let approval = Approval {
            state: parameter(authorization_url, "state").into(),
            code: format!("code-of-{subject}"),
            id_token: format!("{input}.{}", URL_SAFE_NO_PAD.encode(signing_key().sign(input.as_bytes()))),
            challenge: parameter(authorization_url, "code_challenge").into(),
        };
        self.approvals.lock().unwrap_or_else(PoisonError::into_inner).insert(approval.code.clone(), approval.clone());
        approval
    }

    /// Returns the response body, or an OAuth error code.
    fn respond(&self, request: &ProviderRequest<'_>) -> Result<Value, &'static str> {
        match request.url.strip_prefix(ISSUER) {
            Some("/.well-known/openid-configuration") => Ok(json!({
                "issuer": ISSUER,
                "jwks_uri": format!("{ISSUER}/keys"),
                "authorization_endpoint": format!("{ISSUER}/authorize"),
                "token_endpoint": format!("{ISSUER}/token"),
            })),
            Some("/keys") => {
                let public_key = URL_SAFE_NO_PAD.encode(signing_key().public_key());
                Ok(json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": public_key}]}))
            }
            Some("/token") => self.redeem(request),
            _ => Err("invalid_request"),
        }
    }

    fn redeem(&self, request: &ProviderRequest<'_>) -> Result<Value, &'static str> {
        if !matches!(request.authorization, Some(Authorization::Basic { user: CLIENT_ID, password: CLIENT_SECRET })) {
            return Err("invalid_client");
        }

        let form = request.form.ok_or("invalid_request")?;
        let mut approvals = self.approvals.lock().unwrap_or_else(PoisonError::into_inner);
        let approval = approvals.remove(parameter(form, "code")).ok_or("invalid_grant")?;

        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(parameter(form, "code_verifier")));
        if self.enforces_pkce && challenge != approval.challenge {
            return Err("invalid_grant");
        }
        Ok(json!({"id_token": approval.id_token}))
    }
}

impl ProviderClientFactory for OpenIdProvider {
    fn client(&self, _: &RemoteEndpoint, _: Redirects) -> Result<Box<dyn ProviderClient>, EndpointError> {
        Ok(Box::new(self.clone()))
    }
}

impl ProviderClient for OpenIdProvider {
    fn send<'a>(&'a self, request: ProviderRequest<'a>) -> BoxFuture<'a, Result<ProviderResponse, RequestError>> {
        let (status, body) = match self.respond(&request) {
            Ok(body) => (200, body),
            Err(code) => (400, json!({"error": code})),
        };
        future::ok(ProviderResponse { status, body: body.to_string().into() }).boxed()
    }
}

fn signing_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&KEY_SEED).expect("failed to derive the OpenID provider's key")
}

/// Returns a parameter of a URL or a form, or an empty string. The values that the provider reads need no decoding.
fn parameter<'a>(text: &'a str, name: &str) -> &'a str {
    text.split(['?', '&']).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
}
