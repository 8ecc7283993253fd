//! Consul-compatible handlers that create, read, update and delete auth methods.

use std::time::Duration;

use axum::{
    http::{HeaderValue, header},
    response::Response,
};
use carrack_authority::{
    Command, State, WatchKey,
    acl::annotations::{AclObject, AclObjectId, WrittenForm},
    id::Revision,
    levels::LOGINS,
    login::{AuthMethod, NAMESPACE_RULES_MAX, NamespaceRule},
    spiffe::{DEFAULT_NAMESPACE, Name},
    stable_text::ACL_NOT_FOUND,
};
use carrack_base::{config::duration, json_fields::Fields};
use carrack_daemon::server::context::ServerContext;
use carrack_integrations::auth::{jwt::JwtMethod, kubernetes::KUBERNETES};
use serde::Serialize;
use serde_json::Value;

use super::{kubernetes, kubernetes::SettingsDraft, quoted, unix::UNIX, verifier::Platform};
use crate::http::{
    acl::written_form::{self, TenancyFields},
    error::HttpError,
    request::context::{RequestContext, StateView},
};

/// The auth method type that verifies tokens with public keys.
const JWT: &str = "jwt";
/// The allowed range of `MaxTokenTTL`, which is Consul's range for token expiration.
const TTL_MIN: Duration = Duration::from_secs(60);
const TTL_MAX: Duration = Duration::from_secs(24 * 3600);

/// An auth method in Consul's JSON format.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct MethodEntry {
    name: String,
    #[serde(rename = "Type")]
    kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    display_name: String,
    description: String,
    #[serde(rename = "MaxTokenTTL", skip_serializing_if = "Option::is_none")]
    max_token_ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token_locality: Option<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    namespace_rules: Vec<NamespaceRuleEntry>,
    /// The auth method's type-specific settings. Omitted in list responses.
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<Value>,
    #[serde(flatten)]
    tenancy: TenancyFields,
    create_index: u64,
    modify_index: u64,
    /// Problems that affect logins but did not prevent the auth method from being saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NamespaceRuleEntry {
    selector: String,
    bind_namespace: String,
}

impl MethodEntry {
    fn in_list(method: &AuthMethod, state: &State) -> Self {
        let form = written_form::stored(state, &AclObjectId::AuthMethod(method.name.clone()));
        Self {
            name: method.name.to_string(),
            kind: method.kind.clone(),
            display_name: method.display_name.clone(),
            description: method.description.clone(),
            max_token_ttl: method.max_token_ttl.map(duration::format_like_go),
            token_locality: method.is_global.then_some("global").or(form.names_locality.then_some("local")),
            tenancy: TenancyFields::new(DEFAULT_NAMESPACE, &form),
            namespace_rules: method.namespace_rules.iter().map(NamespaceRuleEntry::from_rule).collect(),
            config: None,
            create_index: method.created.0,
            modify_index: method.modified.0,
            warning: None,
        }
    }

    /// Includes the settings, but never the reviewer token. Settings that cannot be parsed are omitted.
    pub(crate) fn without_secrets(method: &AuthMethod, state: &State) -> Self {
        let config = match &*method.kind {
            KUBERNETES => kubernetes::stored_settings(method).and_then(|settings| kubernetes::config(&settings, None)),
            _ => read_config(method),
        };
        Self { config: config.ok(), ..Self::in_list(method, state) }
    }

    async fn with_config(
        call: &RequestContext,
        view: &StateView,
        method: &AuthMethod,
        state: &State,
    ) -> Result<Self, HttpError> {
        let config = match &*method.kind {
            KUBERNETES => kubernetes::config_for_caller(call, view, method).await,
            _ => read_config(method),
        };
        Ok(Self { config: Some(config?), ..Self::in_list(method, state) })
    }
}

impl NamespaceRuleEntry {
    fn from_rule(rule: &NamespaceRule) -> Self {
        Self { selector: rule.selector.clone(), bind_namespace: rule.namespace.clone() }
    }
}

/// Parses an auth method's `NamespaceRules` from a request.
fn namespace_rules(list: Vec<Value>) -> Result<Vec<NamespaceRule>, HttpError> {
    if list.len() > NAMESPACE_RULES_MAX {
        return Err(bad(format!("there are more than {NAMESPACE_RULES_MAX} NamespaceRules")));
    }
    let read = |rule| {
        let mut fields = Fields::from_value("a rule in NamespaceRules", rule)?;
        let (selector, namespace) = (fields.text("Selector")?, fields.non_empty_text("BindNamespace")?);
        fields.finish()?;
        let namespace = namespace.ok_or_else(|| bad("a rule in NamespaceRules lacks its BindNamespace".into()))?;
        Ok(NamespaceRule { selector: selector.unwrap_or_default().trim().into(), namespace })
    };
    list.into_iter().map(read).collect()
}

/// Rejects namespace rules that refer to variables that the auth method does not provide.
fn check_namespace_rules(method: &AuthMethod) -> Result<(), HttpError> {
    let platform = Platform::for_method(method)?;
    method.namespace_rules.iter().try_for_each(|rule| {
        let checked = platform.check_selector(&rule.selector);
        checked.and_then(|()| platform.check_name("BindNamespace", &rule.namespace)).map_err(bad)
    })
}

/// Parses an auth method's stored `Config`.
pub(crate) fn read_config(method: &AuthMethod) -> Result<Value, HttpError> {
    let config = serde_json::from_str(&method.config);
    config.map_err(|error| {
        HttpError::Internal(format!("cannot parse the stored Config of auth method `{}`: {error}", method.name))
    })
}

/// `GET /v1/acl/auth-methods`
pub(crate) async fn list(call: RequestContext) -> Result<Response, HttpError> {
    let list = |view: &StateView| {
        Ok(view.state().logins().methods().map(|it| MethodEntry::in_list(it, view.state())).collect::<Vec<_>>())
    };
    call.read(WatchKey::Policies, list).await
}

/// `GET /v1/acl/auth-method/<name>`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let name = call.name("auth method")?;
    let (view, index) = call.watched(WatchKey::Policies).await?;
    let method = view.state().logins().method(&name);
    let method = method.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no auth method has this name")))?;
    let entry = MethodEntry::with_config(&call, &view, method, view.state()).await?;
    Ok(with_no_store(call.json(&entry)?.with_index(index).with_freshness(view.freshness).into_response()))
}

/// `PUT /v1/acl/auth-method`: creates the auth method, or updates the existing one with the same name.
pub(crate) async fn put(call: RequestContext) -> Result<Response, HttpError> {
    let draft = MethodDraft::read(&call.body, None)?;
    write(&call, draft).await
}

/// `PUT /v1/acl/auth-method/<name>`
pub(crate) async fn update(call: RequestContext) -> Result<Response, HttpError> {
    let name = call.name("auth method")?;
    let draft = MethodDraft::read(&call.body, Some(&name))?;
    let view = call.committed_view().await?;
    if view.state().logins().method(&name).is_none() {
        return Err(HttpError::NotFound(format!("{ACL_NOT_FOUND}: no auth method has this name")));
    }
    write(&call, draft).await
}

/// `DELETE /v1/acl/auth-method/<name>`
pub(crate) async fn delete(call: RequestContext) -> Result<Response, HttpError> {
    let name = call.name("auth method")?;
    // An unknown name may be a pasted secret, which must not reach the Raft log.
    if call.committed_view().await?.state().logins().method(&name).is_some() {
        call.propose(Command::DeleteAuthMethod { name }).await?;
    }
    call.respond_true()
}

/// Sets `Cache-Control: no-store`, because the response can contain a Kubernetes reviewer token.
fn with_no_store(mut response: Response) -> Response {
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn write(call: &RequestContext, draft: MethodDraft) -> Result<Response, HttpError> {
    let view = call.committed_view().await?;
    view.state().require(LOGINS)?;
    let form = draft.form.clone();
    let (method, warning) = draft.into_method(&call.api_state.context, view.state()).await?;
    let expected = view.state().logins().method(&method.name).map(|former| former.modified).unwrap_or_default();
    let name = method.name.clone();
    let proposed = written_form::propose(call, expected, AclObject::AuthMethod(method).annotated(form)).await?;
    let applied = call.state_after(proposed.index).await.unwrap_or_else(|| call.api_state.context.replica.state());
    let written = applied.state.logins().method(&name);
    let written = written.ok_or_else(|| {
        HttpError::OutcomeUnknown(
            "the auth method was deleted concurrently, or this server has not applied the write yet".into(),
        )
    })?;
    let mut warnings =
        if written.kind == KUBERNETES { kubernetes::warnings(call, &applied.state, written)? } else { Vec::new() };
    // This warning goes last, because it may end with a Kubernetes manifest to apply.
    warnings.extend(warning);
    let warning = (!warnings.is_empty()).then(|| warnings.join("\n"));
    let entry = MethodEntry { warning, ..MethodEntry::with_config(call, &view, written, &applied.state).await? };
    Ok(with_no_store(call.json(&entry)?.into_response()))
}

fn bad(text: String) -> HttpError {
    HttpError::BadRequest(format!("Invalid Auth Method: {text}"))
}

/// An auth method as submitted by a client.
pub(crate) struct MethodDraft {
    method: AuthMethod,
    /// The settings of a `kubernetes` auth method. They have not been stored in `method` yet.
    kubernetes: Option<SettingsDraft>,
    pub(crate) form: WrittenForm,
}

impl MethodDraft {
    pub(crate) const fn name(&self) -> &Name {
        &self.method.name
    }

    /// Builds and checks the auth method. Also returns a warning about a problem that does not prevent saving it.
    pub(crate) async fn into_method(
        self,
        context: &ServerContext,
        state: &State,
    ) -> Result<(AuthMethod, Option<String>), HttpError> {
        let method = self.build(context, state)?;
        let warning = match &*method.kind {
            KUBERNETES => kubernetes::check_reviewer(context, &method).await?,
            _ => crate::http::login::jwt_warnings::on_write(&method),
        };
        Ok((method, warning))
    }

    /// Builds the auth method without contacting its platform.
    pub(crate) fn build(self, context: &ServerContext, state: &State) -> Result<AuthMethod, HttpError> {
        let Self { mut method, kubernetes, .. } = self;
        if let Some(settings) = kubernetes {
            settings.apply(context, state, &mut method)?;
        }
        check_namespace_rules(&method)?;
        Ok(method)
    }

    /// Parses an auth method from a request body. `of` is the auth method name in the URL path, if any.
    pub(crate) fn read(body: &[u8], of: Option<&Name>) -> Result<Self, HttpError> {
        let mut fields = Fields::from_body("the auth method", body)?;
        let form = written_form::read(&fields);
        let (name, kind) = (fields.non_empty_text("Name")?, fields.non_empty_text("Type")?);
        let (display_name, description) = (fields.text("DisplayName")?, fields.text("Description")?);
        let (max_token_ttl, locality) = (fields.duration("MaxTokenTTL")?, fields.non_empty_text("TokenLocality")?);
        let config = fields.value("Config");
        let namespace_rules = namespace_rules(fields.list("NamespaceRules")?)?;
        for name in ["Namespace", "Partition"] {
            fields.refuse_unless_empty(name)?;
        }
        // Consul 1.22.7 added this template for a token's `Name`, which is not stored either.
        fields.text("TokenNameFormat")?;
        fields.ignore(&["CreateIndex", "ModifyIndex", "Warning"]);
        fields.finish()?;
        let (name, kind) = (resolve_name(name.as_deref(), of)?, known_kind(kind)?);
        let method = AuthMethod {
            name,
            namespace_rules,
            config: if kind == KUBERNETES { String::new() } else { config.to_string() },
            kind,
            display_name: display_name.unwrap_or_default(),
            description: description.unwrap_or_default(),
            max_token_ttl,
            is_global: match locality.as_deref() {
                None | Some("local") => false,
                Some("global") => true,
                Some(other) => {
                    return Err(bad(format!("TokenLocality must be `local` or `global`, not {}", quoted(other))));
                }
            },
            created: Revision::default(),
            modified: Revision::default(),
        };
        if max_token_ttl.is_some_and(|ttl| !(TTL_MIN..=TTL_MAX).contains(&ttl)) {
            let text = "MaxTokenTTL must be from 1m to 24h, or omitted; without it, a login token stays valid for as \
                long as the workload renews its certificate";
            return Err(bad(text.into()));
        }
        let kubernetes = match &*method.kind {
            KUBERNETES => Some(SettingsDraft::read(config)?),
            UNIX => Fields::from_value("the Config of an auth method of type unix", config)?.finish().map(|()| None)?,
            _ => JwtMethod::check(config).map(|()| None)?,
        };
        Ok(Self { method, kubernetes, form })
    }
}

fn resolve_name(given: Option<&str>, of: Option<&Name>) -> Result<Name, HttpError> {
    let given =
        given.map(|name| Name::parse("auth method", name).map_err(|error| bad(error.to_string()))).transpose()?;
    match (given, of) {
        (Some(name), Some(of)) if name != *of => {
            Err(HttpError::BadRequest("Auth Method name in URL and payload do not match".into()))
        }
        (Some(name), _) => Ok(name),
        (None, Some(of)) => Ok(of.clone()),
        (None, None) => Err(bad("Name is required".into())),
    }
}

fn known_kind(kind: Option<String>) -> Result<String, HttpError> {
    match kind.as_deref() {
        Some(kind @ (JWT | KUBERNETES | UNIX)) => Ok(kind.into()),
        Some(kind @ ("oidc" | "aws-iam")) => Err(HttpError::NotImplemented(format!(
            "auth methods of Type `{kind}` are not supported; use `kubernetes` to verify tokens with a Kubernetes \
             API server, or `jwt` to verify platform-signed tokens with public keys"
        ))),
        Some(kind) => Err(bad(format!("unknown Type {}; expected `kubernetes`, `jwt` or `unix`", quoted(kind)))),
        None => Err(bad("Type is required: set it to `kubernetes`, `jwt` or `unix`".into())),
    }
}
