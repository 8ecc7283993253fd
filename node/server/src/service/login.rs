//! Workload login. A workload presents a credential that its platform signed, and receives an ACL token with the
//! identities, roles and policies that the binding rules grant.

pub mod agent;
pub mod auth_methods;
pub mod binding_rules;
pub mod dry_run;
pub mod export;
pub mod extension;
pub mod initial;
pub mod jwt_warnings;
pub mod kubernetes;
pub mod leave;
pub mod method_secret;
pub mod namespace_references;
pub mod node_pods;
pub mod oidc;
pub mod pod;
pub mod pod_agent;
mod selector_fields;
pub mod unix;
mod verifier;

use std::sync::Arc;

use carrack_authority::{
    Command, State,
    access::{
        acl::{AccessorId, Token, policy::DESCRIPTION_BYTES_MAX, token::secret_digest},
        login::{ATTRIBUTES_BYTES_MAX, AuthMethod, Login, NewLogin},
        people::PersonCommand,
    },
    audit::Actor,
    id::Revision,
    spiffe::Name,
    text::redacted::Redacted,
    time::Timestamp,
};
use carrack_base::jwt::platform_token::TOKEN_BYTES_MAX;
use carrack_client::{acl::LoginRequest, value::Secret};
use carrack_integrations::auth::{
    binding_rules::BindingGrant,
    jwt::key_cache::JwksCache,
    kubernetes::{
        Kubernetes,
        account::{Account, LOGIN_DESCRIPTION},
    },
    selector_cache::SelectorCache,
};
use serde_json::{Map, Value};
use uuid::Uuid;

use self::{
    dry_run::{RuleEvaluation, evaluate_rules, no_grant_error},
    oidc::SignInService,
    verifier::{Platform, VerifiedIdentity},
};
use crate::service::{ServiceError, Session, SessionView, acl::tokens::with_namespace, parse_namespace, random_uuid};

/// Maximum size of a login request's `Meta` as JSON. It is stored in the token's description after a fixed prefix, so
/// it must fit in the remaining space.
const META_BYTES_MAX: usize = DESCRIPTION_BYTES_MAX - LOGIN_DESCRIPTION.len() - 2;

/// The clients and caches with which this server verifies logins.
pub struct LoginContext {
    /// The Kubernetes client that verifies logins of Kubernetes workloads.
    pub kubernetes: Arc<Kubernetes>,
    /// The keys of identity providers, which verify JWT logins.
    pub platform_keys: JwksCache,
    /// The provider client, state key and rate limit for people's sign-ins.
    pub sign_in: SignInService,
    pub selectors: SelectorCache,
}

fn bearer_token(token: Option<&Secret>) -> Result<&str, ServiceError> {
    let token = token.map(|token| token.expose().trim());
    let token = token.ok_or_else(|| missing_field("BearerToken (the JWT that the platform issued to the workload)"))?;
    if token.len() > TOKEN_BYTES_MAX {
        return Err(ServiceError::Invalid(format!("the BearerToken has more than {TOKEN_BYTES_MAX} bytes")));
    }
    Ok(token)
}

/// Returns the token's description in Consul's format. For a Kubernetes login, the description also identifies the
/// service account, because the token must not outlive that account.
fn description(request: &LoginRequest, account: Option<&Account>) -> Result<String, ServiceError> {
    let mut meta: Map<_, _> = request.meta.iter().map(|(name, text)| (name.clone(), text.as_str().into())).collect();
    if let Some(account) = account {
        if let Some(name) = Account::RESERVED_META_KEYS.into_iter().find(|name| meta.contains_key(*name)) {
            let text =
                format!("the login request's Meta contains `{name}`, which is reserved for the server; remove it");
            return Err(ServiceError::Invalid(text));
        }
        account.add_to_meta(&mut meta);
    }
    token_description(&meta)
}

/// Returns the description of a login token: Consul's text, followed by `meta` as JSON.
fn token_description(meta: &Map<String, Value>) -> Result<String, ServiceError> {
    if meta.is_empty() {
        return Ok(LOGIN_DESCRIPTION.into());
    }

    let meta = Value::Object(meta.clone()).to_string();
    if meta.len() > META_BYTES_MAX {
        return Err(ServiceError::Invalid(format!("the login request's Meta has more than {META_BYTES_MAX} bytes")));
    }
    Ok(format!("{LOGIN_DESCRIPTION}: {meta}"))
}

fn missing_field(field: &str) -> ServiceError {
    ServiceError::Invalid(format!("the login request is missing {field}"))
}

fn parse_method_name(name: Option<&str>) -> Result<Name, ServiceError> {
    let name = name.ok_or_else(|| missing_field("AuthMethod (the name of an auth method)"))?;
    Name::parse("auth method", name).map_err(|error| ServiceError::Invalid(error.to_string()))
}

fn find_method<'a>(state: &'a State, name: &Name) -> Result<&'a AuthMethod, ServiceError> {
    let method = state.access().logins().method(name).map(|method| &**method).or_else(|| unix::built_in(name));
    method.ok_or_else(|| ServiceError::NoAuthMethod(name.to_string()))
}

/// The token that a login created.
pub struct LoginResult {
    pub token: Token,
    pub secret: Uuid,
    /// The Raft log index of the entry that created the token.
    pub index: u64,
    /// A note for the operator about the login.
    pub note: Option<String>,
}

/// The restrictions that a login requests for its token.
#[derive(Clone, Copy, Default)]
pub struct LoginScope<'a> {
    /// The login fails if the binding rules select another namespace.
    pub namespace: Option<&'a Name>,
    /// The token gets only the grants with this name, as with a role in Vault.
    pub role: Option<&'a str>,
}

/// Verifies a login request and creates a token with the grants from the binding rules.
pub async fn log_in(
    session: &dyn Session,
    request: &LoginRequest,
    scope: LoginScope<'_>,
) -> Result<LoginResult, ServiceError> {
    let name = parse_method_name(request.auth_method.as_deref())?;
    let bearer = bearer_token(request.bearer_token.as_ref())?;
    // Reject an oversized `Meta` before contacting the leader or the platform.
    description(request, None)?;

    let view = session.committed_view().await?;
    let method = find_method(view.state(), &name)?;
    let proof = authenticate(session, method, bearer).await?;

    // The call to Kubernetes can be slow, so read the state again to pick up changes made in the meantime.
    let view = if proof.account.is_some() { session.committed_view().await? } else { view };
    let method = find_method(view.state(), &name)?;
    pod_agent::check_sidecar_login(view.state(), method, &proof, request)?;

    let description = description(request, proof.account.as_ref())?;
    create_token(session, &view, method, proof, description, scope).await
}

/// Verifies a login's bearer token. Until it is verified, the audit log records the actor as unknown.
async fn authenticate(
    session: &dyn Session,
    method: &AuthMethod,
    bearer: &str,
) -> Result<VerifiedIdentity, ServiceError> {
    let platform = Platform::for_method(method)?;
    session.trail().set_actor(Actor::Unknown);
    session.trail().set_target("auth-method/{name}", Some(method.name.to_string()));
    platform.verify(session.server(), method, bearer).await
}

/// Creates a token with the grants that an auth method's binding rules give to a verified identity.
async fn create_token(
    session: &dyn Session,
    view: &SessionView,
    method: &AuthMethod,
    proof: VerifiedIdentity,
    description: String,
    scope: LoginScope<'_>,
) -> Result<LoginResult, ServiceError> {
    let evaluated = evaluate_rules(session.server(), view.state(), method, &proof.fields);
    create_token_from_rules(session, view, method, proof, &evaluated, description, scope).await
}

/// Creates a token with the grants of binding rules that are already evaluated.
async fn create_token_from_rules(
    session: &dyn Session,
    view: &SessionView,
    method: &AuthMethod,
    proof: VerifiedIdentity,
    evaluated: &[RuleEvaluation],
    description: String,
    scope: LoginScope<'_>,
) -> Result<LoginResult, ServiceError> {
    let name = &method.name;
    let subject = proof.set_as_actor(session, name);
    let (permissions, namespace) = bind_permissions(view.state(), method, &proof, evaluated, scope.role)?;

    // Ignore `default`: Consul clients send the auth method's namespace here, which is always `default`.
    let requested = scope.namespace.filter(|requested| !requested.is_default());
    if let Some(requested) = requested.filter(|requested| **requested != namespace) {
        return Err(ServiceError::Invalid(format!(
            "the login request specifies the namespace `{requested}`, but the auth method `{name}` assigns the \
             login to the namespace `{namespace}`; omit the namespace, or change the binding rules"
        )));
    }

    let now = session.now();
    let ttl = method.max_token_ttl.unwrap_or_else(|| view.state().roots().default_leaf_ttl());
    let secret = random_uuid(session.server());
    let token = Token {
        accessor: AccessorId(random_uuid(session.server())),
        secret: secret_digest(&secret),
        description,
        auth_method: Some(method.name.clone()),
        is_local: !method.is_global,
        expires_at: Some(now.plus(ttl)),
        created_at: now,
        created: Revision::default(),
        modified: Revision::default(),
        ..permissions
    };

    let owning_agent = pod_agent::owning_agent(view.state(), method, &proof);
    // A token with a maximum TTL is never extended, so its attributes are needed only to watch its pod.
    let is_needed =
        method.max_token_ttl.is_none() || proof.fields[node_pods::ATTESTED] == true || owning_agent.is_some();
    let attributes = Some(proof.fields.to_string()).filter(|text| is_needed && text.len() <= ATTRIBUTES_BYTES_MAX);

    let command = if let Some(person) = proof.person {
        PersonCommand::SignIn { token: token.clone(), person }.into()
    } else if let Some(attributes) = attributes {
        let mut grants = extension::grants(evaluated);
        grants.retain(|grant| extension::has_grant(&token, grant));
        let login = Login { attributes, grants, evaluated: Revision(view.state().index()) };
        let new_login = Box::new(NewLogin { token: token.clone(), subject, login });

        match owning_agent {
            Some(agent) => Command::RecordPodLogin(new_login, agent),
            None => Command::RecordLogin(new_login),
        }
    } else {
        Command::PutLoginToken { token: token.clone(), subject }
    };
    let index = session.propose(command).await?.index;
    Ok(LoginResult { token, secret, index, note: proof.note })
}

/// Returns a token template with the permissions that the binding rules grant, and the token's namespace.
fn bind_permissions(
    state: &State,
    method: &AuthMethod,
    proof: &VerifiedIdentity,
    evaluated: &[RuleEvaluation],
    role: Option<&str>,
) -> Result<(Token, Name), ServiceError> {
    let name = &method.name;
    if let Some(reason) = evaluated.iter().find_map(RuleEvaluation::namespace_error) {
        let text = format!("the auth method `{name}` cannot determine the namespace for the login: {reason}");
        return Err(ServiceError::PermissionDenied(text));
    }

    let mut grants = evaluated.iter().filter_map(|evaluated| evaluated.granted.clone()).collect::<Vec<_>>();
    if let Some(role) = role.filter(|_| !grants.is_empty()) {
        grants = filter_by_role(grants, role, state)?;
    }

    let Some(first) = grants.first() else { return Err(no_grant_error(method, proof, evaluated)) };
    let namespace = parse_namespace(first.namespace())?;
    if let Some(other) = grants.iter().find(|other| other.namespace() != namespace.as_str()) {
        return Err(ServiceError::PermissionDenied(format!(
            "the binding rules of the auth method `{name}` grant {} and {}, which are in different namespaces, \
             but a token belongs to a single namespace; change the rules' Selectors so that no login matches \
             both, or create an auth method for each namespace",
            first.describe(state),
            other.describe(state)
        )));
    }

    let mut token = Token::anonymous();
    for grant in grants {
        match grant {
            BindingGrant::Service(identity) => add(&mut token.service_identities, identity),
            BindingGrant::Node(identity) => add(&mut token.node_identities, identity),
            BindingGrant::Role(role, _) => add(&mut token.roles, role),
            BindingGrant::Policy(policy, _) => add(&mut token.policies, policy),
        }
    }
    token.roles = with_namespace(token.roles, state, &namespace)?;
    Ok((token, namespace))
}

fn add<T: PartialEq>(list: &mut Vec<T>, new: T) {
    if !list.contains(&new) {
        list.push(new);
    }
}

/// Deletes the caller's token. Fails if the token was not created by a login.
pub async fn log_out(session: &dyn Session) -> Result<(), ServiceError> {
    let view = session.committed_view().await?;
    let token = view.accessor.and_then(|accessor| view.state().access().acl().token(accessor, Timestamp::EPOCH));
    let Some(token) = token.filter(|token| token.auth_method.is_some()) else {
        let text = "cannot log out: this token was not created by a login; delete it with `carrack acl token delete`";
        return Err(ServiceError::PermissionDenied(text.into()));
    };

    let accessor = token.accessor;
    session.propose(Command::DeleteToken { accessor }).await?;
    Ok(())
}

/// Quotes client-supplied text so that it is safe to include in an error.
fn quoted(text: &str) -> String {
    format!("\"{}\"", Redacted::new(text))
}

/// Returns the grants whose name matches the requested Vault role, or an error if there are none.
fn filter_by_role(granted: Vec<BindingGrant>, role: &str, state: &State) -> Result<Vec<BindingGrant>, ServiceError> {
    let (matching, others): (Vec<BindingGrant>, Vec<BindingGrant>) =
        granted.into_iter().partition(|granted| granted.matches_role_name(role));
    if !matching.is_empty() {
        return Ok(matching);
    }

    let descriptions: Vec<String> = others.iter().map(|granted| granted.describe(state)).collect();
    Err(ServiceError::PermissionDenied(format!(
        "the login requests the role `{}`, but the binding rules grant only {}; set `role` to one of these names",
        Redacted::new(role),
        descriptions.join(", ")
    )))
}
