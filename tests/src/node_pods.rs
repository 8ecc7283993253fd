//! Prepares a real Kubernetes API server and a datacenter for agents that identify the pods of their nodes.

use std::fs;

use anyhow::{Context, anyhow, ensure};
use serde_json::{Value, json};

use crate::{
    apiserver::{ADMINISTRATOR, RealApiServer},
    cluster::Cluster,
    http::Http,
    wait,
};

/// The name of the auth method. It names each agent after its pod, and each service after its service account.
pub const METHOD: &str = "k8s";

/// An API server whose namespace `shop` has the service accounts `agent`, `web` and `api`.
pub struct PodCluster {
    pub server: RealApiServer,
    pub administrator: Http,
}

impl PodCluster {
    /// Starts the API server, and creates the auth method with the RBAC manifest that carrack recommends.
    pub fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let server = RealApiServer::start()?;
        let pods = Self { administrator: server.client(ADMINISTRATOR)?, server };

        pods.kubectl("create namespace shop")?;
        for account in ["reviewer", "agent", "web", "api"] {
            pods.kubectl(&format!("create serviceaccount {account}"))?;
        }

        // `carrack status` reports a reviewer token that expires soon.
        let reviewer_token = pods.kubectl("create token reviewer --duration=8760h")?;
        let method = json!({ "Name": METHOD, "Type": "kubernetes", "Config": {
            "Host": pods.server.address.to_string(), "CACert": fs::read_to_string(pods.server.ca())?,
            "ServiceAccountJWT": reviewer_token, "NodeAgentAccounts": ["shop/agent"],
        }});
        let client = cluster.client();
        wait::until("the auth method to be accepted", || {
            let response = client.send("PUT", "/v1/acl/auth-method", Some(&method))?;
            if let Some((_, manifest)) = response.body.split_once("\n\n") {
                pods.server.apply(manifest).map_err(|error| error.to_string())?;
            }
            wait::holds(response.status == 200, || response.body)
        });

        for (kind, name) in [("node", "${pod.name}"), ("service", "${serviceaccount.name}")] {
            let rule = json!({ "AuthMethod": METHOD, "BindType": kind, "BindName": name });
            let response = client.send("PUT", "/v1/acl/binding-rule", Some(&rule)).map_err(|error| anyhow!(error))?;
            ensure!(response.status == 200, "{}", response.body);
        }

        Ok(pods)
    }

    /// Runs `kubectl` in the namespace `shop`.
    pub fn kubectl(&self, command: &str) -> anyhow::Result<String> {
        let arguments = Vec::from_iter(command.split(' ').chain(["--namespace=shop"]));
        Ok(self.server.kubectl(&arguments).map_err(|error| anyhow!(error))?.trim().into())
    }

    /// Lets the servers watch the Pods and Services of the namespace `shop`.
    pub fn allow_watch(&self) -> anyhow::Result<()> {
        self.kubectl("create role watch --verb=list,watch --resource=pods,services")?;
        self.kubectl("create rolebinding watch --role=watch --serviceaccount=shop:reviewer").map(drop)
    }

    /// Creates a pod on a node, and returns its UID.
    pub fn create_pod(&self, name: &str, account: &str, node: &str) -> anyhow::Result<String> {
        let containers = json!([{ "name": "main", "image": "none" }]);
        let spec = json!({ "nodeName": node, "serviceAccountName": account, "containers": containers });
        let pod = json!({ "metadata": { "name": name }, "spec": spec });

        let response = self.administrator.send("POST", "/api/v1/namespaces/shop/pods", Some(&pod));
        let body = response.map_err(|error| anyhow!(error))?.body;
        Ok(serde_json::from_str::<Value>(&body)?["metadata"]["uid"].as_str().context(body)?.into())
    }

    /// Creates an agent's pod on a node, logs in with the pod's token, and returns the agent token.
    pub fn log_in_agent(&self, cluster: &Cluster, name: &str, account: &str, node: &str) -> anyhow::Result<String> {
        self.create_pod(name, account, node)?;
        let token =
            self.kubectl(&format!("create token {account} --bound-object-kind=Pod --bound-object-name={name}"))?;

        let login = json!({ "AuthMethod": METHOD, "BearerToken": token });
        Ok(wait::until("the agent's login", || {
            let response = cluster.any().client().send("POST", "/v1/carrack/agent-login", Some(&login))?;
            wait::holds(response.status == 200, || response.body.clone())?;
            response.json()["Token"].as_str().map(str::to_owned).ok_or(response.body)
        }))
    }
}
