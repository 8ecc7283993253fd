//! Programs log in by the word of their host's kernel: its agent, which a server knows by its key, says who calls at its socket. The type
//! `unix` is built in: its method of that name is there as soon as a binding rule is written for it.

use std::sync::{Arc, LazyLock};

use axum::{body::Bytes, http::Method};
use carrack_authority::{Command, State, id::Revision, login::AuthMethod, spiffe::Name};
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::{
    super::{
        error::HttpError,
        request::{
            authorization::{Right, Variable},
            context::{Call, NamespaceUse, Route},
            parameters::Parameters,
        },
        state::Edge,
    },
    described, login, make_token, method_of, named_method,
    verifier::Proof,
};

/// The type of auth methods that take a kernel's word, and the name of the one that needs not be made.
pub const UNIX: &str = "unix";

/// What selectors and bind names can ask of a caller.
pub(crate) const CALLER: [&str; 6] = ["unix.uid", "unix.gid", "unix.user", "unix.group", "unix.path", "node.name"];

/// The method that is there before anybody has written it.
static BUILT_IN: LazyLock<AuthMethod> = LazyLock::new(|| AuthMethod {
    name: Name::parse("auth method", UNIX).expect("the name is in the grammar"),
    kind: UNIX.into(),
    display_name: String::new(),
    description: "programs on the hosts of agents, as their kernels know them".into(),
    max_token_ttl: None,
    is_global: false,
    namespace_rules: Vec::new(),
    config: Value::Null.to_string(),
    created: Revision::default(),
    modified: Revision::default(),
});

/// The built-in method, if this is its name.
pub(crate) fn built_in(name: &Name) -> Option<&'static AuthMethod> {
    (*name == BUILT_IN.name).then(|| &*BUILT_IN)
}

/// Writes the built-in method before the first rule for it. Two rules at once both find it.
pub(crate) async fn make_built_in(call: &Call, state: &State, name: &Name) -> Result<(), HttpError> {
    let Some(method) = built_in(name).filter(|_| state.logins().method(name).is_none()) else { return Ok(()) };
    let command = Command::PutAuthMethod { expected: Revision::default(), method: Box::new(method.clone()) };
    match call.propose(command).await {
        Ok(_) => Ok(()),
        Err(_) if call.committed_view().await?.state().logins().method(name).is_some() => Ok(()),
        Err(error) => Err(error),
    }
}

/// A program as the kernel of its host knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostProgram {
    /// The auth method that decides what it is.
    pub auth_method: String,
    pub uid: u32,
    pub(crate) gid: u32,
    /// Empty, as the group: its host has no name for the number.
    pub user: String,
    pub(crate) group: String,
    /// The file that it runs; empty: it is not known.
    pub path: String,
}

impl HostProgram {
    fn fields(&self, node: &Name) -> Value {
        let unix = json!({
            "uid": self.uid.to_string(), "gid": self.gid.to_string(), "user": self.user, "group": self.group, "path": self.path,
        });
        json!({ "unix": unix, "node": { "name": node.as_str() } })
    }

    /// What the description of its token says, so that `carrack acl token list` tells whose it is.
    fn noted(&self, node: &Name) -> Map<String, Value> {
        let noted = [("node", node.to_string()), ("uid", self.uid.to_string()), ("path", self.path.clone())];
        noted.into_iter().filter(|(_, text)| !text.is_empty()).map(|(name, text)| (name.into(), text.into())).collect()
    }
}

/// The agent's call as a route: whoever reaches it is an agent.
static CALLED: Route = Route {
    method: Method::POST,
    path: "LogIn",
    right: Right::Public,
    named: &[],
    body_bytes_max: 0,
    is_forwardable: false,
    table: None,
    falls_back_to_primary: false,
    namespace_use: NamespaceUse::Scoped,
    passed_on: None,
    rows: &[],
    is_vaults: false,
    handler: |call| Box::pin(login(call)),
};

/// Makes a token for a program on the host of the agent `node`: the secret.
pub(crate) async fn log_in_program(edge: &Arc<Edge>, node: &Name, program: &HostProgram) -> Result<Uuid, HttpError> {
    let (parameters, variable, body) = (Parameters::default(), Variable::None, Bytes::new());
    let call = Call { edge: edge.clone(), route: &CALLED, peer: None, parameters, variable, body };
    let view = call.committed_view().await?;
    let method = method_of(view.state(), &named_method(Some(&program.auth_method))?)?;
    if method.kind != UNIX {
        return Err(HttpError::BadRequest(format!(
            "the auth method `{}` is of the type {}, and an agent's socket needs one of the type {UNIX}, or a file with what the platform has \
             signed (socket.bearer_token_file)",
            method.name, method.kind
        )));
    }
    let proof = Proof { fields: program.fields(node), account: None, note: None };
    let description = described(&program.noted(node))?;
    make_token(&call, &view, method, proof, description, None).await.map(|made| made.secret)
}
