//! Lets agents join through a Kubernetes login, which proves their nodes.

use serde_json::{Value, json};

use super::Operator;
use crate::{
    workloads::agent::pods::node_of,
    world::{
        agent::{AgentHost, NODE_AUTH_METHOD},
        kubernetes::{AUDIENCE, Kubernetes, NAMESPACE},
    },
};

const AGENT_ACCOUNT: &str = "agent";

impl Operator {
    /// Creates the service accounts, and an auth method that names each agent after its pod.
    pub(super) async fn create_node_auth_method(&mut self, datacenter: usize) -> Result<(), String> {
        let shared = self.shared.clone();
        let deadline = self.job_deadline();
        let services = Vec::from_iter(shared.workload_record().service_tokens.keys().cloned());
        for account in services.iter().map(String::as_str).chain([AGENT_ACCOUNT]) {
            shared.kubernetes.create_account(datacenter, account, shared.clock.micros());
        }

        let config = json!({
            "Host": Kubernetes::url(datacenter),
            "ServiceAccountJWT": shared.kubernetes.sign(datacenter, "reviewer", AUDIENCE),
            "NodeAgentAccounts": [format!("{NAMESPACE}/{AGENT_ACCOUNT}")],
        });
        let method = json!({ "Name": NODE_AUTH_METHOD, "Type": "kubernetes", "Config": config });
        self.retry_until_success(datacenter, deadline, "PUT", "/v1/acl/auth-method", Some(method)).await?;

        for (operator, kind, name) in [("==", "node", "${pod.name}"), ("!=", "service", "${serviceaccount.name}")] {
            let selector = format!("serviceaccount.name {operator} {AGENT_ACCOUNT}");
            let rule =
                json!({ "AuthMethod": NODE_AUTH_METHOD, "BindType": kind, "BindName": name, "Selector": selector });
            self.retry_until_success(datacenter, deadline, "PUT", "/v1/acl/binding-rule", Some(rule)).await?;
        }
        Ok(())
    }

    /// Schedules the agent's pod, and returns the body of its login request.
    pub(super) fn agent_login(&self, agent: &AgentHost) -> Value {
        let kubernetes = &self.shared.kubernetes;
        kubernetes.schedule_pod(agent.datacenter, &agent.name, AGENT_ACCOUNT, &node_of(agent));
        let token = kubernetes.sign_for_pod(agent.datacenter, AGENT_ACCOUNT, AUDIENCE, Some(&agent.name));
        json!({ "AuthMethod": NODE_AUTH_METHOD, "BearerToken": token })
    }
}
