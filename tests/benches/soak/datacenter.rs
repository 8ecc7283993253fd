//! Starts the processes that run throughout the soak test: three servers and one agent.

use std::{fs, path::Path};

use anyhow::Error;
use carrack_tests::{agent::Agent, cluster::Cluster, http::Http, platform::Platform, wait};
use serde_json::json;
use tempfile::TempDir;

use crate::issuing::{put, text};

/// The lifetime of tokens and certificates. It is the minimum for a token.
pub(super) const TTL: &str = "1m";
pub(super) const AUTH_METHOD: &str = "platform";
pub(super) const SERVICE: &str = "web";
pub(super) const DNS_NAME: &str = "web.internal";

const SERVER_FLAGS: [&str; 5] = [
    "--leaf-cert-ttl=1h",
    "--audit-min-age=0s",
    // Each third of a short run needs several snapshots.
    "--raft-snapshot-threshold=500",
    // The churn retries nothing, so a stalled machine must not cause an election.
    "--raft-election-timeout-min=5s",
    "--raft-election-timeout-max=10s",
];

pub(super) struct Datacenter {
    pub(super) cluster: Cluster,
    pub(super) agent: Agent,
    /// A client of the agent, with the management token.
    pub(super) agent_client: Http,
    pub(super) platform: Platform,
    pub(super) trust_domain: String,
    operators: Vec<Http>,
    _agent_directory: TempDir,
}

impl Datacenter {
    pub(super) fn start(audit_size_max: &str) -> anyhow::Result<Self> {
        let cluster =
            Cluster::builder(3).flags(&[&SERVER_FLAGS[..], &["--audit-size-max", audit_size_max]].concat()).form();
        let operators = Vec::from_iter(cluster.servers.iter().map(|server| server.client().with_token(&cluster.token)));
        let trust_domain = text(&cluster.any().status(&cluster.token).map_err(Error::msg)?, "/TrustDomain")?;
        put(&operators[0], "/v1/carrack/service-names", &json!({ "Service": SERVICE, "Add": [DNS_NAME] }))?;

        let platform = Platform::new();
        let mut method = platform.method(AUTH_METHOD, &["name"]);
        method["MaxTokenTTL"] = TTL.into();
        let rule = json!({ "AuthMethod": AUTH_METHOD, "BindType": "service", "BindName": "${value.name}" });
        put(&operators[0], "/v1/acl/auth-method", &method)?;
        put(&operators[0], "/v1/acl/binding-rule", &rule)?;

        let directory = tempfile::tempdir()?;
        let agent = start_subscribing_agent(&cluster, "resident", directory.path())?;
        let agent_client = agent.client().with_token(&cluster.token);

        Ok(Self { cluster, agent, agent_client, platform, trust_domain, operators, _agent_directory: directory })
    }

    /// Returns a client with the management token. Consecutive rounds use different servers.
    pub(super) fn operator(&self, round: u32) -> &Http {
        &self.operators[round as usize % self.operators.len()]
    }
}

/// Starts an agent that writes certificate files with CRLs, and waits until it is a CRL subscriber.
pub(super) fn start_subscribing_agent(cluster: &Cluster, node: &str, directory: &Path) -> anyhow::Result<Agent> {
    let token = directory.join("token");
    let config = directory.join("config");
    let files = directory.join("files");

    let table = format!("[[files]]\nservice = 'db'\ndirectory = {files:?}\ntoken_file = {token:?}\ncrl = true\n");
    fs::write(&token, &cluster.token)?;
    fs::write(&config, table)?;

    let mut agent = Agent::new(node, directory);
    agent.flags = vec![format!("--config={}", config.display())];
    agent.start(Some(&cluster.agent_token(node)));

    agent.wait_until_ready();
    wait::until("the agent to write the CRLs", || fs::metadata(files.join("crl.pem")).map_err(|_| agent.log()));
    Ok(agent)
}
