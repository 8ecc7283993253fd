//! Starts Vault or OpenBao on Raft storage, with a P-256 PKI engine that stores each certificate and creates no leases.
//! Neither product has a rate limit or an audit device by default.

use std::{path::Path, sync::Arc};

use anyhow::{Error, ensure};
use carrack_tests::{http::Http, ports::free_address, processes::ServerProcesses};
use rcgen::KeyPair;
use serde_json::{Value, json};

use super::{CSR, CSRS, Deployment, NEW_KEY, SERVERS, csr, new_spiffe_id};
use crate::{
    http_load::request_with_header,
    issuing::{Workload, put, text},
};

const TOKEN_HEADER: &str = "X-Vault-Token";

pub(super) fn start(program: &Path) -> anyhow::Result<Deployment> {
    let mut servers = ServerProcesses::new()?;
    let addresses = [(); SERVERS].map(|()| free_address());
    for (number, address) in addresses.iter().enumerate() {
        let cluster_address = free_address();
        servers.start(program, &["server", "-config"], |data| {
            json!({
                "storage": { "raft": { "path": data, "node_id": number.to_string(), "performance_multiplier": "1" } },
                "listener": { "tcp": { "address": address, "cluster_address": cluster_address, "tls_disable": true } },
                "api_addr": format!("http://{address}"),
                "cluster_addr": format!("https://{cluster_address}"),
                "disable_mlock": true,
                "log_level": "warn",
            })
        })?;
    }

    let leader = Http::new(addresses[0]);
    let keys = servers.retry(|| put(&leader, "/v1/sys/init", &json!({ "secret_shares": 1, "secret_threshold": 1 })))?;
    let unseal = json!({ "key": text(&keys, "/keys/0")? });
    put(&leader, "/v1/sys/unseal", &unseal)?;
    let operator = leader.with_header(TOKEN_HEADER, &text(&keys, "/root_token")?);
    let autopilot = json!({ "server_stabilization_time": "1s" });
    servers.retry(|| put(&operator, "/v1/sys/storage/raft/autopilot/configuration", &autopilot))?;

    let join = json!({ "leader_api_addr": format!("http://{}", addresses[0]) });
    for standby in addresses[1..].iter().copied().map(Http::new) {
        servers.retry(|| put(&standby, "/v1/sys/storage/raft/join", &join))?;
        put(&standby, "/v1/sys/unseal", &unseal)?;
    }
    servers.retry(|| {
        let raft = operator.read("/v1/sys/storage/raft/configuration").map_err(Error::msg)?;
        let members = raft["data"]["config"]["servers"].as_array().into_iter().flatten();
        ensure!(members.filter(|member| member["voter"] == true).count() == SERVERS, "too few voters: {raft}");
        Ok(())
    })?;

    let token = configure_pki(&operator)?;
    let encode = move |path, body: Value| request_with_header("PUT", path, (TOKEN_HEADER, &token), &body.to_string());
    let csrs = (0..CSRS).map(|_| {
        let pem = csr(&new_spiffe_id(), &KeyPair::generate()?)?.pem()?;
        Ok(encode("/v1/pki/sign/bench", json!({ "csr": pem })))
    });
    let csrs = csrs.collect::<anyhow::Result<Vec<_>>>()?;

    // Vault's standby servers forward every write, so the active server is the fastest target.
    let workload = |requests| Workload { addresses: vec![addresses[0]], requests };
    let issue = workload(Arc::new(move |_| encode("/v1/pki/issue/bench", json!({ "uri_sans": new_spiffe_id() }))));
    let sign = workload(Arc::new(move |number| csrs[number % CSRS].clone()));

    Ok(Deployment {
        processes: servers.ids(),
        loads: vec![(NEW_KEY, Box::new(issue)), (CSR, Box::new(sign))],
        rotation_clients: None,
        _servers: Box::new(servers),
    })
}

/// Creates the CA and its role, and returns a token that may use them.
fn configure_pki(operator: &Http) -> anyhow::Result<String> {
    put(operator, "/v1/sys/mounts/pki", &json!({ "type": "pki" }))?;
    let root = json!({ "common_name": "bench", "key_type": "ec", "key_bits": 256, "ttl": "720h" });
    put(operator, "/v1/pki/root/generate/internal", &root)?;

    let role = json!({
        "key_type": "ec",
        "key_bits": 256,
        "ttl": "72h",
        "require_cn": false,
        "allowed_uri_sans": "spiffe://*",
        "no_store": false,
        "generate_lease": false,
    });
    put(operator, "/v1/pki/roles/bench", &role)?;

    put(operator, "/v1/sys/policies/acl/bench", &json!({ "policy": r#"path "pki/*" { capabilities = ["update"] }"# }))?;
    text(&put(operator, "/v1/auth/token/create", &json!({ "policies": ["bench"] }))?, "/auth/client_token")
}
