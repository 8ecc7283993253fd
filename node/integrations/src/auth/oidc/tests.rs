//! An in-memory provider with scripted responses, for the tests in this module's folder.

mod code_flow;
mod device_flow;
mod settings;

use std::collections::BTreeMap;

use carrack_authority::time::Timestamp;
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, store::MemoryKeyStore},
    system::SystemEntropy,
};
use carrack_keys::{sealing::AgeSealer, server_keys::ServerKeys};
use futures::future::{self, BoxFuture, FutureExt};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;
use crate::auth::{
    endpoint::{EndpointError, RemoteEndpoint, RequestError},
    jwt::tests::{Issuer, assert_refused, merge},
    provider_client::{Authorization, ProviderClient, ProviderRequest, ProviderResponse, Redirects},
};

const ISSUER: &str = "https://idp.example";
const DISCOVERY: &str = "/.well-known/openid-configuration";
const REDIRECT_URI: &str = "http://localhost:8550/oidc/callback";
const SECRET: &str = "hunter2:+ %";
const NOW: Timestamp = Timestamp::from_seconds(1500);

#[derive(Clone)]
struct RecordedRequest {
    form: BTreeMap<String, String>,
    credentials: Option<String>,
}

/// Responses and received requests by path. A path without a response never responds.
#[derive(Clone, Default)]
struct ScriptedProvider {
    responses: Arc<Mutex<BTreeMap<&'static str, (u16, Value)>>>,
    requests: Arc<Mutex<BTreeMap<String, Vec<RecordedRequest>>>>,
}

impl ProviderClientFactory for ScriptedProvider {
    fn client(&self, _: &RemoteEndpoint, _: Redirects) -> Result<Box<dyn ProviderClient>, EndpointError> {
        Ok(Box::new(self.clone()))
    }
}

impl ProviderClient for ScriptedProvider {
    fn send<'a>(&'a self, request: ProviderRequest<'a>) -> BoxFuture<'a, Result<ProviderResponse, RequestError>> {
        let path = request.url.trim_start_matches(ISSUER);
        let form = parse_form(request.form.unwrap_or_default());
        let credentials = request.authorization.map(|authorization| match authorization {
            Authorization::Basic { user, password } => format!("{user}:{password}"),
            Authorization::Bearer(token) => token.into(),
        });
        self.requests.lock().entry(path.into()).or_default().push(RecordedRequest { form, credentials });

        match self.responses.lock().get(path).cloned() {
            Some((status, body)) => future::ok(ProviderResponse { status, body: body.to_string().into() }).boxed(),
            None => future::pending().boxed(),
        }
    }
}

fn parse_form(text: &str) -> BTreeMap<String, String> {
    form_urlencoded::parse(text.as_bytes()).into_owned().collect()
}

fn config(changes: Value) -> Value {
    let defaults = json!({
        "OIDCDiscoveryURL": ISSUER,
        "OIDCClientID": "carrack",
        "OIDCClientSecret": SECRET,
        "OIDCScopes": ["email groups", "openid"],
        "AllowedRedirectURIs": [REDIRECT_URI, "https://ca.example/ui/oidc/callback"],
        "ClaimMappings": { "email": "email" },
        "ListClaimMappings": { "groups": "groups" },
        "AllowDeviceFlow": true,
    });
    merge(defaults, changes)
}

struct Fixture {
    oidc: Oidc,
    method: Name,
    settings: Settings,
    recipients: Vec<String>,
    provider: ScriptedProvider,
    issuer: Issuer,
}

impl Fixture {
    fn new(changes: Value) -> Self {
        let keys = ServerKeys::new(Arc::new(MemoryKeyStore::default()), Arc::new(AwsLcKeyFactory), Arc::new(AgeSealer));
        let recipients = vec![keys.sealing().unwrap().recipient().to_string()];

        let provider = ScriptedProvider::default();
        let oidc = Oidc::new(Arc::new(keys).method_secrets(), Arc::new(SystemEntropy), Arc::new(provider.clone()));
        let settings = oidc.seal(SettingsDraft::read(config(changes)).unwrap(), None, recipients.clone()).unwrap();

        let method = Name::parse("auth method", "sso").unwrap();
        let fixture = Self { oidc, method, settings, recipients, provider, issuer: Issuer::new() };
        fixture.publish(json!({}));
        fixture.respond("/keys", 200, fixture.issuer.jwks("k"));
        fixture
    }

    fn respond(&self, path: &'static str, status: u16, body: Value) {
        self.provider.responses.lock().insert(path, (status, body));
    }

    fn requests(&self, path: &str) -> Vec<RecordedRequest> {
        self.provider.requests.lock().get(path).cloned().unwrap_or_default()
    }

    /// Sets the discovery document.
    fn publish(&self, changes: Value) {
        let defaults = json!({
            "issuer": ISSUER,
            "jwks_uri": format!("{ISSUER}/keys"),
            "authorization_endpoint": format!("{ISSUER}/authorize?policy=staff"),
            "token_endpoint": format!("{ISSUER}/token"),
            "userinfo_endpoint": format!("{ISSUER}/userinfo"),
            "device_authorization_endpoint": format!("{ISSUER}/device"),
        });
        self.respond(DISCOVERY, 200, merge(defaults, changes));
    }

    /// Makes the token endpoint return an ID token. A null removes a claim.
    fn issue(&self, changes: Value) {
        let defaults = json!({
            "iss": ISSUER, "aud": "carrack", "sub": "u1", "iat": 1000, "exp": 2000,
            "email": "ada@example.org", "email_verified": true, "groups": ["dev"],
        });
        let mut claims = merge(defaults, changes);
        claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());

        let id_token = self.issuer.sign(json!({ "kid": "k" }), &claims.to_string());
        self.respond("/token", 200, json!({ "id_token": id_token, "access_token": "access" }));
    }
}
