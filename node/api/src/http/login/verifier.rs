//! What an auth method takes for a proof, by its type: Kubernetes' word, or a signature.

use carrack_authority::{State, login::AuthMethod, redacted::Given, spiffe::Name, stable_text::PLATFORM_AUTH_METHOD};
use carrack_base::{jwt::token::UnverifiedToken, log};
use carrack_integrations::auth::{
    binding_rules::interpolated,
    jwt::{JwtMethod, key_cache::VerifyError},
    kubernetes::{ANNOTATION, KUBERNETES, Proven, Trouble, account::Account, settings::Settings},
    selector_cache::SelectorCache,
};
use serde_json::{Value, json};

use super::{
    super::{
        error::{HttpError, RETRY_AFTER},
        request::context::Call,
    },
    auth_methods::read_config,
    kubernetes,
    unix::{CALLER, UNIX},
};

/// What selectors and bind names can ask of a service account, and of the pod that shows its token.
const ACCOUNT: [&str; 6] =
    ["serviceaccount.namespace", "serviceaccount.name", "serviceaccount.uid", "pod.name", "pod.uid", "pod.node"];

/// An auth method's settings.
pub(crate) enum Platform {
    Jwt(Box<JwtMethod>),
    Kubernetes(Box<Settings>),
    /// The kernel of an agent's host.
    Unix,
}

/// What a login has proven.
pub(crate) struct Proof {
    /// As selectors and bind names ask for it.
    pub(crate) fields: Value,
    /// In Kubernetes: who it is.
    pub(crate) account: Option<Account>,
    /// What its operator should know.
    pub(crate) note: Option<String>,
}

impl Platform {
    pub(crate) fn of(method: &AuthMethod) -> Result<Self, HttpError> {
        match &*method.kind {
            KUBERNETES => kubernetes::stored(method).map(|settings| Self::Kubernetes(Box::new(settings))),
            UNIX => Ok(Self::Unix),
            _ => Ok(Self::Jwt(Box::new(JwtMethod::read(read_config(method)?)?))),
        }
    }

    /// What selectors can ask for; bind names can too, unless it is a list.
    pub(crate) fn variables(&self) -> Vec<String> {
        match self {
            Self::Jwt(method) => method.variables(),
            Self::Kubernetes(_) => ACCOUNT.map(Into::into).into(),
            Self::Unix => CALLER.map(Into::into).into(),
        }
    }

    /// The namespace in which what rules name lies, where they name none: the first rule about namespaces that chooses the login says it.
    pub(crate) fn namespace(
        &self,
        method: &AuthMethod,
        fields: &Value,
        state: &State,
        selectors: &SelectorCache,
    ) -> Result<Name, String> {
        for (index, rule) in method.namespace_rules.iter().enumerate() {
            // Skipping a rule that cannot be evaluated would put the login in another namespace.
            let is_match = selectors.matches(&rule.selector, fields, state);
            if is_match.map_err(|error| format!("the selector of namespace rule {} is invalid: {error}", index + 1))? {
                let name = interpolated(&rule.namespace, fields);
                let name = name.map_err(|why| format!("its BindNamespace gives no name: {why}"))?;
                return Name::parse_namespace(&name).map_err(|error| format!("its BindNamespace: {error}"));
            }
        }
        let Self::Kubernetes(settings) = self else { return Ok(Name::default_namespace()) };
        let theirs = fields["serviceaccount"]["namespace"].as_str().unwrap_or_default();
        let mapped = settings.namespace(theirs);
        Name::parse_namespace(&mapped)
            .map_err(|error| format!("its namespace `{}` maps to none here: {error}", Given::new(theirs)))
    }

    /// Where the variables come from, in an error about one.
    pub(crate) const fn source(&self) -> &'static str {
        match self {
            Self::Jwt(_) => "the ClaimMappings of the auth method give",
            Self::Kubernetes(_) => "Kubernetes proves",
            Self::Unix => "the kernel of an agent's host knows",
        }
    }

    /// What a shown token proves.
    pub(crate) async fn prove(&self, call: &Call, method: &AuthMethod, shown: &str) -> Result<Proof, HttpError> {
        if matches!(self, Self::Unix) {
            return Err(HttpError::BadRequest(format!(
                "the auth method `{}` takes the word of a host's kernel: programs are known at the socket of their agent (listen.socket), \
                 and show no token",
                method.name
            )));
        }
        let token = UnverifiedToken::parse(shown)
            .map_err(|error| HttpError::BadRequest(format!("the BearerToken is no JWT: {error}")))?;
        match self {
            Self::Jwt(settings) => match settings.verify(&token, &call.edge.platform_keys, || call.now()).await {
                Ok(fields) => Ok(Proof { fields, account: None, note: None }),
                Err(VerifyError::Refused(reason)) => Err(refused(&method.name, &reason)),
                Err(VerifyError::Unavailable(reason)) => Err(HttpError::PlatformUnavailable(reason)),
            },
            Self::Kubernetes(settings) => {
                let proven = call.edge.context.kubernetes.prove(&method.name, settings, shown).await;
                Ok(Proof::of(proven.map_err(|trouble| of_trouble(&method.name, &trouble))?, settings))
            }
            Self::Unix => Err(HttpError::Internal("a kernel's word is no token".into())),
        }
    }
}

impl Proof {
    fn of(proven: Proven, settings: &Settings) -> Self {
        let Proven { account, place, annotated } = proven;
        let (name, note) = match annotated {
            Some(name) if settings.allows_annotation => (name, None),
            Some(name) => {
                let name = Given::new(&name).to_string();
                let text = format!(
                    "the service account's annotation {ANNOTATION} = {name} is ignored: the auth method has no AllowServiceNameAnnotation"
                );
                (account.name.clone(), Some(text))
            }
            None => (account.name.clone(), None),
        };
        let fields = json!({
            "serviceaccount": { "namespace": account.namespace, "name": name, "uid": account.uid },
            "pod": { "name": place.pod, "uid": place.pod_uid, "node": place.node },
        });
        Self { fields, account: Some(account), note }
    }
}

fn refused(method: &Name, why: &str) -> HttpError {
    log::info!(method = method.as_str(), why, "a login is refused");
    HttpError::PermissionDenied(format!("the auth method `{method}` refuses this token: {why}"))
}

/// Two tokens are involved: each message says which of them is meant.
fn of_trouble(method: &Name, trouble: &Trouble) -> HttpError {
    let text = match trouble {
        Trouble::Shown(why) => return refused(method, why),
        Trouble::Busy => return HttpError::RateLimited { retry_after: RETRY_AFTER },
        Trouble::Reviewer(why) => {
            format!(
                "{PLATFORM_AUTH_METHOD}{method}` cannot look at this token, because of its own (ServiceAccountJWT): {why}"
            )
        }
        Trouble::Away(why) => format!("{PLATFORM_AUTH_METHOD}{method}` cannot ask the Kubernetes API server: {why}"),
    };
    log::warn!(method = method.as_str(), "{text}");
    HttpError::PlatformUnavailable(text)
}
