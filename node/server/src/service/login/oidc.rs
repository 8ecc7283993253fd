//! Sign-in for people through an OpenID provider. The result is an ordinary login token.
//!
//! Servers store nothing until a sign-in succeeds. The client carries the encrypted state between its requests, so any
//! server of the datacenter can finish the [`browser`] flow or the [`device`] flow.

pub mod browser;
pub mod description;
pub mod device;
pub(super) mod email;
pub mod method;
mod monitoring;
mod namespace_choice;
mod rate_limit;
mod state;
pub(super) mod warnings;

use std::sync::Arc;

use carrack_authority::{
    access::{
        login::OIDC,
        people::{self, OidcAccount},
    },
    audit::Actor,
    spiffe::Name,
};
use carrack_base::log;
use carrack_client::oidc::OidcMethods;
use carrack_integrations::auth::oidc::{Oidc, OidcError, Person};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::{rate_limit::AddressRateLimit, state::SignInRequest};
use super::{
    LoginResult, LoginScope, auth_methods::is_stranded, create_token_from_rules, dry_run::evaluate_rules,
    verifier::VerifiedIdentity,
};
use crate::{
    context::ServerContext,
    keys::text::TextKeyCache,
    service::{ServiceError, Session},
};

/// The components that all sign-ins on one server share.
pub struct SignInService {
    providers: Arc<Oidc>,
    state_key: TextKeyCache,
    rate_limit: Mutex<AddressRateLimit>,
}

impl SignInService {
    pub fn new(providers: Oidc, state_key: TextKeyCache) -> Self {
        Self { providers: Arc::new(providers), state_key, rate_limit: Mutex::default() }
    }
}

/// The result of a successful sign-in.
pub struct CompletedSignIn {
    pub login: LoginResult,
    /// The namespaces that the person could choose, including the token's.
    pub namespaces: Vec<String>,
}

/// Lists the auth methods that can sign a person in. It reads the local state, so it works without a leader.
pub fn list_methods(server: &ServerContext) -> OidcMethods {
    let applied = server.replica.state();
    let state = &applied.state;

    let methods = state.access().logins().methods().filter(|method| method.kind == OIDC);
    let (stranded, usable): (Vec<_>, Vec<_>) = methods.partition(|method| is_stranded(method, state));

    OidcMethods {
        datacenter: server.identity.datacenter.to_string(),
        trust_domain: server.identity.trust_domain.as_str().into(),
        methods: usable.iter().map(|method| method::public_entry(method)).collect(),
        new_primary: state.cluster().primary().filter(|_| !stranded.is_empty()).map(Name::to_string),
    }
}

/// Applies the rate limit. The audit log records an unknown actor until the provider has identified the person.
fn admit(session: &dyn Session) -> Result<(), ServiceError> {
    session.trail().set_actor(Actor::Unknown);

    let mut rate_limit = session.server().login.sign_in.rate_limit.lock();
    if rate_limit.try_admit(session.trail().source.address, Instant::now()) { Ok(()) } else { Err(ServiceError::Busy) }
}

fn set_audit_target(session: &dyn Session, method: &Name) {
    session.trail().set_target("auth-method/{name}", Some(method.to_string()));
}

/// Creates the token of a person whom the provider has authenticated.
async fn complete(
    session: &dyn Session,
    request: SignInRequest,
    person: Person,
) -> Result<CompletedSignIn, ServiceError> {
    let description = description::describe(&person.name, &person.subject, request.meta.clone());
    let account = OidcAccount { issuer: person.issuer, subject: person.subject, name: person.name.clone() };
    let stored = people::Person { account, other_names: person.aliases, last_sign_in: session.now() };

    let proof = VerifiedIdentity {
        fields: person.fields,
        subject: person.name,
        account: None,
        note: None,
        person: Some(stored),
    };
    proof.set_as_actor(session, &request.method);

    // The provider can be slow, so read the state again to pick up changes made in the meantime.
    let view = session.committed_view().await?;
    let method = request.find_method(view.state())?;
    let mut evaluated = evaluate_rules(session.server(), view.state(), method, &proof.fields);
    let namespaces = namespace_choice::keep_one_namespace(&mut evaluated, request.namespace.as_ref())?;

    let scope = LoginScope::default();
    let login = create_token_from_rules(session, &view, method, proof, &evaluated, description, scope).await?;
    Ok(CompletedSignIn { login, namespaces })
}

fn map_provider_error(method: &Name, error: &OidcError) -> ServiceError {
    match error {
        OidcError::Invalid(_) => ServiceError::Invalid(error.to_string()),
        OidcError::Busy => ServiceError::Busy,
        OidcError::Refused(_) => {
            log::info!(method = method.as_str(), why = %error, "rejected a login");
            ServiceError::PermissionDenied(format!("the auth method `{method}` refuses this sign-in: {error}"))
        }
        // Clients retry an unavailable provider, so this needs another status.
        OidcError::Aborted(_) => ServiceError::PermissionDenied(format!(
            "the auth method `{method}` cannot finish this sign-in at its OpenID provider: {error}"
        )),
        OidcError::Unavailable(_) => ServiceError::PlatformUnavailable(format!(
            "the auth method `{method}` cannot use its OpenID provider: {error}"
        )),
    }
}
