//! Login: a workload shows what its platform has signed for it, and gets a token for what the binding rules say.

pub(crate) mod agent;
pub(crate) mod auth_methods;
pub(crate) mod binding_rules;
pub(crate) mod dry_run;
pub(crate) mod jwt_warnings;
mod kubernetes;
pub(crate) mod namespace_references;
mod selector_fields;
pub mod unix;
pub(crate) mod vault;
mod verifier;

use axum::{
    http::{HeaderName, HeaderValue},
    response::Response,
};
use carrack_authority::{
    State,
    acl::{AccessorId, Token, policy::DESCRIPTION_BYTES_MAX, token::secret_digest},
    id::Revision,
    login::AuthMethod,
    redacted::Given,
    spiffe::Name,
};
use carrack_base::json_fields::Fields;
use carrack_integrations::auth::{
    binding_rules::Granted,
    kubernetes::{
        TOKEN_BYTES_MAX,
        account::{Account, DESCRIPTION},
    },
};
use serde_json::{Map, Value};
use uuid::Uuid;

use self::{
    dry_run::{Tried, nothing_given, tried},
    verifier::{Platform, Proof},
};
use super::{
    acl::{
        token_request::with_namespace,
        tokens::{answer_new, make_new},
    },
    error::HttpError,
    request::{
        context::{Call, View},
        uuids::random_uuid,
        write_authorization::parse_namespace,
    },
};

/// The longest `Meta` of a login: it is the rest of the description of its token.
const META_BYTES_MAX: usize = DESCRIPTION_BYTES_MAX - DESCRIPTION.len() - 2;
/// What an operator should know about a login that has worked.
const NOTE: HeaderName = HeaderName::from_static("x-carrack-note");

/// What a workload shows.
struct Shown {
    method: Option<String>,
    token: Option<String>,
    meta: Map<String, Value>,
}

impl Shown {
    fn take(fields: &mut Fields) -> Result<Self, HttpError> {
        let (method, token) = (fields.some_text("AuthMethod")?, fields.some_text("BearerToken")?);
        let meta = match fields.value("Meta") {
            Value::Null => Map::new(),
            Value::Object(meta) if meta.values().all(Value::is_string) => meta,
            _ => return Err(HttpError::BadBody("the field `Meta` of the login must map names to texts".into())),
        };
        for name in ["Namespace", "Partition"] {
            fields.refuse_unless_empty(name)?;
        }
        Ok(Self { method, token, meta })
    }

    fn token(&self) -> Result<String, HttpError> {
        let token = self.token.as_deref().map(str::trim);
        let token = token.ok_or_else(|| lacks("BearerToken: what the platform has signed for the workload"))?;
        if token.len() > TOKEN_BYTES_MAX {
            return Err(HttpError::BadRequest(format!("the BearerToken has more than {TOKEN_BYTES_MAX} bytes")));
        }
        Ok(token.to_owned())
    }

    /// Consul's description. That of a service account's token says whose it is: it ends with the account.
    fn description(&self, account: Option<&Account>) -> Result<String, HttpError> {
        let mut meta = self.meta.clone();
        if let Some(account) = account {
            if let Some(name) = Account::NOTED.into_iter().find(|name| meta.contains_key(*name)) {
                let text = format!("the Meta of the login has `{name}`, which this server notes itself: leave it out");
                return Err(HttpError::BadRequest(text));
            }
            account.note(&mut meta);
        }
        described(&meta)
    }
}

/// The description of a login's token, with what is noted beside Consul's words.
fn described(meta: &Map<String, Value>) -> Result<String, HttpError> {
    if meta.is_empty() {
        return Ok(DESCRIPTION.into());
    }
    let meta = Value::Object(meta.clone()).to_string();
    if meta.len() > META_BYTES_MAX {
        return Err(HttpError::BadRequest(format!("the Meta of the login has more than {META_BYTES_MAX} bytes")));
    }
    Ok(format!("{DESCRIPTION}: {meta}"))
}

fn lacks(field: &str) -> HttpError {
    HttpError::BadRequest(format!("the login lacks {field}"))
}

fn named_method(name: Option<&str>) -> Result<Name, HttpError> {
    let name = name.ok_or_else(|| lacks("AuthMethod: the name of an auth method"))?;
    Name::parse("auth method", name).map_err(|error| HttpError::BadRequest(error.to_string()))
}

fn method_of<'a>(state: &'a State, name: &Name) -> Result<&'a AuthMethod, HttpError> {
    let method = state.logins().method(name).map(|method| &**method).or_else(|| unix::built_in(name));
    method.ok_or_else(|| HttpError::NoAuthMethod(name.to_string()))
}

/// `POST /v1/acl/login`
pub(crate) async fn login(call: Call) -> Result<Response, HttpError> {
    let mut fields = Fields::of_body("the login", &call.body)?;
    let shown = Shown::take(&mut fields)?;
    fields.finish()?;
    let LoggedIn { token, secret, index, note } = log_in(&call, &shown, None).await?;
    let mut response = answer_new(&call, token, &secret, index).await?;
    if let Some(note) = note.and_then(|note| HeaderValue::from_str(&note).ok()) {
        response.headers_mut().insert(NOTE, note);
    }
    Ok(response)
}

/// The token that a login has made.
struct LoggedIn {
    token: Token,
    secret: Uuid,
    /// The index of its entry.
    index: u64,
    /// What an operator should know about the login.
    note: Option<String>,
}

/// Makes a token for what the binding rules give to whoever shows this; with a role only for what they give under its name.
async fn log_in(call: &Call, shown: &Shown, role: Option<&str>) -> Result<LoggedIn, HttpError> {
    let (name, bearer) = (named_method(shown.method.as_deref())?, shown.token()?);
    // What is too long is so before anybody is asked.
    shown.description(None)?;
    let view = call.committed_view().await?;
    let method = method_of(view.state(), &name)?;
    let proof = Platform::of(method)?.prove(call, method, &bearer).await?;
    // Kubernetes may have taken its time: what was changed meanwhile counts.
    let view = if proof.account.is_some() { call.committed_view().await? } else { view };
    let method = method_of(view.state(), &name)?;
    let description = shown.description(proof.account.as_ref())?;
    make_token(call, &view, method, proof, description, role).await
}

/// Makes a token for what the binding rules of a method give to who has proven this.
async fn make_token(
    call: &Call,
    view: &View,
    method: &AuthMethod,
    proof: Proof,
    description: String,
    role: Option<&str>,
) -> Result<LoggedIn, HttpError> {
    let name = &method.name;
    let tried = tried(call, view, method, &proof.fields);
    if let Some(why) = tried.iter().find_map(Tried::namespace_error) {
        let text = format!("the auth method `{name}` cannot determine the namespace of this login: {why}");
        return Err(HttpError::PermissionDenied(text));
    }
    let mut granted = tried.iter().filter_map(|tried| tried.granted.clone()).collect::<Vec<_>>();
    if let Some(role) = role.filter(|_| !granted.is_empty()) {
        granted = vault::of_role(granted, role, view.state())?;
    }
    let Some(first) = granted.first() else { return Err(nothing_given(method, &proof, &tried)) };
    let namespace = parse_namespace(first.namespace())?;
    if let Some(other) = granted.iter().find(|other| other.namespace() != namespace.as_str()) {
        return Err(HttpError::PermissionDenied(format!(
            "the binding rules of the auth method `{name}` give {} and {}, and a token lies in one namespace: let their Selectors choose different \
             logins, or make an auth method for each",
            first.text(view.state()),
            other.text(view.state())
        )));
    }
    // `default` is the namespace of the auth method, which is what Consul's clients name here.
    let requested = call.parameters.explicit_namespace.as_ref().filter(|requested| !requested.is_default());
    if let Some(requested) = requested.filter(|requested| **requested != namespace) {
        return Err(HttpError::BadRequest(format!(
            "the request names the namespace `{requested}`, but the auth method `{name}` puts this login in `{namespace}`; leave the \
             namespace out, or change the binding rules"
        )));
    }
    let now = call.now();
    let life = method.max_token_ttl.unwrap_or_else(|| view.state().ca_config().config.leaf_ttl);
    let secret = random_uuid(call);
    let mut token = Token {
        accessor: AccessorId(random_uuid(call)),
        secret: secret_digest(&secret),
        description,
        policies: Vec::new(),
        service_identities: Vec::new(),
        node_identities: Vec::new(),
        roles: Vec::new(),
        auth_method: Some(method.name.clone()),
        is_local: !method.is_global,
        expires_at: Some(now.plus(life)),
        created_at: now,
        created: Revision::default(),
        modified: Revision::default(),
    };
    for granted in granted {
        match granted {
            Granted::Service(identity) => add(&mut token.service_identities, identity),
            Granted::Node(identity) => add(&mut token.node_identities, identity),
            Granted::Role(role, _) => add(&mut token.roles, role),
            Granted::Policy(policy, _) => add(&mut token.policies, policy),
        }
    }
    token.roles = with_namespace(token.roles, view.state(), &namespace)?;
    let index = make_new(call, &token).await?;
    Ok(LoggedIn { token, secret, index, note: proof.note })
}

fn add<T: PartialEq>(list: &mut Vec<T>, new: T) {
    if !list.contains(&new) {
        list.push(new);
    }
}

/// `POST /v1/acl/logout`
pub(crate) async fn logout(call: Call) -> Result<Response, HttpError> {
    end_login(&call).await?;
    call.yes()
}

/// Deletes the caller's token, if a login has made it.
pub(crate) async fn end_login(call: &Call) -> Result<(), HttpError> {
    Fields::of_body("the logout", &call.body)?.finish()?;
    let view = call.committed_view().await?;
    let token = view.token()?;
    if token.auth_method.is_none() {
        let text = "this token was not made by a login: `carrack acl token delete` deletes it";
        return Err(HttpError::PermissionDenied(text.into()));
    }
    let accessor = token.accessor;
    call.propose(carrack_authority::Command::DeleteToken { accessor }).await?;
    Ok(())
}

/// The text as an error repeats it.
fn quoted(text: &str) -> String {
    format!("\"{}\"", Given::new(text))
}
