//! Parses and renders the settings of `kubernetes` auth methods. The reviewer token, which authenticates carrack to the
//! Kubernetes API server, is encrypted before it is stored. It is returned only to callers that may write the auth
//! method.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_authority::{State, access::login::AuthMethod, spiffe::Name};
use carrack_base::{
    json_body,
    jwt::{
        platform_token::{REVIEW_TIMEOUT_MAX, TOKEN_BYTES_MAX},
        token::UnverifiedToken,
    },
    log,
};
use carrack_client::value::GoDuration;
use carrack_integrations::auth::{
    endpoint::RemoteEndpoint,
    kubernetes::{
        KUBERNETES, KubernetesError,
        account::{is_namespace, is_object_name},
        decode_ca_pem,
        settings::{Settings, base_url},
        signer::check_signer_name,
    },
};
use carrack_ports::error_chain::format_chain;
use serde::Deserialize;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::service::{ServiceError, Session, login::LoginContext};

/// The placeholder for a reviewer token that the caller may not read. Consul uses the same text for token secrets.
const HIDDEN: &str = "<hidden>";
const TOKEN: &str = "ServiceAccountJWT";
/// Maximum number of `BoundAudiences`.
const AUDIENCES_MAX: usize = 64;
/// Maximum number of `ConsulNamespaceOverrides`. The whole configuration is limited to 64 KiB.
const OVERRIDES_MAX: usize = 1000;
/// Maximum number of Kubernetes namespaces in `PublishServerCATo`.
const SERVER_CA_NAMESPACES_MAX: usize = 256;
/// Maximum number of `NodeAgentAccounts`.
const NODE_AGENT_ACCOUNTS_MAX: usize = 64;
/// Timeout for checking the reviewer token with Kubernetes when an auth method is written.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of a `kubernetes` auth method as submitted by a client.
pub struct SettingsDraft {
    settings: Settings,
    token: TokenDraft,
}

enum TokenDraft {
    None,
    New(Zeroizing<String>),
    /// Keep the stored reviewer token. The client read the auth method with the token hidden and wrote the placeholder
    /// back.
    Unchanged,
}

fn invalid_method(text: impl std::fmt::Display) -> ServiceError {
    ServiceError::Invalid(format!("Invalid Auth Method: {text}"))
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    host: Option<String>,
    #[serde(rename = "CACert")]
    ca: Option<String>,
    #[serde(rename = "ServiceAccountJWT")]
    token: Option<String>,
    #[serde(rename = "ServiceAccountJWTFile")]
    token_file: Option<String>,
    #[serde(rename = "BoundAudiences")]
    audiences: Vec<String>,
    #[serde(rename = "AllowServiceNameAnnotation")]
    allows_annotation: bool,
    timeout: GoDuration,
    #[serde(rename = "MapNamespaces")]
    maps_namespaces: bool,
    #[serde(rename = "ConsulNamespacePrefix")]
    namespace_prefix: String,
    #[serde(rename = "ConsulNamespaceOverrides")]
    namespace_overrides: Value,
    #[serde(rename = "PublishServerCATo")]
    server_ca_namespaces: Vec<String>,
    #[serde(rename = "SignerName")]
    signer: Option<String>,
    node_agent_accounts: Vec<String>,
}

impl SettingsDraft {
    pub fn read(config: Value) -> Result<Self, ServiceError> {
        let config: Config = json_body::from_value("Config", config)?;
        let Config {
            host,
            ca,
            token,
            token_file,
            audiences,
            allows_annotation,
            maps_namespaces,
            namespace_prefix,
            server_ca_namespaces,
            signer,
            node_agent_accounts,
            ..
        } = config;
        let timeout = config.timeout.non_zero();

        let namespace_overrides =
            serde_json::from_value::<Option<BTreeMap<String, String>>>(config.namespace_overrides)
                .map_err(|_| {
                    invalid_method(
                        "ConsulNamespaceOverrides must map Kubernetes namespace names to carrack namespace names",
                    )
                })?
                .unwrap_or_default();
        if namespace_overrides.len() > OVERRIDES_MAX {
            return Err(invalid_method(format!("ConsulNamespaceOverrides has more than {OVERRIDES_MAX} names")));
        }
        if let Some(signer) = &signer {
            check_signer_name(signer).map_err(|reason| invalid_method(format!("SignerName is invalid: {reason}")))?;
        }

        let has_names = !namespace_prefix.is_empty() || !namespace_overrides.is_empty();
        if has_names && !maps_namespaces {
            return Err(invalid_method("ConsulNamespacePrefix and ConsulNamespaceOverrides need MapNamespaces"));
        }
        // An empty override selects the auth method's own namespace.
        let override_names = namespace_overrides.values().filter(|name| !name.is_empty()).cloned();
        for name in override_names.chain([format!("{namespace_prefix}x")]) {
            Name::parse_namespace(&name).map_err(invalid_method)?;
        }

        if let Some(host) = &host {
            let url = base_url(host).map_err(|reason| invalid_method(format!("Host: {reason}")))?;
            RemoteEndpoint { url, ca: None }.check().map_err(|reason| invalid_method(format!("Host: {reason}")))?;
        }
        if let Some(ca) = &ca {
            let remote = RemoteEndpoint { url: "https://localhost".into(), ca: Some(decode_ca_pem(ca)) };
            remote.check().map_err(|reason| invalid_method(format!("CACert: {reason}")))?;
        }

        if token.is_some() && token_file.is_some() {
            return Err(invalid_method(
                "ServiceAccountJWT and ServiceAccountJWTFile are mutually exclusive; set only one",
            ));
        }
        if host.is_some() && token.is_none() && token_file.is_none() {
            let text = "ServiceAccountJWT is required when Host is set: carrack uses this token to call the Kubernetes \
                API. If the server runs in a pod of the same cluster, omit Host to use the pod's own token";
            return Err(invalid_method(text));
        }
        if token_file.as_ref().is_some_and(|file| !file.starts_with('/')) {
            return Err(invalid_method("ServiceAccountJWTFile must be an absolute path, such as /run/reviewer/token"));
        }

        if audiences.len() > AUDIENCES_MAX || audiences.iter().any(String::is_empty) {
            return Err(invalid_method(format!(
                "BoundAudiences must contain at most {AUDIENCES_MAX} strings, and none may be empty"
            )));
        }
        if timeout.is_some_and(|timeout| !(Duration::from_secs(1)..=REVIEW_TIMEOUT_MAX).contains(&timeout)) {
            return Err(invalid_method("Timeout must be from 1s to 30s"));
        }
        if server_ca_namespaces.len() > SERVER_CA_NAMESPACES_MAX
            || !server_ca_namespaces.iter().all(|name| is_namespace(name))
        {
            return Err(invalid_method(format!(
                "PublishServerCATo must contain at most {SERVER_CA_NAMESPACES_MAX} valid Kubernetes namespace names"
            )));
        }
        check_node_agent_accounts(&node_agent_accounts)?;

        let token = token.map_or(Ok(TokenDraft::None), |token| TokenDraft::read(&token))?;
        let timeout_seconds = timeout.map(|timeout| timeout.as_secs());
        let settings = Settings {
            host,
            ca,
            token: None,
            token_file,
            audiences,
            allows_annotation,
            maps_namespaces,
            namespace_prefix,
            namespace_overrides,
            server_ca_namespaces,
            signer,
            node_agent_accounts,
            timeout_seconds,
        };
        Ok(Self { settings, token })
    }

    /// Stores the settings in `method`, with the reviewer token encrypted to the servers' keys.
    pub fn apply(self, login: &LoginContext, state: &State, method: &mut AuthMethod) -> Result<(), ServiceError> {
        let kubernetes = &login.kubernetes;
        let Self { mut settings, token } = self;

        if settings.host.is_none() && !kubernetes.pod().is_in_cluster() {
            let text = "Host is required: set it to the address of the Kubernetes API server. It can be omitted only if \
                 the carrack server runs in a pod";
            return Err(invalid_method(text));
        }
        check_signer(state, &method.name, &settings)?;

        let former = state.access().logins().method(&method.name).filter(|former| former.kind == KUBERNETES);
        let former = former.and_then(|former| Settings::from_stored(&former.config).ok());
        let recipients = state.cluster().reviewer_token_recipients();
        settings.token = match token {
            TokenDraft::None => None,
            TokenDraft::Unchanged => {
                let former = former.and_then(|former| former.token);
                Some(former.ok_or_else(|| {
                    invalid_method(format!(
                        "the value {HIDDEN} means \"keep the stored {TOKEN}\", but none was written before; supply \
                     the actual token"
                    ))
                })?)
            }
            TokenDraft::New(token) => {
                let is_same = |former: &Settings| {
                    let stored = kubernetes.unseal_reviewer_token(&method.name, former).ok().flatten();
                    stored.is_some_and(|stored| **stored == *token)
                };
                // Encryption is randomized, so keep the existing ciphertext if neither the token nor the recipients
                // changed.
                match former.filter(is_same).and_then(|former| former.token) {
                    Some(sealed) if sealed.is_for(&recipients) => Some(sealed),
                    _ => {
                        let sealed = kubernetes.seal(&token, recipients);
                        Some(sealed.map_err(|error| ServiceError::Internal(format_chain(&error)))?)
                    }
                }
            }
        };

        method.config = serde_json::to_string(&settings).map_err(|error| ServiceError::Internal(error.to_string()))?;
        Ok(())
    }
}

fn check_node_agent_accounts(accounts: &[String]) -> Result<(), ServiceError> {
    if accounts.len() > NODE_AGENT_ACCOUNTS_MAX {
        return Err(invalid_method(format!(
            "NodeAgentAccounts has more than {NODE_AGENT_ACCOUNTS_MAX} service accounts"
        )));
    }

    let is_account = |text: &str| {
        text.split_once('/').is_some_and(|(namespace, name)| is_namespace(namespace) && is_object_name(name))
    };
    accounts.iter().find(|text| !is_account(text)).map_or(Ok(()), |text| {
        Err(invalid_method(format!(
            "NodeAgentAccounts contains {}; write a service account as NAMESPACE/NAME",
            super::quoted(text)
        )))
    })
}

/// Refuses a second auth method for the same signer and API server, because each would deny the other's pods.
fn check_signer(state: &State, name: &Name, settings: &Settings) -> Result<(), ServiceError> {
    let Some(signer) = &settings.signer else { return Ok(()) };

    let api_server = |settings: &Settings| settings.host.as_deref().map(base_url);
    for other in state.access().logins().methods().filter(|other| other.kind == KUBERNETES && other.name != *name) {
        let other_settings = stored_settings(other)?;
        if other_settings.signer == settings.signer && api_server(&other_settings) == api_server(settings) {
            return Err(invalid_method(format!(
                "the auth method `{}` already signs for {signer} in this cluster; use another SignerName",
                other.name
            )));
        }
    }
    Ok(())
}

/// Checks the reviewer token's permissions with Kubernetes. Fails if Kubernetes rejects the token. Returns a warning if
/// the token has only limited permissions or Kubernetes is unreachable.
pub async fn check_reviewer(login: &LoginContext, method: &AuthMethod) -> Result<Option<String>, ServiceError> {
    let kubernetes = &login.kubernetes;
    let settings = stored_settings(method)?;
    let seconds = settings.timeout().min(CHECK_TIMEOUT).as_secs();
    let checked = Settings { timeout_seconds: Some(seconds), ..settings };

    match kubernetes.check_reviewer(&method.name, &checked).await {
        Ok(missing) => Ok(missing),
        Err(KubernetesError::ReviewerToken(reason) | KubernetesError::TokenRejected(reason)) => Err(invalid_method(
            format!("the reviewer's token ({TOKEN}) cannot be used to call the Kubernetes API: {reason}"),
        )),
        Err(error @ (KubernetesError::Unavailable(_) | KubernetesError::Busy)) => {
            let text = format!(
                "logins with this auth method do not work yet, because the request to the Kubernetes API server \
                     failed: {error}"
            );
            log::warn!(method = method.name.as_str(), "saving an auth method with a warning: {text}");
            Ok(Some(text))
        }
    }
}

impl TokenDraft {
    fn read(text: &str) -> Result<Self, ServiceError> {
        let text = text.trim();
        if text == HIDDEN {
            return Ok(Self::Unchanged);
        }

        let is_token = |text: &str| text.len() <= TOKEN_BYTES_MAX && UnverifiedToken::parse(text).is_ok();
        if is_token(text) {
            return Ok(Self::New(Zeroizing::new(text.to_owned())));
        }

        let decoded = STANDARD.decode(text).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        Err(invalid_method(if decoded.is_some_and(|text| is_token(&text)) {
            format!("{TOKEN} is base64-encoded, as in a Kubernetes Secret; decode it with `base64 -d`")
        } else {
            format!("{TOKEN} is not a service account token; create one with `kubectl create token ACCOUNT`")
        }))
    }
}

/// Returns the warnings for an auth method that has just been written to `state`.
pub fn warnings(session: &dyn Session, state: &State, method: &AuthMethod) -> Result<Vec<String>, ServiceError> {
    let kubernetes = &session.server().login.kubernetes;
    let expiry = kubernetes.expiry_warning(&method.name, &stored_settings(method)?, session.now());
    let expiry = expiry.unwrap_or_else(|error| Some(format!("the reviewer token cannot be read: {error}")));
    Ok(expiry
        .into_iter()
        .chain(kubernetes.meshes().enabled().filter_map(|mesh| mesh.ambiguity_warning(state)))
        .collect())
}

/// Returns the settings as the API shows them. Without `token`, a stored reviewer token is shown as hidden.
pub fn config(settings: &Settings, token: Option<&str>) -> Result<Value, ServiceError> {
    let token = settings.token.as_ref().map(|_| token.unwrap_or(HIDDEN).to_owned());
    let timeout = settings.timeout_seconds.map(|seconds| format!("{seconds}s"));

    let mut config = serde_json::to_value(settings).map_err(|error| ServiceError::Internal(error.to_string()))?;
    for (name, text) in [(TOKEN, token), ("Timeout", timeout)] {
        if let Some(text) = text {
            config[name] = json!(text);
        }
    }
    Ok(config)
}

/// Parses the stored settings of a `kubernetes` auth method.
pub fn stored_settings(method: &AuthMethod) -> Result<Settings, ServiceError> {
    Settings::from_stored(&method.config)
        .map_err(|reason| ServiceError::Internal(format!("auth method `{}`: {reason}", method.name)))
}
