//! A Consul server with ACLs and a service mesh, and Consul's built-in proxy.

use std::{net::SocketAddr, path::PathBuf, process::Command};

use anyhow::{Error, ensure};
use carrack_tests::{
    cluster::Cluster, command::CommandResult, http::Http, json::text, ports::free_address, processes::ServerProcesses,
    program,
};
use serde_json::{Value, json};

pub(super) const MANAGEMENT: &str = "6f1f4c1e-52a7-4a53-9d0c-3b1f0c7a9e11";

pub(crate) fn program() -> PathBuf {
    program::find("consul", "consul=1.7.3").expect("failed to install Consul")
}

pub(super) fn send(client: &Http, method: &str, path: &str, body: &Value) -> Value {
    let response =
        client.send(method, path, Some(body).filter(|body| !body.is_null())).expect("the server did not respond");
    assert_eq!(response.status, 200, "{method} {path}: {}", response.body);
    if response.body.is_empty() { Value::Null } else { response.json() }
}

/// Starts `consul connect proxy` against a Consul agent or a carrack agent.
pub(super) fn proxy(agent: SocketAddr, token: &str, service: &str, flags: &[&str]) -> ServerProcesses {
    let mut process = ServerProcesses::new().expect("failed to create a directory");
    let common = ["connect", "proxy", "-http-addr", &agent.to_string(), "-token", token, "-service", service];
    process.spawn(&program(), &[&common, flags].concat()).expect("failed to start Consul's proxy");
    process
}

pub(crate) struct Consul {
    pub(crate) address: SocketAddr,
    pub(super) gossip: SocketAddr,
    pub(crate) client: Http,
    pub(super) trust_domain: String,
    _process: ServerProcesses,
}

impl Consul {
    /// Starts a Consul server with these `connect` settings, and waits for its CA.
    pub(crate) fn start(mut connect: Value) -> Self {
        connect["enabled"] = true.into();
        Self::start_with(&json!({ "connect": connect }))
    }

    /// Starts a Consul agent, by default a server with ACLs and a service mesh. Each key of `settings` replaces a
    /// top-level setting, and a key `ports.NAME` sets one port.
    pub(super) fn start_with(settings: &Value) -> Self {
        let mut process = ServerProcesses::new().expect("failed to create a directory");
        let [address, gossip, raft] = [(); 3].map(|()| free_address());
        let started = process.start(&program(), &["agent", "-config-file"], |data| {
            let mut config = json!({
                "server": true, "bootstrap_expect": 1, "node_name": "consul", "primary_datacenter": "dc1",
                "data_dir": data, "bind_addr": "127.0.0.1", "disable_update_check": true,
                "ports": { "http": address.port(), "serf_lan": gossip.port(), "server": raft.port(), "serf_wan": -1, "dns": -1 },
                "performance": { "raft_multiplier": 1 },
                "acl": { "enabled": true, "default_policy": "deny", "tokens": { "master": MANAGEMENT, "agent": MANAGEMENT } },
                "connect": { "enabled": true },
            });
            for (name, value) in settings.as_object().expect("the Consul settings are not a JSON object") {
                match name.strip_prefix("ports.") {
                    Some(port) => config["ports"][port] = value.clone(),
                    None => config[name] = value.clone(),
                }
            }
            config
        });
        started.expect("failed to start Consul");

        let client = Http::new(address).with_token(MANAGEMENT);
        let trust_domain = process.retry(|| {
            let read = |path| client.read(path).map_err(Error::msg);
            if settings["acl"].is_null() {
                read("/v1/acl/policies")?;
            }
            let roots = read("/v1/connect/ca/roots")?;
            ensure!(
                roots["Roots"][0].is_object() && read("/v1/catalog/nodes")?[0].is_object(),
                "Consul is not initialized"
            );
            Ok(text(&roots["TrustDomain"]).to_owned())
        });

        Self {
            address,
            gossip,
            client,
            trust_domain: trust_domain.expect("Consul did not become ready"),
            _process: process,
        }
    }

    pub(super) fn put(&self, path: &str, body: Value) -> Value {
        send(&self.client, "PUT", &format!("/v1/{path}"), &body)
    }

    /// Creates a token, and returns its secret.
    pub(super) fn token(&self, body: Value) -> String {
        text(&self.put("acl/token", body)["SecretID"]).to_owned()
    }

    /// Creates an intention, and returns its ID.
    pub(super) fn intention(&self, source: &str, destination: &str, action: &str) -> String {
        let body =
            json!({ "SourceName": source, "DestinationName": destination, "Action": action, "SourceType": "consul" });
        text(&send(&self.client, "POST", "/v1/connect/intentions", &body)["ID"]).to_owned()
    }

    /// Makes `proxy` the only address of the service `db` in the catalog.
    pub(super) fn register_db(&self, proxy: SocketAddr) {
        let service = json!({ "Service": "db", "Port": proxy.port(), "Connect": { "Native": true } });
        self.put("catalog/register", json!({ "Node": "host", "Address": "127.0.0.1", "Service": service }));
    }

    pub(crate) fn form_carrack(&self, size: usize) -> Cluster {
        Cluster::builder(size).flags(&["--trust-domain", &self.trust_domain]).form()
    }

    pub(crate) fn import_snapshot(&self, cluster: &Cluster, flags: &[&str]) -> CommandResult {
        let directory = tempfile::tempdir().expect("failed to create a directory");
        let file = directory.path().join("consul.snap").display().to_string();
        let save = ["snapshot", "save", "-http-addr", &self.address.to_string(), "-token", MANAGEMENT, &file];
        let saved =
            Command::new(program()).env_clear().args(save).output().expect("failed to run `consul snapshot save`");
        assert!(saved.status.success(), "{saved:?}");

        let import = ["import", "consul", "--snapshot", &file, "--default-policy", "deny", "--format", "json"];
        let newest = cluster.servers.last().expect("the datacenter has no server");
        newest.carrack(&cluster.token, &[&import, flags].concat())
    }

    pub(super) fn import_live(&self, cluster: &Cluster) -> Value {
        let from = self.address.to_string();
        cluster
            .carrack(&["import", "consul", "--from", &from, "--consul-token", MANAGEMENT, "--format", "json"])
            .expect_json()
    }
}
