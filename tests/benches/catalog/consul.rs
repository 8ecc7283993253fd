//! Times registrations in Consul, with two client agents and `consul connect proxy`.
//!
//! The other instances are written directly to the catalog. Their nodes run no agent, which favors Consul: its servers
//! have no connections, gossip or watches for them.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use anyhow::{Error, ensure};
use carrack_authority::catalog::{Instance, InstanceKind};
use carrack_tests::{
    http::{Http, runtime},
    ports::free_address,
};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::{AddSample, inventory::Inventory, propagation::Topology};
use crate::{
    issuing::CLIENTS,
    peers::consul::{ConsulCluster, form_cluster},
};

pub(super) fn measure(
    program: &Path,
    inventory: Inventory,
    registrations: u32,
    add: AddSample<'_>,
) -> anyhow::Result<()> {
    let mut cluster = form_cluster(program)?;
    let operator = Http::new(cluster.http[0]).with_token(&cluster.management_token);
    let agents = stream::iter(0..inventory.agents).map(Ok);
    runtime().block_on(agents.try_for_each_concurrent(CLIENTS, |agent| register_host(&operator, inventory, agent)))?;

    let intention = json!({ "SourceName": "api", "DestinationName": "web", "Action": "allow" });
    let response = operator.send("POST", "/v1/connect/intentions", Some(&intention)).map_err(Error::msg)?;
    ensure!(response.status == 200, "cannot create an intention: {}", response.body);

    let web_agent = start_agent(program, &mut cluster, "web-host")?;
    let api_agent = start_agent(program, &mut cluster, "api-host")?;

    let topology = Topology::new()?;
    for sidecar in topology.sidecars() {
        let listen = sidecar.listen.to_string();
        let flags = ["-service", "web", "-listen", &listen, "-service-addr", &sidecar.application.to_string()];
        start_proxy(program, &mut cluster, web_agent, &flags)?;
    }
    let upstream = format!("web:{}", topology.upstream);
    start_proxy(program, &mut cluster, api_agent, &["-service", "api", "-upstream", &upstream])?;

    topology.measure(&Http::new(web_agent).with_token(&cluster.management_token), registrations, add)
}

async fn register_host(operator: &Http, inventory: Inventory, agent: usize) -> anyhow::Result<()> {
    let host = inventory.host(agent)?;
    for instance in &host.instances {
        let body = catalog_registration(&format!("host-{agent}"), host.address, instance);
        let response = operator.send_async("PUT", "/v1/catalog/register", Some(&body)).await.map_err(Error::msg)?;
        ensure!(response.status == 200, "cannot register an instance: {}", response.body);
    }
    Ok(())
}

fn catalog_registration(node: &str, address: Ipv4Addr, instance: &Instance) -> Value {
    let definition = &instance.definition;
    let mut service = json!({
        "ID": definition.id,
        "Service": definition.service.to_string(),
        "Port": definition.port,
        "Tags": definition.tags,
        "Meta": BTreeMap::from_iter(definition.meta.clone()),
    });
    if let InstanceKind::Proxy(target) = &definition.kind {
        let destination = target.service.to_string();
        service["Kind"] = json!("connect-proxy");
        service["Proxy"] = json!({ "DestinationServiceName": destination, "DestinationServiceID": target.instance });
    }

    let checks = instance.checks.iter().map(|check| {
        json!({ "CheckID": check.id, "Name": check.name, "Status": check.status.as_str(), "ServiceID": definition.id })
    });
    json!({ "Node": node, "Address": address, "Service": service, "Checks": Vec::from_iter(checks) })
}

/// Starts a client agent, waits until it can obtain certificates, and returns its HTTP address.
fn start_agent(program: &Path, cluster: &mut ConsulCluster, node: &str) -> anyhow::Result<SocketAddr> {
    let http = free_address();
    cluster.processes.start(program, &["agent", "-config-file"], |data| {
        json!({
            "node_name": node,
            "data_dir": data,
            "bind_addr": "127.0.0.1",
            "ports": { "http": http.port(), "serf_lan": free_address().port(), "dns": -1 },
            "retry_join": cluster.gossip,
            "retry_interval": "1s",
            "disable_update_check": true,
            "log_level": "warn",
            "acl": { "enabled": true, "default_policy": "deny", "tokens": { "agent": cluster.management_token } },
            "connect": { "enabled": true },
        })
    })?;

    let client = Http::new(http).with_token(&cluster.management_token);
    cluster.processes.retry(|| client.read("/v1/agent/connect/ca/leaf/ready").map_err(Error::msg))?;
    Ok(http)
}

fn start_proxy(program: &Path, cluster: &mut ConsulCluster, agent: SocketAddr, flags: &[&str]) -> anyhow::Result<()> {
    let command = ["connect", "proxy", "-http-addr", &agent.to_string(), "-token", &cluster.management_token];
    cluster.processes.spawn(program, &[&command, flags].concat())
}
