//! Admits the sidecar agent of a pod. Any tenant can run one, so servers do not trust it to identify its callers.

use carrack_authority::{
    State,
    access::login::AuthMethod,
    cluster::agent::{Agent, ProvenPod, SIDECAR_META_KEY, pod_agent_name},
    spiffe::Name,
};
use carrack_base::{config::InjectConfig, log};
use carrack_client::acl::LoginRequest;
use carrack_integrations::auth::kubernetes::{
    ReviewedIdentity, account::is_object_name, has_only_audience, settings::Settings, workloads::MESH_LABEL,
};

use super::{
    authenticate, bearer_token, bind_permissions,
    dry_run::evaluate_rules,
    find_method, kubernetes,
    node_pods::ATTESTED,
    parse_method_name,
    pod::local_services,
    verifier::{VerifiedIdentity, map_kubernetes_error},
};
use crate::{
    context::ServerContext,
    service::{ServiceError, Session},
};

#[derive(Debug, thiserror::Error)]
enum PodAgentRefusal {
    #[error(
        "this server admits no pod agents; add the pod's namespace to the servers' inject.namespaces \
         (injector.namespaces in the Helm chart)"
    )]
    Disabled,
    #[error("the auth method `{0}` does not admit pod agents; log in with the servers' inject.auth_method")]
    OtherMethod(Name),
    #[error("the auth method `{0}` cannot identify pods; set inject.auth_method to a method of type kubernetes")]
    NotKubernetes(Name),
    #[error(
        "the Kubernetes namespace `{0}` may not run pod agents; add it to the servers' inject.namespaces \
         (injector.namespaces in the Helm chart)"
    )]
    UnlistedNamespace(String),
    #[error(
        "the Kubernetes namespace `{0}` may not run pod agents; unless it is kube-system or the servers' own \
         namespace, enroll it with `kubectl label namespace {0} {MESH_LABEL}=annotated`"
    )]
    UnlabeledNamespace(String),
    #[error("the token is not bound to a pod; log in with a token that Kubernetes projects into the agent's pod")]
    UnboundToken,
    #[error(
        "the binding rules of the auth method grant the pod {0} no service identity; add a rule with the BindType \
         `service`"
    )]
    NoService(ProvenPod),
    #[error(
        "the agent of the pod {0} may not log in Unix users or other pods; remove its socket.* settings, so that it \
         logs in with the pod's own token"
    )]
    CallerLogin(ProvenPod),
    #[error("the agent was removed or replaced; restart it")]
    Removed,
}

impl From<PodAgentRefusal> for ServiceError {
    fn from(refusal: PodAgentRefusal) -> Self {
        Self::PermissionDenied(refusal.to_string())
    }
}

/// Verifies a pod's credential, and returns the name of its agent together with the pod.
pub async fn bound_pod(session: &dyn Session, request: &LoginRequest) -> Result<(Name, ProvenPod), ServiceError> {
    let method_name = parse_method_name(request.auth_method.as_deref())?;
    let bearer = bearer_token(request.bearer_token.as_ref())?;
    let settings = &session.server().settings.inject;

    let view = session.committed_view().await?;
    let method = find_method(view.state(), &method_name)?;
    check_method(settings, &method_name)?;

    let proof = authenticate(session, method, bearer).await?;
    proof.set_as_actor(session, &method_name);
    let Some(account) = &proof.account else { return Err(PodAgentRefusal::NotKubernetes(method_name).into()) };
    check_enrolled(session.server(), &kubernetes::stored_settings(method)?, &account.namespace).await?;

    let pod = proven_pod(method_name, &account.namespace, &proof)?;
    let agent_name = pod_agent_name(&pod.uid).ok_or(PodAgentRefusal::UnboundToken)?;

    // The call to Kubernetes can be slow, so read the state again to pick up changes made in the meantime.
    let view = session.committed_view().await?;
    require_service(session.server(), view.state(), &pod, &proof)?;

    log::info!(%pod, node = agent_name.as_str(), "authorized a pod's agent to join");
    Ok((agent_name, pod))
}

/// Has Kubernetes review a token. Besides its own audiences, `inject.auth_method` accepts `inject.token_audience` from
/// the pods that may run an agent. Pods with either kind of token therefore keep working.
pub(super) async fn review_token(
    server: &ServerContext,
    method: &Name,
    settings: &Settings,
    bearer: &str,
) -> Result<ReviewedIdentity, ServiceError> {
    let kubernetes = &server.login.kubernetes;
    let map_error = |error| map_kubernetes_error(method, &error);

    let Some(audience) = injected_audience(&server.settings.inject, method, settings, bearer) else {
        return kubernetes.authenticate(method, settings, bearer).await.map_err(map_error);
    };
    let with_audience = Settings { audiences: vec![audience.into()], ..settings.clone() };
    let reviewed = kubernetes.authenticate(method, &with_audience, bearer).await.map_err(map_error)?;

    let pod_uid = &reviewed.bound_pod.pod_uid;
    if pod_uid.is_empty() {
        return Err(PodAgentRefusal::UnboundToken.into());
    }

    // A running pod keeps its login after its namespace has left the mesh.
    let has_agent = server.replica.state().state.cluster().agent_of_pod(method, pod_uid).is_some();
    if !has_agent {
        check_enrolled(server, settings, &reviewed.account.namespace).await?;
    }
    Ok(reviewed)
}

/// Refuses a namespace that is neither listed nor labeled. `settings` are those of `inject.auth_method`.
async fn check_enrolled(server: &ServerContext, settings: &Settings, namespace: &str) -> Result<(), ServiceError> {
    let inject = &server.settings.inject;
    if inject.namespaces.contains(namespace) {
        return Ok(());
    }
    if !inject.enrolls_by_label {
        return Err(PodAgentRefusal::UnlistedNamespace(namespace.into()).into());
    }

    let is_labeled = server.login.kubernetes.is_enrolled_by_label(&inject.auth_method, settings, namespace).await;
    if !is_labeled.map_err(|error| map_kubernetes_error(&inject.auth_method, &error))? {
        return Err(PodAgentRefusal::UnlabeledNamespace(namespace.into()).into());
    }
    Ok(())
}

/// Returns `inject.token_audience` if the token needs it. The claim is unverified, so it only selects the review.
fn injected_audience<'a>(
    inject: &'a InjectConfig,
    method: &Name,
    settings: &Settings,
    bearer: &str,
) -> Option<&'a str> {
    let audience = inject.token_audience.as_ref()?;
    if inject.auth_method != *method || settings.audiences.contains(audience) {
        return None;
    }
    has_only_audience(bearer, audience).then_some(audience)
}

fn check_method(settings: &InjectConfig, method: &Name) -> Result<(), PodAgentRefusal> {
    if !settings.admits_pod_agents() {
        return Err(PodAgentRefusal::Disabled);
    }
    if settings.auth_method != *method {
        return Err(PodAgentRefusal::OtherMethod(method.clone()));
    }
    Ok(())
}

fn proven_pod(method: Name, namespace: &str, proof: &VerifiedIdentity) -> Result<ProvenPod, PodAgentRefusal> {
    let pod_field = |field: &str| {
        let value = proof.fields["pod"][field].as_str().filter(|value| is_object_name(value));
        value.map(str::to_owned).ok_or(PodAgentRefusal::UnboundToken)
    };
    Ok(ProvenPod { method, namespace: namespace.into(), name: pod_field("name")?, uid: pod_field("uid")? })
}

fn require_service(
    server: &ServerContext,
    state: &State,
    pod: &ProvenPod,
    proof: &VerifiedIdentity,
) -> Result<(), ServiceError> {
    let method = find_method(state, &pod.method)?;
    let evaluated = evaluate_rules(server, state, method, &proof.fields);
    let (token, _) = bind_permissions(state, method, proof, &evaluated, None)?;

    if local_services(state, &token, &server.identity.datacenter).is_empty() {
        return Err(PodAgentRefusal::NoService(pod.clone()).into());
    }
    Ok(())
}

/// Refuses an agent that may not identify its callers. A removed key has no pod either, so it is refused first.
pub fn require_host_agent(state: &State, agent: &Agent) -> Result<(), ServiceError> {
    state.cluster().agent_by_key(&agent.public_key).ok_or(PodAgentRefusal::Removed)?;

    let Some(pod) = state.cluster().proven_pod(&agent.public_key) else { return Ok(()) };
    Err(PodAgentRefusal::CallerLogin(ProvenPod::clone(pod)).into())
}

/// Returns the pod agent whose removal must delete the token of this login.
pub(super) fn owning_agent(state: &State, method: &AuthMethod, proof: &VerifiedIdentity) -> Option<Name> {
    // An attested login belongs to the agent of the pod's node.
    let uid = proof.fields["pod"]["uid"].as_str().filter(|_| proof.fields[ATTESTED] != true)?;
    state.cluster().agent_of_pod(&method.name, uid).map(|agent| agent.node.clone())
}

/// Refuses the login of a sidecar whose agent was removed. Kubernetes accepts a deleted pod's credential for several
/// seconds, and no later removal would delete the new token.
pub(super) fn check_sidecar_login(
    state: &State,
    method: &AuthMethod,
    proof: &VerifiedIdentity,
    request: &LoginRequest,
) -> Result<(), ServiceError> {
    if request.meta.contains_key(SIDECAR_META_KEY) && owning_agent(state, method, proof).is_none() {
        return Err(PodAgentRefusal::Removed.into());
    }
    Ok(())
}
