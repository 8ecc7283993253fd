//! Verifies a login's bearer token according to the auth method's type: through the Kubernetes API, or by checking a
//! JWT signature.

use carrack_authority::{
    State,
    access::{
        login::{AuthMethod, OIDC, SUBJECT_BYTES_MAX},
        people::Person,
    },
    audit::{Actor, LoginIdentity},
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_base::{jwt::token::UnverifiedToken, log};
use carrack_integrations::auth::{
    binding_rules::expand_bind_name,
    jwt::{JwtMethod, key_cache::VerifyError},
    kubernetes::{ANNOTATION, KUBERNETES, KubernetesError, ReviewedIdentity, account::Account, settings::Settings},
    oidc::Settings as OidcSettings,
    selector_cache::SelectorCache,
};
use serde_json::{Value, json};

use super::{
    auth_methods::{JWT, read_config},
    kubernetes,
    oidc::{self, email::UNVERIFIED_EMAIL},
    pod_agent,
    unix::{UNIX, UNIX_VARIABLES},
};
use crate::{
    context::ServerContext,
    service::{ServiceError, Session},
};

/// The variables that selectors and bind names can use for a service account and for the pod that presents its token.
const KUBERNETES_VARIABLES: [&str; 6] =
    ["serviceaccount.namespace", "serviceaccount.name", "serviceaccount.uid", "pod.name", "pod.uid", "pod.node"];

/// The type of an auth method, with its parsed settings.
pub(super) enum Platform {
    Jwt(Box<JwtMethod>),
    Kubernetes(Box<Settings>),
    /// An OpenID provider at which people sign in.
    Oidc(Box<OidcSettings>),
    /// Unix peer credentials from the kernel of an agent's host.
    Unix,
}

/// The identity that a login has proven.
pub(super) struct VerifiedIdentity {
    /// The verified attributes, in the form that selectors and bind names use.
    pub fields: Value,
    /// The platform's name for the workload, for the audit log.
    pub subject: String,
    /// The service account, for a Kubernetes login.
    pub account: Option<Account>,
    /// A note for the operator about the login.
    pub note: Option<String>,
    /// The person, for a sign-in through an OpenID provider.
    pub person: Option<Person>,
}

impl Platform {
    pub(super) fn for_method(method: &AuthMethod) -> Result<Self, ServiceError> {
        match &*method.kind {
            KUBERNETES => kubernetes::stored_settings(method).map(|settings| Self::Kubernetes(Box::new(settings))),
            UNIX => Ok(Self::Unix),
            OIDC => Ok(Self::Oidc(Box::new(oidc::method::stored_settings(method)?))),
            JWT => Ok(Self::Jwt(Box::new(JwtMethod::read(read_config(method)?)?))),
            kind => {
                Err(ServiceError::Internal(format!("the auth method `{}` has the unknown type `{kind}`", method.name)))
            }
        }
    }

    /// Returns the variables that selectors can use. Bind names can use all of them except lists.
    pub(super) fn variables(&self) -> Vec<String> {
        match self {
            Self::Jwt(method) => method.variables(),
            Self::Oidc(settings) => settings.variables(),
            Self::Kubernetes(_) => KUBERNETES_VARIABLES.map(Into::into).into(),
            Self::Unix => UNIX_VARIABLES.map(Into::into).into(),
        }
    }

    /// Returns the login's namespace, which applies to bind names that do not specify one. The first matching namespace
    /// rule decides, followed by the Kubernetes namespace mapping, and then `default`.
    pub(super) fn namespace(
        &self,
        method: &AuthMethod,
        fields: &Value,
        state: &State,
        selectors: &SelectorCache,
    ) -> Result<Name, ServiceError> {
        for (index, rule) in method.namespace_rules.iter().enumerate() {
            // Skipping a rule that cannot be evaluated would put the login in another namespace.
            if oidc::email::is_undecidable(&rule.selector, fields, state, selectors) {
                let text = format!("namespace rule {} cannot be applied, because {UNVERIFIED_EMAIL}", index + 1);
                return Err(ServiceError::Invalid(text));
            }

            let is_match = selectors.matches(&rule.selector, fields, state).map_err(|error| {
                ServiceError::Invalid(format!("the selector of namespace rule {} is invalid: {error}", index + 1))
            })?;
            if is_match {
                let name = expand_bind_name(&rule.namespace, fields);
                let name =
                    name.map_err(|reason| ServiceError::Invalid(format!("cannot expand BindNamespace: {reason}")))?;
                return Name::parse_namespace(&name)
                    .map_err(|error| ServiceError::Invalid(format!("BindNamespace is invalid: {error}")));
            }
        }

        let Self::Kubernetes(settings) = self else { return Ok(Name::default_namespace()) };
        let kubernetes_namespace = fields["serviceaccount"]["namespace"].as_str().unwrap_or_default();
        let mapped = settings.namespace(kubernetes_namespace);
        Name::parse_namespace(&mapped).map_err(|error| {
            ServiceError::Invalid(format!(
                "the Kubernetes namespace `{}` does not map to a valid carrack namespace: {error}",
                Redacted::new(kubernetes_namespace)
            ))
        })
    }

    /// Returns the phrase that introduces the list of available variables in an error message.
    pub(super) const fn variables_intro(&self) -> &'static str {
        match self {
            Self::Jwt(_) | Self::Oidc(_) => "variables available from the auth method's ClaimMappings",
            Self::Kubernetes(_) => "variables available for Kubernetes logins",
            Self::Unix => "variables available for Unix socket logins",
        }
    }

    /// Verifies a bearer token and returns the identity that it proves.
    pub(super) async fn verify(
        &self,
        server: &ServerContext,
        method: &AuthMethod,
        bearer: &str,
    ) -> Result<VerifiedIdentity, ServiceError> {
        if matches!(self, Self::Unix) {
            return Err(ServiceError::Invalid(format!(
                "the auth method `{}` uses Unix peer credentials and does not accept bearer tokens; programs log in \
                 by connecting to their agent's socket (listen.socket)",
                method.name
            )));
        }

        // An ID token proves nothing outside of the sign-in that requested it.
        if matches!(self, Self::Oidc(_)) {
            return Err(ServiceError::Invalid(format!(
                "the auth method `{}` has the type `{OIDC}` and does not accept bearer tokens; people sign in with \
                 `carrack login --oidc`, and workloads need an auth method of type `{JWT}`",
                method.name
            )));
        }

        let token = UnverifiedToken::parse(bearer)
            .map_err(|error| ServiceError::Invalid(format!("the BearerToken is not a valid JWT: {error}")))?;
        match self {
            Self::Jwt(settings) => match settings.verify(&token, &server.login.platform_keys, || server.now()).await {
                Ok((fields, subject)) => {
                    let subject = subject.unwrap_or_else(|| fields["value"].to_string());
                    Ok(VerifiedIdentity { fields, subject, account: None, note: None, person: None })
                }
                Err(VerifyError::Refused(reason)) => Err(refused(&method.name, &reason)),
                Err(VerifyError::Unavailable(reason)) => Err(ServiceError::PlatformUnavailable(reason)),
            },
            Self::Kubernetes(settings) => {
                let reviewed = pod_agent::review_token(server, &method.name, settings, bearer).await?;
                Ok(VerifiedIdentity::from_kubernetes(reviewed, settings))
            }
            Self::Unix | Self::Oidc(_) => {
                Err(ServiceError::Internal("this auth method cannot verify a bearer token".into()))
            }
        }
    }
}

impl VerifiedIdentity {
    pub(super) fn from_kubernetes(reviewed: ReviewedIdentity, settings: &Settings) -> Self {
        let ReviewedIdentity { account, bound_pod: pod, annotated } = reviewed;
        let (name, note) = match annotated {
            Some(name) if settings.allows_annotation => (name, None),
            Some(name) => {
                let name = Redacted::new(&name).to_string();
                let text = format!(
                    "the service account's annotation {ANNOTATION} = {name} is ignored, because the auth method \
                     does not set AllowServiceNameAnnotation"
                );
                (account.name.clone(), Some(text))
            }
            None => (account.name.clone(), None),
        };

        let fields = json!({
            "serviceaccount": { "namespace": account.namespace, "name": name, "uid": account.uid },
            "pod": { "name": pod.pod, "uid": pod.pod_uid, "node": pod.node },
        });
        let subject = format!("system:serviceaccount:{}:{}", account.namespace, account.name);
        Self { fields, subject, account: Some(account), note, person: None }
    }

    /// Makes this identity the request's actor in the audit log, and returns its subject within the size limit.
    pub(super) fn set_as_actor(&self, session: &dyn Session, method: &Name) -> String {
        let subject = self.subject[..self.subject.floor_char_boundary(SUBJECT_BYTES_MAX)].to_owned();
        let login = LoginIdentity { method: method.clone(), subject: subject.clone() };

        session.trail().set_actor(match &self.person {
            Some(person) => Actor::PersonLogin(login, Box::new(person.account.clone())),
            None => Actor::Login(login),
        });
        subject
    }
}

fn refused(method: &Name, reason: &str) -> ServiceError {
    log::info!(method = method.as_str(), why = reason, "rejected a login");
    ServiceError::PermissionDenied(format!("the auth method `{method}` refuses this token: {reason}"))
}

/// Converts a Kubernetes error to a service error. Each message states whether the caller's token or the reviewer token
/// is at fault.
pub(super) fn map_kubernetes_error(method: &Name, error: &KubernetesError) -> ServiceError {
    let text = match error {
        KubernetesError::TokenRejected(reason) => return refused(method, reason),
        KubernetesError::Busy => return ServiceError::Busy,
        KubernetesError::ReviewerToken(reason) => {
            format!(
                "the auth method `{method}` cannot verify the login token because of its own unusable \
                 reviewer token (ServiceAccountJWT): {reason}"
            )
        }
        KubernetesError::Unavailable(reason) => {
            format!("the auth method `{method}` cannot query the Kubernetes API server: {reason}")
        }
    };

    log::warn!(method = method.as_str(), "{text}");
    ServiceError::PlatformUnavailable(text)
}
