//! Workload login. A workload presents a credential that its platform signed, and receives an ACL token with the
//! identities, roles and policies that the binding rules grant.

pub(crate) mod agent;
pub(crate) mod auth_methods;
pub(crate) mod binding_rules;
pub(crate) mod dry_run;
pub(crate) mod export;
pub(crate) mod extension;
pub(crate) mod initial;
pub(crate) mod jwt_warnings;
mod kubernetes;
pub(crate) mod namespace_references;
pub(crate) mod pod;
mod selector_fields;
pub mod unix;
pub(crate) mod vault;
mod verifier;

use axum::{
    http::{HeaderName, HeaderValue},
    response::Response,
};
use carrack_authority::{
    Command, State,
    acl::{AccessorId, Token, policy::DESCRIPTION_BYTES_MAX, token::secret_digest},
    id::Revision,
    levels::{AUDIT, LOGIN_ATTRIBUTES},
    login::{ATTRIBUTES_BYTES_MAX, AuthMethod, Login, NewLogin},
    redacted::Redacted,
    spiffe::Name,
};
use carrack_base::json_fields::Fields;
use carrack_integrations::auth::{
    binding_rules::BindingGrant,
    kubernetes::{
        TOKEN_BYTES_MAX,
        account::{Account, LOGIN_DESCRIPTION},
    },
};
use serde_json::{Map, Value};
use uuid::Uuid;

use self::{
    dry_run::{RuleEvaluation, evaluate_rules, no_grant_error},
    verifier::{Platform, VerifiedIdentity},
};
use super::{
    acl::{
        token_request::with_namespace,
        tokens::{commit_new, new_token_response},
    },
    error::HttpError,
    request::{
        context::{RequestContext, StateView},
        uuids::random_uuid,
        write_authorization::parse_namespace,
    },
};

/// Maximum size of a login request's `Meta` as JSON. It is stored in the token's description after a fixed prefix, so
/// it must fit in the remaining space.
const META_BYTES_MAX: usize = DESCRIPTION_BYTES_MAX - LOGIN_DESCRIPTION.len() - 2;
/// The response header with a note for the operator about a successful login.
const NOTE: HeaderName = HeaderName::from_static("x-carrack-note");

/// The body of a login request.
struct LoginRequest {
    method: Option<String>,
    token: Option<String>,
    meta: Map<String, Value>,
}

impl LoginRequest {
    fn take(fields: &mut Fields) -> Result<Self, HttpError> {
        let (method, token) = (fields.non_empty_text("AuthMethod")?, fields.non_empty_text("BearerToken")?);
        let meta = match fields.value("Meta") {
            Value::Null => Map::new(),
            Value::Object(meta) if meta.values().all(Value::is_string) => meta,
            _ => {
                return Err(HttpError::BadBody(
                    "the field `Meta` of the login request must be an object of strings".into(),
                ));
            }
        };
        for name in ["Namespace", "Partition"] {
            fields.refuse_unless_empty(name)?;
        }
        Ok(Self { method, token, meta })
    }

    fn token(&self) -> Result<String, HttpError> {
        let token = self.token.as_deref().map(str::trim);
        let token =
            token.ok_or_else(|| missing_field("BearerToken (the JWT that the platform issued to the workload)"))?;
        if token.len() > TOKEN_BYTES_MAX {
            return Err(HttpError::BadRequest(format!("the BearerToken has more than {TOKEN_BYTES_MAX} bytes")));
        }
        Ok(token.to_owned())
    }

    /// Returns the token's description in Consul's format. For a Kubernetes login, the description also identifies the
    /// service account, because the token must not outlive that account.
    fn description(&self, account: Option<&Account>) -> Result<String, HttpError> {
        let mut meta = self.meta.clone();
        if let Some(account) = account {
            if let Some(name) = Account::RESERVED_META_KEYS.into_iter().find(|name| meta.contains_key(*name)) {
                let text =
                    format!("the login request's Meta contains `{name}`, which is reserved for the server; remove it");
                return Err(HttpError::BadRequest(text));
            }
            account.add_to_meta(&mut meta);
        }
        token_description(&meta)
    }
}

/// Returns the description of a login token: Consul's text, followed by `meta` as JSON.
fn token_description(meta: &Map<String, Value>) -> Result<String, HttpError> {
    if meta.is_empty() {
        return Ok(LOGIN_DESCRIPTION.into());
    }
    let meta = Value::Object(meta.clone()).to_string();
    if meta.len() > META_BYTES_MAX {
        return Err(HttpError::BadRequest(format!("the login request's Meta has more than {META_BYTES_MAX} bytes")));
    }
    Ok(format!("{LOGIN_DESCRIPTION}: {meta}"))
}

fn missing_field(field: &str) -> HttpError {
    HttpError::BadRequest(format!("the login request is missing {field}"))
}

fn parse_method_name(name: Option<&str>) -> Result<Name, HttpError> {
    let name = name.ok_or_else(|| missing_field("AuthMethod (the name of an auth method)"))?;
    Name::parse("auth method", name).map_err(|error| HttpError::BadRequest(error.to_string()))
}

fn find_method<'a>(state: &'a State, name: &Name) -> Result<&'a AuthMethod, HttpError> {
    let method = state.logins().method(name).map(|method| &**method).or_else(|| unix::built_in(name));
    method.ok_or_else(|| HttpError::NoAuthMethod(name.to_string()))
}

/// `POST /v1/acl/login`
pub(crate) async fn login(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the login request", &call.body)?;
    let shown = LoginRequest::take(&mut fields)?;
    fields.finish()?;
    let LoginResult { token, secret, index, note } = log_in(&call, &shown, None).await?;
    let mut response = new_token_response(&call, token, &secret, index).await?;
    if let Some(note) = note.and_then(|note| HeaderValue::from_str(&note).ok()) {
        response.headers_mut().insert(NOTE, note);
    }
    Ok(response)
}

/// The token that a login created.
struct LoginResult {
    token: Token,
    secret: Uuid,
    /// The Raft log index of the entry that created the token.
    index: u64,
    /// A note for the operator about the login.
    note: Option<String>,
}

/// Verifies a login request and creates a token with the grants from the binding rules. If `role` is set, the token
/// gets only the grants with that name.
async fn log_in(call: &RequestContext, shown: &LoginRequest, role: Option<&str>) -> Result<LoginResult, HttpError> {
    let (name, bearer) = (parse_method_name(shown.method.as_deref())?, shown.token()?);
    // Reject an oversized `Meta` before contacting the leader or the platform.
    shown.description(None)?;
    let view = call.committed_view().await?;
    let method = find_method(view.state(), &name)?;
    let proof = Platform::for_method(method)?.verify(call, method, &bearer).await?;
    // The call to Kubernetes can be slow, so read the state again to pick up changes made in the meantime.
    let view = if proof.account.is_some() { call.committed_view().await? } else { view };
    let method = find_method(view.state(), &name)?;
    let description = shown.description(proof.account.as_ref())?;
    create_token(call, &view, method, proof, description, role).await
}

/// Creates a token with the grants that an auth method's binding rules give to a verified identity.
async fn create_token(
    call: &RequestContext,
    view: &StateView,
    method: &AuthMethod,
    proof: VerifiedIdentity,
    description: String,
    role: Option<&str>,
) -> Result<LoginResult, HttpError> {
    let name = &method.name;
    let subject = proof.set_as_actor(call, name);
    let tried = evaluate_rules(call, view, method, &proof.fields);
    let (permissions, namespace) = bind_permissions(view.state(), method, &proof, &tried, role)?;
    // Ignore `default`: Consul clients send the auth method's namespace here, which is always `default`.
    let requested = call.parameters.explicit_namespace.as_ref().filter(|requested| !requested.is_default());
    if let Some(requested) = requested.filter(|requested| **requested != namespace) {
        return Err(HttpError::BadRequest(format!(
            "the login request specifies the namespace `{requested}`, but the auth method `{name}` assigns the \
             login to the namespace `{namespace}`; omit the namespace, or change the binding rules"
        )));
    }
    let now = call.now();
    let life = method.max_token_ttl.unwrap_or_else(|| view.state().ca_config().config.leaf_ttl);
    let secret = random_uuid(call);
    let token = Token {
        accessor: AccessorId(random_uuid(call)),
        secret: secret_digest(&secret),
        description,
        auth_method: Some(method.name.clone()),
        is_local: !method.is_global,
        expires_at: Some(now.plus(life)),
        created_at: now,
        created: Revision::default(),
        modified: Revision::default(),
        ..permissions
    };
    // A token with a maximum TTL is never extended, so its attributes are not needed again.
    let is_recorded = view.state().supports(LOGIN_ATTRIBUTES) && method.max_token_ttl.is_none();
    let attributes = Some(proof.fields.to_string()).filter(|text| is_recorded && text.len() <= ATTRIBUTES_BYTES_MAX);
    let index = match view.state().supports(AUDIT) {
        true if let Some(attributes) = attributes => {
            let mut grants = extension::grants(&tried);
            grants.retain(|grant| extension::has_grant(&token, grant));
            let login = Login { attributes, grants, evaluated: Revision(view.state().index()) };
            call.propose(Command::RecordLogin(Box::new(NewLogin { token: token.clone(), subject, login }))).await?.index
        }
        true => call.propose(Command::PutLoginToken { token: token.clone(), subject }).await?.index,
        false => commit_new(call, &token, Default::default()).await?,
    };
    Ok(LoginResult { token, secret, index, note: proof.note })
}

/// Returns a token template with the permissions that the binding rules grant, and the token's namespace.
fn bind_permissions(
    state: &State,
    method: &AuthMethod,
    proof: &VerifiedIdentity,
    tried: &[RuleEvaluation],
    role: Option<&str>,
) -> Result<(Token, Name), HttpError> {
    let name = &method.name;
    if let Some(why) = tried.iter().find_map(RuleEvaluation::namespace_error) {
        let text = format!("the auth method `{name}` cannot determine the namespace for the login: {why}");
        return Err(HttpError::PermissionDenied(text));
    }
    let mut granted = tried.iter().filter_map(|tried| tried.granted.clone()).collect::<Vec<_>>();
    if let Some(role) = role.filter(|_| !granted.is_empty()) {
        granted = vault::filter_by_role(granted, role, state)?;
    }
    let Some(first) = granted.first() else { return Err(no_grant_error(method, proof, tried)) };
    let namespace = parse_namespace(first.namespace())?;
    if let Some(other) = granted.iter().find(|other| other.namespace() != namespace.as_str()) {
        return Err(HttpError::PermissionDenied(format!(
            "the binding rules of the auth method `{name}` grant {} and {}, which are in different namespaces, \
             but a token belongs to a single namespace; change the rules' Selectors so that no login matches \
             both, or create an auth method for each namespace",
            first.describe(state),
            other.describe(state)
        )));
    }
    let mut token = Token::anonymous();
    for granted in granted {
        match granted {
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

/// `POST /v1/acl/logout`
pub(crate) async fn logout(call: RequestContext) -> Result<Response, HttpError> {
    delete_login_token(&call).await?;
    call.respond_true()
}

/// Deletes the caller's token. Fails if the token was not created by a login.
pub(crate) async fn delete_login_token(call: &RequestContext) -> Result<(), HttpError> {
    Fields::from_body("the logout request", &call.body)?.finish()?;
    let view = call.committed_view().await?;
    let token = view.token()?;
    if token.auth_method.is_none() {
        let text = "cannot log out: this token was not created by a login; delete it with `carrack acl token delete`";
        return Err(HttpError::PermissionDenied(text.into()));
    }
    let accessor = token.accessor;
    call.propose(Command::DeleteToken { accessor }).await?;
    Ok(())
}

/// Quotes client-supplied text so that it is safe to include in an error.
fn quoted(text: &str) -> String {
    format!("\"{}\"", Redacted::new(text))
}
