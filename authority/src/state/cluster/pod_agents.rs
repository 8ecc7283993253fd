//! Admits pod agents, each of which serves only its own Kubernetes pod. Tenants create pods, so each Kubernetes
//! namespace has a share of the agents and of the unused agent tokens.

use std::{cmp::Reverse, sync::Arc};

use super::{ClusterState, agents::KUBERNETES_NAME_BYTES_MAX};
use crate::{
    access::acl::namespace::reserve,
    cluster::agent::{
        AGENT_TOKENS_MAX, AGENT_TOKENS_PER_NAMESPACE_MAX, AGENT_TOKENS_PER_NAMESPACE_RESERVED,
        AGENT_TOKENS_PER_POD_MAX, Agent, AgentToken, POD_AGENTS_PER_NAMESPACE_MAX, ProvenPod, pod_agent_name,
    },
    id::Digest,
    outcome::{Outcome, Rejection},
    spiffe::Name,
    state::{AccessState, ApplyContext, check},
};

impl ClusterState {
    /// Returns the pod to which the agent with this key is restricted. The result is also `None` for an unknown key.
    pub fn proven_pod(&self, agent_key: &Digest) -> Option<&Arc<ProvenPod>> {
        self.pod_of_agent(self.agent_keys.get(agent_key)?)
    }

    /// Returns the pod to which the agent with this name is restricted.
    pub fn pod_of_agent(&self, node: &Name) -> Option<&Arc<ProvenPod>> {
        self.proven_pods.get(node)
    }

    /// Returns the agent of the pod with this UID in an auth method's cluster.
    pub fn agent_of_pod(&self, method: &Name, uid: &str) -> Option<&Arc<Agent>> {
        let node = pod_agent_name(uid)?;
        let pod = self.pod_of_agent(&node)?;
        self.agent(&node).filter(|_| pod.method == *method)
    }

    /// Returns all pod agents with their pods, ordered by the agent's name.
    pub fn pod_agents(&self) -> impl Iterator<Item = (&Arc<Agent>, &Arc<ProvenPod>)> {
        self.proven_pods.iter().filter_map(|(node, pod)| Some((self.agent(node)?, pod)))
    }

    pub(in crate::state) fn create_agent_token_for_pod(
        &mut self,
        change: &mut ApplyContext,
        access: &AccessState,
        token: &AgentToken,
        pod: &Arc<ProvenPod>,
    ) -> Result<Outcome, Rejection> {
        check_pod(access, &token.node, pod)?;
        if let Some(found) = self.agent_tokens.get(&token.secret) {
            return self.check_repeated_pod_token(found, token, pod);
        }

        self.check_pod_admission(&token.node, Some(pod))?;
        let replaced = self.replaced_pod_token(pod);
        if replaced.is_none() {
            self.check_agent_token_share(&pod.namespace)?;
        }

        self.create_agent_token(change, token)?;
        self.agent_token_pods.insert(token.secret, pod.clone());
        if let Some(secret) = replaced {
            self.delete_one_time_token(change, &secret);
        }
        Ok(Outcome::Done)
    }

    /// Accepts a retried command only if the stored token has the same restriction.
    fn check_repeated_pod_token(
        &self,
        found: &AgentToken,
        token: &AgentToken,
        pod: &Arc<ProvenPod>,
    ) -> Result<Outcome, Rejection> {
        let found_pod = match &found.consumed {
            Some(key) => self.proven_pod(key),
            None => self.agent_token_pods.get(&found.secret),
        };

        if found_pod == Some(pod) && found.expires_at == token.expires_at {
            Ok(Outcome::Done)
        } else {
            Err(Rejection::AlreadyExists { what: "an agent token with this secret".into() })
        }
    }

    /// Returns the unused token that a pod's next one replaces, so that a crash loop cannot use its namespace's share.
    fn replaced_pod_token(&self, pod: &Arc<ProvenPod>) -> Option<Digest> {
        let of_pod = self.agent_token_pods.iter().filter(|(_, other)| *other == pod);
        let mut unused: Vec<_> = of_pod.filter_map(|(secret, _)| self.agent_tokens.get(secret)).collect();

        unused.sort_by_key(|token| Reverse(token.created));
        unused.get(AGENT_TOKENS_PER_POD_MAX - 1).map(|token| token.secret)
    }

    fn check_agent_token_share(&self, namespace: &str) -> Result<(), Rejection> {
        let unused = self.agent_tokens.values().filter(|token| token.consumed.is_none()).count();
        let of_namespace = self.agent_token_pods.values().filter(|pod| pod.namespace == namespace).count();

        let share = if unused < AGENT_TOKENS_MAX / 2 {
            AGENT_TOKENS_PER_NAMESPACE_MAX
        } else {
            AGENT_TOKENS_PER_NAMESPACE_RESERVED
        };
        let what = format!("unused agent tokens of the Kubernetes namespace `{namespace}`");
        check::has_capacity(&what, of_namespace, share)?;

        let what = "unused agent tokens (the rest are reserved for the agents of hosts)";
        check::has_capacity(what, unused, AGENT_TOKENS_MAX - reserve(AGENT_TOKENS_MAX))
    }

    /// Checks that a joining agent has the same restriction as the agent that it replaces, and that a new pod agent is
    /// within its namespace's share. `pod` is `None` for an unrestricted agent.
    pub(super) fn check_pod_admission(&self, node: &Name, pod: Option<&Arc<ProvenPod>>) -> Result<(), Rejection> {
        if self.agents.contains_key(node) {
            let what = match self.pod_of_agent(node) {
                former if former == pod => return Ok(()),
                Some(former) => format!("an agent named `{node}` for the pod {former}"),
                None => format!("an agent named `{node}` that is not a pod agent"),
            };
            return Err(Rejection::AlreadyExists { what });
        }

        let Some(pod) = pod else { return Ok(()) };
        let what = format!("pod agents in the Kubernetes namespace `{}`", pod.namespace);
        check::has_capacity(&what, self.pod_agent_counts.get(&pod.namespace), POD_AGENTS_PER_NAMESPACE_MAX)?;
        self.check_agent_reserve()
    }

    /// Records the pod of an agent. If the agent already has one, keeps it and returns it.
    pub(super) fn restrict_to_pod(&mut self, node: Name, pod: Arc<ProvenPod>) -> Option<Arc<ProvenPod>> {
        if let Some(known) = self.proven_pods.get(&node) {
            return Some(known.clone());
        }

        self.pod_agent_counts.increment(pod.namespace.clone());
        self.proven_pods.insert(node, pod)
    }

    /// Deletes the pod record and the agent tokens of a removed pod agent. An unused token would let it join again.
    pub(super) fn forget_pod_of_agent(&mut self, change: &mut ApplyContext, node: &Name) {
        let Some(pod) = self.proven_pods.remove(node) else { return };
        self.pod_agent_counts.decrement(pod.namespace.clone());

        let of_agent = self.agent_tokens.values().filter(|token| token.node == *node);
        let secrets: Vec<_> = of_agent.map(|token| token.secret).collect();
        for secret in &secrets {
            self.delete_one_time_token(change, secret);
        }
    }
}

fn check_pod(access: &AccessState, node: &Name, pod: &ProvenPod) -> Result<(), Rejection> {
    check::text("the pod's namespace", &pod.namespace, KUBERNETES_NAME_BYTES_MAX)?;
    check::text("the pod's name", &pod.name, KUBERNETES_NAME_BYTES_MAX)?;

    if pod_agent_name(&pod.uid).as_ref() != Some(node) {
        return Err(check::invalid(format!("the pod agent's name `{node}`"), "it must be `pod-` and the pod's UID"));
    }
    if access.logins().method(&pod.method).is_none() {
        return Err(check::not_found(format!("auth method `{}`", pod.method)));
    }
    Ok(())
}
