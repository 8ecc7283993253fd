//! Starts Consul servers with ACLs and the built-in P-256 CA, without limits on the signing rate or on connections.

use std::{net::SocketAddr, path::Path};

use anyhow::{Context, Error, ensure};
use carrack_tests::{http::Http, ports::free_address, processes::ServerProcesses};
use serde_json::json;

use super::{Deployment, NEW_KEY, SERVERS};
use crate::issuing::{Workload, create_tokens, leaf_requests, put, text};

/// The running servers of a Consul datacenter.
pub(crate) struct ConsulCluster {
    pub(crate) processes: ServerProcesses,
    /// The leader's address is first.
    pub(crate) http: [SocketAddr; SERVERS],
    pub(crate) gossip: [SocketAddr; SERVERS],
    pub(crate) management_token: String,
    /// Tokens with write access to every service.
    service_tokens: Vec<String>,
}

pub(crate) fn form_cluster(program: &Path) -> anyhow::Result<ConsulCluster> {
    let mut servers = ServerProcesses::new()?;
    let [mut http, gossip, raft] = [(); 3].map(|()| [(); SERVERS].map(|()| free_address()));
    for number in 0..SERVERS {
        servers.start(program, &["agent", "-config-file"], |data| {
            json!({
                "server": true,
                "bootstrap_expect": SERVERS,
                "node_name": format!("server-{number}"),
                "data_dir": data,
                "bind_addr": "127.0.0.1",
                // Each server gets its own loopback address. Newer Consul versions listen on a fixed gRPC port, and
                // older ones reject the setting that would change that port.
                "client_addr": format!("127.0.1.{}", number + 1),
                "addresses": { "http": "127.0.0.1" },
                "ports": {
                    "http": http[number].port(),
                    "serf_lan": gossip[number].port(),
                    "server": raft[number].port(),
                    "serf_wan": -1,
                    "dns": -1,
                },
                "retry_join": gossip,
                "retry_interval": "1s",
                "disable_update_check": true,
                "log_level": "warn",
                "performance": { "raft_multiplier": 1 },
                "limits": { "http_max_conns_per_client": 0 },
                "acl": { "enabled": true, "default_policy": "deny" },
                "connect": { "enabled": true, "ca_config": { "csr_max_per_second": 0, "csr_max_concurrent": 0 } },
            })
        })?;
    }

    let first = Http::new(http[0]);
    let management = text(&servers.retry(|| put(&first, "/v1/acl/bootstrap", &json!({})))?, "/SecretID")?;
    let operator = first.with_token(&management);
    let tokens = create_tokens(&operator)?;
    for client in http.map(|address| Http::new(address).with_token(&tokens[0])) {
        servers.retry(|| client.read("/v1/agent/connect/ca/leaf/ready").map_err(Error::msg))?;
    }

    let ca = operator.read("/v1/connect/ca/configuration").map_err(Error::msg)?;
    ensure!(ca["Config"]["CSRMaxPerSecond"] == 0, "Consul's signing rate limit is still enabled: {ca}");

    let leader = operator.read("/v1/status/leader").map_err(Error::msg)?;
    http.swap(0, raft.iter().position(|address| leader == address.to_string()).context("Consul has no leader")?);

    Ok(ConsulCluster { processes: servers, http, gossip, management_token: management, service_tokens: tokens })
}

pub(super) fn start(program: &Path) -> anyhow::Result<Deployment> {
    let ConsulCluster { processes, http, management_token, service_tokens, .. } = form_cluster(program)?;
    let workload = Workload { addresses: http.into(), requests: leaf_requests(service_tokens) };

    Ok(Deployment {
        processes: processes.ids(),
        loads: vec![(NEW_KEY, Box::new(workload))],
        rotation_clients: Some(http.map(|address| Http::new(address).with_token(&management_token)).into()),
        _servers: Box::new(processes),
    })
}
