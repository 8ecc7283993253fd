//! Logs in a pod that has connected to its node's agent. The agent reports only the pod's UID. The API server supplies
//! the service account, and must place the pod on the node that the agent proved at its own login.

use carrack_authority::{
    State,
    access::{acl::AccessorId, login::AuthMethod},
    audit::Actor,
    cluster::agent::{Agent, ProvenNode},
    issuance::{Grant, HolderId, Issuance, ServedPod},
};
use carrack_integrations::auth::kubernetes::{KUBERNETES, KubernetesError, node_pods::PodKey, settings::Settings};
use serde_json::{Map, Value};
use uuid::Uuid;

use super::{
    LoginScope, create_token, find_method,
    kubernetes::stored_settings,
    parse_method_name, token_description,
    verifier::{VerifiedIdentity, map_kubernetes_error},
};
use crate::service::{ServiceError, Session};

/// The attribute that marks a login through a node's agent. Its token must not outlive the pod.
pub(super) const ATTESTED: &str = "attested";

/// Creates a token for a pod on the node of `agent`, and returns the token's secret.
pub async fn log_in_pod(session: &dyn Session, agent: &Agent, method: &str, uid: &str) -> Result<Uuid, ServiceError> {
    let name = parse_method_name(Some(method))?;
    session.trail().set_actor(Actor::Agent(agent.node.clone()));
    session.trail().set_target("auth-method/{name}", Some(name.to_string()));
    let uid =
        Uuid::try_parse(uid).map_err(|_| ServiceError::Invalid("the pod's UID is not a UUID".into()))?.to_string();

    let view = session.committed_view().await?;
    let (settings, proven) = authorize_agent(view.state(), agent, find_method(view.state(), &name)?)?;
    let node = proven.node.clone();
    let found = session.server().login.kubernetes.identify_pod(&name, &settings, (&node, &uid), session.now()).await;
    let pod = found.map_err(|error| match error {
        KubernetesError::TokenRejected(reason) => {
            ServiceError::PermissionDenied(format!("the auth method `{name}` refuses the pod {uid}: {reason}"))
        }
        error => map_kubernetes_error(&name, &error),
    })?;

    // The calls to Kubernetes can be slow, so read the state again to pick up changes made in the meantime.
    let view = session.committed_view().await?;
    let method = find_method(view.state(), &name)?;
    let (settings, _) = authorize_agent(view.state(), agent, method)?;

    let mut meta = Map::new();
    meta.insert("node".into(), agent.node.as_str().into());
    meta.insert("pod.uid".into(), uid.into());
    pod.account.add_to_meta(&mut meta);
    let mut proof = VerifiedIdentity::from_kubernetes(pod, &settings);
    proof.fields[ATTESTED] = true.into();

    let login = create_token(session, &view, method, proof, token_description(&meta)?, LoginScope::default()).await?;
    Ok(login.secret)
}

/// Checks that the auth method lets this agent log in the pods of a node.
fn authorize_agent<'a>(
    state: &'a State,
    agent: &Agent,
    method: &AuthMethod,
) -> Result<(Settings, &'a ProvenNode), ServiceError> {
    let name = &method.name;
    let agent_name = &agent.node;
    if method.kind != KUBERNETES {
        return Err(ServiceError::Invalid(format!(
            "the auth method `{name}` has type {}; set the agent's socket.pod_auth_method to one of type {KUBERNETES}",
            method.kind
        )));
    }

    let Some(proven) = state.cluster().proven_node(&agent.public_key).filter(|proven| proven.method == *name) else {
        return Err(ServiceError::PermissionDenied(format!(
            "the agent `{agent_name}` has not proved its Kubernetes node to the auth method `{name}`; start it with an \
             empty data directory, `--login {name}` and its pod's own token. In a DaemonSet, delete the agent's pod"
        )));
    };

    let settings = stored_settings(method)?;
    if !settings.node_agent_accounts.contains(&proven.account) {
        return Err(ServiceError::PermissionDenied(format!(
            "the auth method `{name}` does not let the agent `{agent_name}` identify pods; if it is the node's agent, add \
             its service account \"{}\" to NodeAgentAccounts in the auth method's Config",
            proven.account
        )));
    }
    Ok((settings, proven))
}

/// Returns the node and the pod of a token that [`log_in_pod`] created.
pub fn attested_pod(state: &State, token: AccessorId) -> Option<(String, PodKey)> {
    let fields: Value = serde_json::from_str(state.access().acl().login_attributes(token)?).ok()?;
    let text = |group: &str, name: &str| fields[group][name].as_str().map(str::to_owned);
    let namespace = text("serviceaccount", "namespace").filter(|_| fields[ATTESTED] == true)?;
    Some((text("pod", "node")?, PodKey { namespace, name: text("pod", "name")?, uid: text("pod", "uid")? }))
}

/// Returns the pod to record with a leaf, if a node's agent has requested the leaf with that pod's login.
pub fn served_pod(state: &State, issuance: &Issuance) -> Option<ServedPod> {
    let (HolderId::Agent(_), Grant::Token(accessor)) = (&issuance.holder.id, &*issuance.grant) else { return None };

    let (node, PodKey { namespace, name, uid }) = attested_pod(state, *accessor)?;
    let method = state.access().acl().token(*accessor, state.now())?.auth_method.clone()?;
    Some(ServedPod { method, node, namespace, name, uid })
}

/// Returns whether an agent serves a whole Kubernetes node: it has the node's name, or may identify the node's pods.
pub(super) fn is_node_agent(state: &State, agent: &Agent) -> bool {
    let Some(proven) = state.cluster().proven_node(&agent.public_key) else { return false };
    let method = state.access().logins().method(&proven.method);

    proven.node == agent.node.as_str() || method.is_some_and(|method| authorize_agent(state, agent, method).is_ok())
}
