//! Validates requests for auth methods, and renders stored auth methods.

use std::time::Duration;

use carrack_authority::{
    State,
    access::{
        acl::annotations::{AclObjectId, WrittenForm},
        login::{AuthMethod, NAMESPACE_RULES_MAX, NamespaceRule, OIDC},
    },
    id::Revision,
    spiffe::{DEFAULT_NAMESPACE, Name},
};
use carrack_base::{config::duration, json_body};
use carrack_client::{
    acl::{AuthMethodRequest, MethodEntry, NamespaceRuleEntry},
    cluster::EmptyRequest,
};
use carrack_integrations::auth::{jwt::JwtMethod, kubernetes::KUBERNETES, oidc::SettingsDraft as OidcSettingsDraft};
use serde_json::Value;

use super::{
    jwt_warnings,
    kubernetes::{self, SettingsDraft},
    oidc::{self, method::OidcDraft},
    quoted,
    unix::UNIX,
    verifier::Platform,
};
use crate::service::{
    ServiceError,
    acl::{
        links::non_empty,
        written_form::{self, tenancy_fields},
    },
    login::LoginContext,
    pattern_warnings,
};

/// The auth method type that verifies tokens with public keys.
pub(super) const JWT: &str = "jwt";

/// The allowed range of `MaxTokenTTL`, which is Consul's range for token expiration.
const TTL_MIN: Duration = Duration::from_secs(60);

const TTL_MAX: Duration = Duration::from_secs(24 * 3600);

/// Renders an auth method without its settings.
pub fn method_list_entry(method: &AuthMethod, state: &State) -> MethodEntry {
    let form = written_form::stored(state, &AclObjectId::AuthMethod(method.name.clone()));
    let rule = |rule: &NamespaceRule| NamespaceRuleEntry {
        selector: rule.selector.clone(),
        bind_namespace: rule.namespace.clone(),
    };

    MethodEntry {
        name: method.name.to_string(),
        kind: method.kind.clone(),
        display_name: method.display_name.clone(),
        description: method.description.clone(),
        max_token_ttl: method.max_token_ttl.map(duration::format_like_go),
        token_locality: method.is_global.then_some("global").or(form.names_locality.then_some("local")).map(Into::into),
        tenancy: tenancy_fields(DEFAULT_NAMESPACE, &form),
        namespace_rules: method.namespace_rules.iter().map(rule).collect(),
        config: None,
        create_index: method.created.0,
        modify_index: method.modified.0,
        warning: None,
    }
}

/// Includes the settings, but never their secret. Settings that cannot be parsed are omitted.
pub fn method_entry(method: &AuthMethod, state: &State) -> MethodEntry {
    MethodEntry { config: display_config(method, None).ok(), ..method_list_entry(method, state) }
}

/// Returns the settings as the API shows them. Without `secret`, a stored secret is shown as hidden.
pub fn display_config(method: &AuthMethod, secret: Option<&str>) -> Result<Value, ServiceError> {
    match &*method.kind {
        KUBERNETES => kubernetes::config(&kubernetes::stored_settings(method)?, secret),
        OIDC => Ok(oidc::method::stored_settings(method)?.to_display(secret)),
        _ => read_config(method),
    }
}

/// Returns whether a former primary has kept this auth method for global tokens. It can neither use nor update it.
pub fn is_stranded(method: &AuthMethod, state: &State) -> bool {
    method.is_global && state.cluster().primary().is_some()
}

/// Parses an auth method's `NamespaceRules` from a request.
fn namespace_rules(list: Vec<NamespaceRuleEntry>) -> Result<Vec<NamespaceRule>, ServiceError> {
    if list.len() > NAMESPACE_RULES_MAX {
        return Err(invalid_method(format!("there are more than {NAMESPACE_RULES_MAX} NamespaceRules")));
    }

    let read = |rule: NamespaceRuleEntry| {
        let namespace = non_empty(rule.bind_namespace)
            .ok_or_else(|| invalid_method("a rule in NamespaceRules lacks its BindNamespace".into()))?;
        Ok(NamespaceRule { selector: rule.selector.trim().into(), namespace })
    };
    list.into_iter().map(read).collect()
}

/// Rejects namespace rules that refer to variables that the auth method does not provide.
fn check_namespace_rules(method: &AuthMethod) -> Result<(), ServiceError> {
    let platform = Platform::for_method(method)?;
    method.namespace_rules.iter().try_for_each(|rule| {
        platform.check_selector(&rule.selector)?;
        platform.check_name("BindNamespace", &rule.namespace)
    })
}

/// Parses an auth method's stored `Config`.
pub fn read_config(method: &AuthMethod) -> Result<Value, ServiceError> {
    let config = serde_json::from_str(&method.config);
    config.map_err(|error| {
        ServiceError::Internal(format!("cannot parse the stored Config of auth method `{}`: {error}", method.name))
    })
}

pub(super) fn invalid_method(text: String) -> ServiceError {
    ServiceError::Invalid(format!("Invalid Auth Method: {text}"))
}

/// An auth method as submitted by a client.
pub struct MethodDraft {
    method: AuthMethod,
    settings: PendingSettings,
    pub form: WrittenForm,
}

/// Settings that are not in the auth method yet, because their secret must be sealed first.
enum PendingSettings {
    None,
    Kubernetes(Box<SettingsDraft>),
    Oidc(Box<OidcDraft>),
}

impl PendingSettings {
    /// Validates the `Config` of an auth method of the type `kind`.
    fn read(kind: &str, config: Value, has_locality: bool) -> Result<Self, ServiceError> {
        Ok(match kind {
            KUBERNETES => Self::Kubernetes(Box::new(SettingsDraft::read(config)?)),
            OIDC => Self::Oidc(Box::new(OidcDraft { settings: OidcSettingsDraft::read(config)?, has_locality })),
            UNIX => json_body::from_value("Config", config).map(|EmptyRequest {}| Self::None)?,
            _ => JwtMethod::check(config).map(|()| Self::None)?,
        })
    }
}

impl MethodDraft {
    pub const fn name(&self) -> &Name {
        &self.method.name
    }

    /// Builds and checks the auth method. Also returns a warning about a problem that does not prevent saving it.
    pub async fn into_method(
        self,
        login: &LoginContext,
        state: &State,
    ) -> Result<(AuthMethod, Option<String>), ServiceError> {
        let requests_local_tokens = self.form.names_locality;
        let method = self.build(login, state)?;
        let warning = match &*method.kind {
            KUBERNETES => kubernetes::check_reviewer(login, &method).await?,
            OIDC => oidc::warnings::on_write(login, state, &method).await?,
            _ => jwt_warnings::on_write(&method),
        };

        // The platform's warning goes last, because it may end with a Kubernetes manifest to apply.
        let mut warnings = pattern_warnings::for_auth_method(&method);
        warnings.extend(oidc::warnings::for_shared_provider(state, &method));
        warnings.extend(oidc::warnings::for_omitted_locality(state, &method).filter(|_| !requests_local_tokens));
        warnings.extend(warning);

        Ok((method, (!warnings.is_empty()).then(|| warnings.join("\n"))))
    }

    /// Builds the auth method without contacting its platform.
    pub fn build(self, login: &LoginContext, state: &State) -> Result<AuthMethod, ServiceError> {
        let Self { mut method, settings, .. } = self;
        match settings {
            PendingSettings::None => {}
            PendingSettings::Kubernetes(settings) => settings.apply(login, state, &mut method)?,
            PendingSettings::Oidc(settings) => settings.apply(login, state, &mut method)?,
        }

        check_namespace_rules(&method)?;
        Ok(method)
    }

    /// `existing_name` is the name of the auth method that the request updates, if any.
    pub fn new(request: AuthMethodRequest, existing_name: Option<&Name>) -> Result<Self, ServiceError> {
        let AuthMethodRequest { name, kind, display_name, description, token_locality: locality, mut config, .. } =
            request;
        let form = written_form::new(written_form::names_default("Namespace", request.namespace)?, request.partition)?;
        let form = WrittenForm { names_locality: locality.as_deref() == Some("local"), ..form };

        let max_token_ttl = request.max_token_ttl.non_zero();
        let namespace_rules = namespace_rules(request.namespace_rules)?;
        let name = resolve_name(name.as_deref(), existing_name)?;
        let kind = known_kind(kind)?;
        if kind == JWT {
            JwtMethod::remove_empty_browser_settings(&mut config);
        }

        let method = AuthMethod {
            name,
            namespace_rules,
            config: if matches!(&*kind, KUBERNETES | OIDC) { String::new() } else { config.to_string() },
            kind,
            display_name,
            description,
            max_token_ttl,
            is_global: match locality.as_deref() {
                None | Some("local") => false,
                Some("global") => true,
                Some(other) => {
                    return Err(invalid_method(format!(
                        "TokenLocality must be `local` or `global`, not {}",
                        quoted(other)
                    )));
                }
            },
            created: Revision::default(),
            modified: Revision::default(),
        };
        if max_token_ttl.is_some_and(|ttl| !(TTL_MIN..=TTL_MAX).contains(&ttl)) {
            let lifetime = if method.kind == OIDC { "8h" } else { "as long as the workload renews its certificate" };
            return Err(invalid_method(format!(
                "MaxTokenTTL must be from 1m to 24h, or omitted; without it, a login token stays valid for {lifetime}"
            )));
        }

        let settings = PendingSettings::read(&method.kind, config, locality.is_some())?;
        Ok(Self { method, settings, form })
    }
}

fn resolve_name(requested: Option<&str>, existing_name: Option<&Name>) -> Result<Name, ServiceError> {
    let requested = requested
        .map(|name| Name::parse("auth method", name).map_err(|error| invalid_method(error.to_string())))
        .transpose()?;
    match (requested, existing_name) {
        (Some(name), Some(existing_name)) if name != *existing_name => {
            Err(ServiceError::Invalid("Auth Method name in URL and payload do not match".into()))
        }
        (Some(name), _) => Ok(name),
        (None, Some(existing_name)) => Ok(existing_name.clone()),
        (None, None) => Err(invalid_method("Name is required".into())),
    }
}

fn known_kind(kind: Option<String>) -> Result<String, ServiceError> {
    match kind.as_deref() {
        Some(kind @ (JWT | KUBERNETES | OIDC | UNIX)) => Ok(kind.into()),
        Some(kind @ "aws-iam") => Err(ServiceError::Unsupported(format!(
            "auth methods of Type `{kind}` are not supported; use `kubernetes` to verify tokens with a Kubernetes \
             API server, or `jwt` to verify platform-signed tokens with public keys"
        ))),
        Some(kind) => Err(invalid_method(format!(
            "unknown Type {}; expected `kubernetes`, `jwt`, `oidc` or `unix`",
            quoted(kind)
        ))),
        None => Err(invalid_method("Type is required: set it to `kubernetes`, `jwt`, `oidc` or `unix`".into())),
    }
}
