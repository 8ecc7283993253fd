//! An agent joins by its platform's word: where a binding rule lets it be a node, it gets the one-time token that an operator would have made.

use std::time::Duration;

use axum::response::Response;
use carrack_host::log;

use super::{
    super::{agents::agent_token, call::Call, error::HttpError, fields::Fields},
    Shown,
    binding::Granted,
    method_of, named_method,
    platform::Platform,
    trial::tried,
};

/// How long the agent has to join.
const JOINED_WITHIN: Duration = Duration::from_secs(600);

/// `POST /v1/carrack/agent-login`
pub(in crate::http) async fn login(call: Call) -> Result<Response, HttpError> {
    let mut fields = Fields::of_body("the login", &call.body)?;
    let shown = Shown::take(&mut fields)?;
    fields.finish()?;
    let (name, bearer) = (named_method(shown.method.as_deref())?, shown.token()?);
    let view = call.committed_view().await?;
    let method = method_of(view.state(), &name)?;
    let proof = Platform::of(method)?.prove(&call, method, &bearer).await?;
    // The platform may have taken its time: what was changed meanwhile counts.
    let view = call.committed_view().await?;
    let method = method_of(view.state(), &name)?;
    let granted = tried(&call, &view, method, &proof.fields).into_iter().filter_map(|tried| tried.granted);
    let mut nodes: Vec<_> = granted
        .filter_map(|granted| match granted {
            Granted::Node(identity) => Some(identity.node),
            Granted::Service(_) | Granted::Role(..) | Granted::Policy(..) => None,
        })
        .collect();
    nodes.sort();
    nodes.dedup();
    match nodes.as_slice() {
        [node] => {
            log::info!(method = name.as_str(), node = node.as_str(), "an agent may join by its platform's word");
            agent_token(&call, node.clone(), JOINED_WITHIN).await
        }
        [] => Err(HttpError::PermissionDenied(format!(
            "no binding rule of the auth method `{name}` lets who has shown this token be a node: an operator makes one with `carrack acl binding-rule create --method {name} --bind-type node --bind-name '${{pod.node}}'`"
        ))),
        [one, other, ..] => Err(HttpError::PermissionDenied(format!(
            "the binding rules of the auth method `{name}` let this token be the nodes {one} and {other}, and an agent is one: delete a rule"
        ))),
    }
}
