//! The `Config` of an `oidc` auth method. It is stored and displayed as the client wrote it, so that Terraform detects no
//! drift. Only the client secret is replaced, by its ciphertext.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_authority::text::duration;
use carrack_base::json_body;
use carrack_keys::sealed_text::SealedText;
use reqwest::Url;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use super::{
    claims::is_email_claim,
    code_flow::challenge_parameters,
    discovery::{DISCOVERY_PATH, split_discovery_url},
    redirect_uri,
};
use crate::auth::{
    endpoint::{EndpointError, RemoteEndpoint},
    jwt::{ConfigError, JwtMethod, LIST_MAX, invalid, strings},
};

/// The name of the setting that is stored as a [`SealedText`].
pub const CLIENT_SECRET: &str = "OIDCClientSecret";
/// The placeholder for a secret that the caller may not read. Writing it back keeps the stored secret.
pub(super) const HIDDEN: &str = "<hidden>";
const DEFAULT_NAME_CLAIM: &str = "email";
/// Size limit of the client ID and of each list entry. A redirect URI must fit in the `state` parameter.
const VALUE_BYTES_MAX: usize = 512;
/// Size limit of the client secret, which may be a JWT.
const SECRET_BYTES_MAX: usize = 4096;
const PROMPT: &str = "OIDCPrompt";
const MAX_AGE: &str = "OIDCMaxAge";
/// The values of `prompt` (OpenID Connect Core section 3.1.2.1).
const PROMPTS: [&str; 4] = ["login", "consent", "select_account", "none"];
/// Consul's settings for `jwt` auth methods. Its clients may send them with empty values.
const JWT_SETTINGS: [&str; 6] =
    ["JWKSURL", "JWKSCACert", "JWTValidationPubKeys", "BoundIssuer", "ExpirationLeeway", "NotBeforeLeeway"];

/// The fields of `Config`. A `Value` accepts several forms, as in Consul.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    #[serde(rename = "OIDCDiscoveryURL")]
    discovery_url: Option<String>,
    #[serde(rename = "OIDCDiscoveryCACert")]
    discovery_ca: Option<String>,
    #[serde(rename = "OIDCClientID")]
    client_id: Option<String>,
    #[serde(rename = "OIDCClientSecret")]
    client_secret: Option<String>,
    #[serde(rename = "OIDCClientAssertion")]
    client_assertion: Value,
    #[serde(rename = "OIDCClientUsePKCE")]
    uses_pkce: Option<bool>,
    #[serde(rename = "AllowedRedirectURIs")]
    redirect_uris: Value,
    #[serde(rename = "OIDCScopes")]
    scopes: Value,
    #[serde(rename = "OIDCACRValues")]
    acr_values: Value,
    #[serde(rename = "OIDCPrompt")]
    prompt: Value,
    #[serde(rename = "OIDCMaxAge")]
    max_age: Value,
    #[serde(rename = "JWTSupportedAlgs")]
    algorithms: Value,
    bound_audiences: Value,
    claim_mappings: Value,
    list_claim_mappings: Value,
    clock_skew_leeway: Value,
    name_claim: Option<String>,
    allow_device_flow: bool,
    #[serde(rename = "VerboseOIDCLogging")]
    verbose_logging: bool,
}

/// Validated settings whose secret is not sealed yet. [`Oidc::seal`](super::Oidc::seal) converts them to [`Settings`].
pub struct SettingsDraft {
    pub(super) settings: Settings,
    pub(super) secret: Option<Zeroizing<String>>,
}

/// The settings of an `oidc` auth method.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The client secret, or `None` for a public client.
    pub secret: Option<SealedText>,
    /// Whether a binding rule or namespace rule depends on the email address. It is not stored, and is true until the
    /// caller has examined the rules.
    pub has_email_rule: bool,
    pub(super) provider: RemoteEndpoint,
    pub(super) client_id: String,
    pub(super) acr_values: Vec<String>,
    /// The longest accepted time since the person last authenticated at the provider.
    pub(super) max_age: Option<Duration>,
    pub(super) name_claim: String,
    /// The settings that are shared with `jwt` auth methods. This must never verify a token that a client presents.
    pub(super) jwt: JwtMethod,
    redirect_uris: Vec<String>,
    scopes: Vec<String>,
    prompt: Vec<String>,
    allows_device_flow: bool,
    disables_pkce: bool,
    requests_verbose_logging: bool,
    /// The fields as the client wrote them, without the secret.
    written: Map<String, Value>,
}

impl SettingsDraft {
    /// Validates settings that a client is writing.
    pub fn read(config: Value) -> Result<Self, ConfigError> {
        let draft = match config {
            Value::Object(fields) => Self::parse(fields)?,
            Value::Null => Self::parse(Map::new())?,
            _ => return Err(invalid("Config must be an object")),
        };

        check_discovery_url(&draft.settings.provider.url)?;
        draft.settings.check_values()?;
        if draft.secret.as_ref().is_some_and(|secret| secret.is_empty() || secret.len() > SECRET_BYTES_MAX) {
            return Err(invalid(format!("{CLIENT_SECRET} must have 1 to {SECRET_BYTES_MAX} bytes besides whitespace")));
        }
        Ok(draft)
    }

    fn parse(mut written: Map<String, Value>) -> Result<Self, ConfigError> {
        let config: Config = json_body::from_value("Config", without_jwt_settings(&written)?)?;
        if !is_unset(&config.client_assertion) {
            return Err(invalid(format!("OIDCClientAssertion is not supported; use {CLIENT_SECRET}")));
        }

        // A secret that was read from a file often ends with a newline.
        let secret = config.client_secret.map(|secret| Zeroizing::new(Zeroizing::new(secret).trim().to_owned()));
        written.retain(|name, value| !json_body::is_name(name, CLIENT_SECRET) || (secret.is_none() && is_unset(value)));

        let url = config.discovery_url.ok_or_else(|| invalid("OIDCDiscoveryURL must be set to the issuer URL"))?;
        let provider = RemoteEndpoint { url, ca: config.discovery_ca };
        provider.check().map_err(|error| map_endpoint_error(&error))?;

        let jwt = JwtMethod::read(json!({
            "OIDCDiscoveryURL": provider.url,
            "OIDCDiscoveryCACert": provider.ca,
            "JWTSupportedAlgs": config.algorithms,
            "BoundAudiences": config.bound_audiences,
            "ClaimMappings": config.claim_mappings,
            "ListClaimMappings": config.list_claim_mappings,
            "ClockSkewLeeway": config.clock_skew_leeway,
        }))?;

        let settings = Settings {
            secret: None,
            has_email_rule: true,
            provider,
            client_id: config.client_id.ok_or_else(|| invalid("OIDCClientID must be set"))?,
            acr_values: words(config.acr_values, "OIDCACRValues")?,
            max_age: parse_max_age(&config.max_age)?,
            prompt: words(config.prompt, PROMPT)?,
            name_claim: config.name_claim.unwrap_or_else(|| DEFAULT_NAME_CLAIM.into()),
            jwt,
            redirect_uris: strings(config.redirect_uris, "AllowedRedirectURIs")?,
            scopes: words(config.scopes, "OIDCScopes")?,
            allows_device_flow: config.allow_device_flow,
            disables_pkce: config.uses_pkce == Some(false),
            requests_verbose_logging: config.verbose_logging,
            written,
        };
        Ok(Self { settings, secret })
    }
}

impl Settings {
    /// Parses the result of [`Self::to_stored`].
    pub fn from_stored(config: &str) -> Result<Self, ConfigError> {
        let unreadable = |error| invalid(format!("the stored settings cannot be read: {error}"));
        let mut fields: Map<String, Value> = serde_json::from_str(config).map_err(unreadable)?;

        let is_sealed = fields.get(CLIENT_SECRET).is_some_and(Value::is_object);
        let sealed = if is_sealed { fields.remove(CLIENT_SECRET) } else { None };
        let secret = sealed.map(serde_json::from_value).transpose().map_err(unreadable)?;

        Ok(Self { secret, ..SettingsDraft::parse(fields)?.settings })
    }

    /// Returns the JSON text for the replicated state.
    pub fn to_stored(&self) -> String {
        self.config_with(json!(self.secret)).to_string()
    }

    /// Returns the settings as the API shows them. Without `secret`, a stored secret is shown as hidden.
    pub fn to_display(&self, secret: Option<&str>) -> Value {
        self.config_with(secret.unwrap_or(HIDDEN).into())
    }

    fn config_with(&self, secret: Value) -> Value {
        let mut fields = self.written.clone();
        if self.secret.is_some() {
            fields.insert(CLIENT_SECRET.into(), secret);
        }
        Value::Object(fields)
    }

    /// Returns whether both settings have the same provider URL, CA and client ID. A stored secret may be copied only
    /// between such settings.
    pub fn has_same_client(&self, other: &Self) -> bool {
        self.provider == other.provider && self.client_id == other.client_id
    }

    /// Returns a value that identifies the issuer and the client ID.
    pub fn client_digest(&self) -> String {
        let (issuer, _) = split_discovery_url(&self.provider.url);
        STANDARD.encode(digest(&SHA256, format!("{issuer} {}", self.client_id).as_bytes()))
    }

    /// Returns the variables that selectors and bind names can use.
    pub fn variables(&self) -> Vec<String> {
        self.jwt.variables()
    }

    /// Returns the variables that are mapped from the `email` claim.
    pub fn email_variables(&self) -> Vec<String> {
        let mappings = self.jwt.mappings.claims_and_variables();
        mappings.filter(|(claim, _)| is_email_claim(claim)).map(|(_, variable)| variable).collect()
    }

    pub const fn allows_device_flow(&self) -> bool {
        self.allows_device_flow
    }

    pub fn discovery_url(&self) -> &str {
        &self.provider.url
    }

    pub fn redirect_uris(&self) -> &[String] {
        &self.redirect_uris
    }

    /// Returns whether the URI is in `AllowedRedirectURIs`. On loopback, its port may differ.
    pub fn allows_redirect_uri(&self, uri: &str) -> bool {
        self.redirect_uris.iter().any(|allowed| redirect_uri::matches(allowed, uri))
    }

    /// Returns warnings for the operator who wrote the settings.
    pub fn warnings(&self) -> Vec<String> {
        let lacks_email = self.name_claim == DEFAULT_NAME_CLAIM && !self.scopes.iter().any(|scope| scope == "email");
        let warnings = [
            (self.disables_pkce, "OIDCClientUsePKCE is ignored, because carrack always uses PKCE"),
            (self.requests_verbose_logging, "VerboseOIDCLogging is ignored, because carrack never logs tokens"),
            (
                self.redirect_uris.iter().any(|uri| redirect_uri::is_remote_http(uri)),
                "AllowedRedirectURIs contains an http:// URI that is not on loopback, so sign-ins through it can be \
                 intercepted; use https://",
            ),
            (
                lacks_email,
                "OIDCScopes lacks `email`, so the audit log may identify people only by the provider's account ID; \
                 add that scope, or set NameClaim",
            ),
        ];

        warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
    }

    /// Returns the scopes besides `openid`.
    pub(super) fn extra_scopes(&self) -> impl Iterator<Item = &String> {
        self.scopes.iter().filter(|scope| *scope != "openid")
    }

    /// Returns the parameters that start a sign-in in both flows.
    pub(super) fn request_parameters(&self, pkce_verifier: &str) -> Vec<(&'static str, String)> {
        let mut scopes = vec!["openid"];
        scopes.extend(self.extra_scopes().map(String::as_str));

        let mut parameters = vec![("scope", scopes.join(" "))];
        for (name, values) in [("acr_values", &self.acr_values), ("prompt", &self.prompt)] {
            if !values.is_empty() {
                parameters.push((name, values.join(" ")));
            }
        }

        parameters.extend(self.max_age.map(|age| ("max_age", age.as_secs().to_string())));
        parameters.extend(challenge_parameters(pkce_verifier));
        parameters
    }

    fn check_values(&self) -> Result<(), ConfigError> {
        check_list("OIDCClientID", std::slice::from_ref(&self.client_id))?;
        check_list("NameClaim", std::slice::from_ref(&self.name_claim))?;
        check_list("OIDCScopes", &self.scopes)?;
        check_list("OIDCACRValues", &self.acr_values)?;
        check_list("AllowedRedirectURIs", &self.redirect_uris)?;
        check_prompt(&self.prompt)?;

        if self.redirect_uris.is_empty() && !self.allows_device_flow {
            return Err(invalid("AllowedRedirectURIs must be set; the CLI uses http://localhost:8550/oidc/callback"));
        }

        let is_valid = |uri: &str| Url::parse(uri).is_ok_and(|url| url.has_host() && url.fragment().is_none());
        match self.redirect_uris.iter().position(|uri| !is_valid(uri)) {
            None => Ok(()),
            Some(index) => {
                Err(invalid(format!("AllowedRedirectURIs[{index}] must be an absolute URL without a fragment")))
            }
        }
    }
}

fn map_endpoint_error(error: &EndpointError) -> ConfigError {
    invalid(match error {
        EndpointError::MalformedCa { .. } | EndpointError::UnusableCa { .. } => format!("OIDCDiscoveryCACert: {error}"),
        EndpointError::NotHttps => {
            format!("OIDCDiscoveryURL: {error}, unless its host is localhost, 127.0.0.1 or [::1]")
        }
        _ => format!("OIDCDiscoveryURL: {error}"),
    })
}

/// Returns the fields without the empty settings of `jwt` auth methods, and fails if one of those is set.
fn without_jwt_settings(written: &Map<String, Value>) -> Result<Value, ConfigError> {
    let mut fields = Map::new();
    for (name, value) in written {
        let Some(setting) = JWT_SETTINGS.iter().find(|setting| json_body::is_name(name, setting)) else {
            fields.insert(name.clone(), value.clone());
            continue;
        };
        if !is_unset(value) {
            return Err(invalid(format!("{setting} applies only to auth methods of type jwt; remove it")));
        }
    }
    Ok(Value::Object(fields))
}

/// Returns whether a value is the JSON form of a zero value in Go.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty() || text == "0s",
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_unset),
    }
}

/// Reads a list that OAuth sends with spaces as separators, so one entry may contain several values.
fn words(value: Value, name: &'static str) -> Result<Vec<String>, ConfigError> {
    Ok(strings(value, name)?.iter().flat_map(|entry| entry.split_whitespace()).map(str::to_owned).collect())
}

fn check_list(name: &str, values: &[String]) -> Result<(), ConfigError> {
    if values.len() > LIST_MAX {
        return Err(invalid(format!("{name} has more than {LIST_MAX} entries")));
    }
    if values.iter().any(|value| value.len() > VALUE_BYTES_MAX || value.contains(char::is_control)) {
        return Err(invalid(format!("a value of {name} has more than {VALUE_BYTES_MAX} bytes or a control character")));
    }
    Ok(())
}

/// Zero is a limit too: it requires an authentication for every sign-in.
fn parse_max_age(value: &Value) -> Result<Option<Duration>, ConfigError> {
    let age = match value {
        Value::Null => return Ok(None),
        Value::String(text) if text.is_empty() => return Ok(None),
        Value::String(text) => duration::parse_request(text),
        _ => None,
    };

    age.map(Some).ok_or_else(|| {
        invalid(format!("{MAX_AGE} must be a duration that has a unit and is not negative, such as 15m"))
    })
}

fn check_prompt(prompt: &[String]) -> Result<(), ConfigError> {
    check_list(PROMPT, prompt)?;

    let is_known = prompt.iter().all(|value| PROMPTS.contains(&value.as_str()));
    let combines_none = prompt.len() > 1 && prompt.iter().any(|value| value == "none");
    if !is_known || combines_none {
        return Err(invalid(format!("{PROMPT} must be `none`, or any of `login`, `consent` and `select_account`")));
    }
    Ok(())
}

fn check_discovery_url(text: &str) -> Result<(), ConfigError> {
    let (issuer, app_id) = split_discovery_url(text);
    let is_issuer = Url::parse(issuer).is_ok_and(|url| {
        url.username().is_empty()
            && url.password().or(url.query()).or(url.fragment()).is_none()
            && !url.path().contains(DISCOVERY_PATH)
    });

    let is_id =
        |id: &str| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_issuer && app_id.is_none_or(is_id) {
        return Ok(());
    }

    Err(invalid(
        "OIDCDiscoveryURL must be the provider's issuer URL, without /.well-known/openid-configuration, credentials, \
         a fragment, or a query other than Microsoft Entra's ?appid=ID",
    ))
}
