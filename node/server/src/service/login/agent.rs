//! Lets an agent join with a platform credential. If a binding rule grants the agent a node identity, it receives the
//! same one-time join token that an operator would otherwise create.

use carrack_authority::{cluster::agent::ProvenNode, spiffe::Name};
use carrack_base::log;
use carrack_client::acl::LoginRequest;
use carrack_integrations::auth::{binding_rules::BindingGrant, kubernetes::account::is_object_name};

use super::{
    authenticate, bearer_token, dry_run::evaluate_rules, find_method, parse_method_name, verifier::VerifiedIdentity,
};
use crate::service::{ServiceError, Session};

/// Verifies an agent's credential, and returns the node name that the binding rules grant it. Also returns the
/// Kubernetes node that the credential is bound to.
pub async fn bound_node(
    session: &dyn Session,
    request: &LoginRequest,
) -> Result<(Name, Option<ProvenNode>), ServiceError> {
    let name = parse_method_name(request.auth_method.as_deref())?;
    let bearer = bearer_token(request.bearer_token.as_ref())?;

    let view = session.committed_view().await?;
    let method = find_method(view.state(), &name)?;
    let proof = authenticate(session, method, bearer).await?;

    // The call to the platform can be slow, so read the state again to pick up changes made in the meantime.
    let view = session.committed_view().await?;
    let method = find_method(view.state(), &name)?;
    proof.set_as_actor(session, &name);

    let granted = evaluate_rules(session.server(), view.state(), method, &proof.fields)
        .into_iter()
        .filter_map(|evaluated| evaluated.granted);
    let mut nodes: Vec<_> = granted
        .filter_map(|granted| match granted {
            BindingGrant::Node(identity) => Some(identity.node),
            BindingGrant::Service(_) | BindingGrant::Role(..) | BindingGrant::Policy(..) => None,
        })
        .collect();
    nodes.sort();
    nodes.dedup();

    match nodes.as_slice() {
        [node] => {
            view.state().cluster().check_agent_login(node)?;

            log::info!(
                method = name.as_str(),
                node = node.as_str(),
                "authorized an agent to join with its platform credential"
            );
            Ok((node.clone(), proven_node(&name, &proof)))
        }
        [] => Err(ServiceError::PermissionDenied(format!(
            "no binding rule of the auth method `{name}` grants a node name to the agent's token; {}",
            node_rule_advice(&name, &proof)
        ))),
        [one, other, ..] => Err(ServiceError::PermissionDenied(format!(
            "the binding rules of the auth method `{name}` grant this token two node names, {one} and {other}, but \
             an agent can have only one; delete one of the rules"
        ))),
    }
}

fn proven_node(method: &Name, proof: &VerifiedIdentity) -> Option<ProvenNode> {
    let account = proof.account.as_ref()?;
    let node = proof.fields["pod"]["node"].as_str().filter(|node| is_object_name(node))?;
    let account = format!("{}/{}", account.namespace, account.name);
    Some(ProvenNode { method: method.clone(), account, node: node.into() })
}

/// Recommends a binding rule that admits only trusted agents, and gives each a unique name. An agent that joins under a
/// name that is in use displaces the existing agent.
fn node_rule_advice(method: &Name, proof: &VerifiedIdentity) -> String {
    let create = format!("carrack acl binding-rule create --method {method}");
    let Some(account) = &proof.account else {
        return format!(
            "create a binding rule with `{create} --selector SELECTOR --bind-type node --bind-name \
             '${{value.NAME}}'`, where the selector matches only agents and NAME is a mapped claim that is unique \
             to each agent"
        );
    };
    if proof.fields["pod"]["uid"] == "" {
        return "the token is not bound to a pod, so `${pod.uid}` and `${pod.node}` are empty; log in with the token \
             that Kubernetes mounts into the agent's pod"
            .into();
    }

    // An annotation can replace the service account's name with arbitrary text, which does not belong in a shell
    // command.
    let (field, value) = if proof.fields["serviceaccount"]["name"] == account.name {
        ("name", &account.name)
    } else {
        ("uid", &account.uid)
    };
    let selector =
        format!("serviceaccount.namespace == \"{}\" and serviceaccount.{field} == \"{value}\"", account.namespace);
    format!(
        "if this agent is a sidecar, start it with --sidecar, and add `{}` to the servers' inject.namespaces. Only for \
         a trusted DaemonSet, create a binding rule with `{create} --selector '{selector}' --bind-type node \
         --bind-name '${{pod.node}}'`; such an agent can obtain the identities of `unix` binding rules",
        account.namespace
    )
}
