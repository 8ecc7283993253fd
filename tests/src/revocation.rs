//! Checks that a revocation reaches both of an agent's lists: its `crl.pem`, and the list that `authorize` uses.

use std::{fs, path::Path};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{agent::Agent, cluster::Cluster, http::Http, openssl::openssl, wait};

/// A running agent that writes certificate files with CRLs.
pub struct EnforcingAgent {
    agent: Agent,
    client: Http,
    home: TempDir,
}

impl EnforcingAgent {
    /// Starts `program`, or the build under test, as the agent `node`.
    ///
    /// # Panics
    /// Panics if the process cannot be started.
    #[track_caller]
    pub fn start(cluster: &Cluster, node: &str, program: Option<&Path>) -> Self {
        let home = TempDir::new().expect("failed to create a temporary directory");
        let base = home.path().display();
        let config = format!(
            r#"
            [[files]]
            service = "web"
            directory = "{base}/web"
            token_file = "{base}/token"
            crl = true
            "#
        );
        fs::write(home.path().join("token"), &cluster.token).expect("failed to write the token file");
        fs::write(home.path().join("agent.toml"), config).expect("failed to write the configuration file");

        let mut agent = Agent::new("agent", home.path());
        agent.program = program.map(Path::to_owned);
        agent.flags = vec![format!("--config={base}/agent.toml")];
        agent.start(Some(&cluster.agent_token(node)));

        Self { client: agent.client().with_token(&cluster.token), agent, home }
    }

    /// Returns how often the agent has rebuilt a CRL, has rebuilt the revoked leaves, and has fallen back.
    ///
    /// # Panics
    /// Panics if the agent does not export these metrics.
    #[track_caller]
    pub fn delta_counts(&self) -> [u64; 3] {
        let metrics = self.client.send("GET", "/metrics", None).expect("the HTTP request failed").body;

        ["rebuilt_crl", "rebuilt_revoked_leaves", "mismatch"].map(|outcome| {
            let series = format!("carrack_agent_list_deltas_total{{outcome=\"{outcome}\"}} ");
            let count = metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok());
            count.unwrap_or_else(|| panic!("the metrics have no series {series}"))
        })
    }

    /// Waits until OpenSSL and `authorize` both reject a certificate from [`revoke_new_leaf`] as revoked.
    ///
    /// # Panics
    /// Panics on timeout.
    #[track_caller]
    pub fn wait_until_revoked(&self, leaf: &Value) {
        wait::until("the agent to enforce the revocation", || {
            let result = self.check_authorize(leaf).and_then(|()| self.check_crl_file(leaf));
            result.map_err(|error| format!("{error}\n{}", self.agent.log()))
        });
    }

    fn check_authorize(&self, leaf: &Value) -> Result<(), String> {
        let request =
            json!({ "Target": "db", "ClientCertURI": leaf["ServiceURI"], "ClientCertSerial": leaf["SerialNumber"] });
        let response = self.client.send("POST", "/v1/agent/connect/authorize", Some(&request))?;
        wait::holds(response.status == 200 && response.body.contains("is revoked"), || response.body)
    }

    fn check_crl_file(&self, leaf: &Value) -> Result<(), String> {
        let [roots, crls, chain] =
            ["web/roots.pem", "web/crl.pem", "peer.pem"].map(|name| self.home.path().join(name).display().to_string());
        fs::write(&chain, leaf["CertPEM"].as_str().ok_or("the leaf has no `CertPEM`")?)
            .map_err(|error| error.to_string())?;

        let (_, output) =
            openssl(&["verify", "-crl_check_all", "-CAfile", &roots, "-CRLfile", &crls, "-untrusted", &chain, &chain]);
        wait::holds(output.contains("certificate revoked") && !output.contains("signature failure"), || output)
    }
}

/// Issues a certificate for `service` and revokes it. Returns the leaf endpoint's response.
///
/// # Panics
/// Panics if either step fails.
#[track_caller]
pub fn revoke_new_leaf(cluster: &Cluster, service: &str) -> Value {
    let client = cluster.client();
    let leaf = wait::until("a certificate", || client.read(&format!("/v1/agent/connect/ca/leaf/{service}")));

    let serial = leaf["SerialNumber"].as_str().expect("the leaf has no `SerialNumber`");
    cluster.carrack(&["leaf", "revoke", serial]).expect_output();
    leaf
}
