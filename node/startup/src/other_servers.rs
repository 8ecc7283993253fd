//! Probes the servers in `--server-address` before a start that could split a datacenter into two clusters.

use std::{io, sync::Arc, time::Duration};

use carrack_authority::x509::ServerId;
use carrack_base::{
    config::Config,
    data_directory::NodeIdentity,
    log,
    network::Network,
    tls::{any_server::probe_unverified_server_id, clock::TlsClock},
};
use carrack_ports::error_chain::format_chain;
use carrack_raft::{OpenError, SurvivorError};
use futures::future::join_all;
use tokio::time::sleep;

use super::start_error::StartError;

/// The delay before all addresses are probed again.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Waits until every configured address has responded, and fails if one of them is a server of this datacenter. A
/// server that is always started with `--bootstrap` must not create a second CA after it loses its volume.
pub(super) async fn ensure_no_existing_datacenter(
    config: &Config,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> Result<(), StartError> {
    loop {
        let mut unreachable = Vec::new();
        for (address, response) in probe_servers(config, network, clock).await {
            match response {
                Ok(ServerId { node, datacenter, .. }) if datacenter == config.datacenter => {
                    return Err(StartError::DatacenterExists { address, server: node, datacenter });
                }
                Ok(_) => {}
                Err(error) => unreachable.push(format!("{address}: {}", format_chain(&error))),
            }
        }

        if unreachable.is_empty() {
            return Ok(());
        }

        log::warn!(
            silent = unreachable.join("; "),
            "not bootstrapping yet: the data directory is empty, and a server in `--server-address` is unreachable. \
             If the datacenter already exists, this server has lost its volume and must not create a second CA. To \
             create a new datacenter, start without `--server-address`"
        );
        sleep(PROBE_INTERVAL).await;
    }
}

/// Fails if another server of this cluster responds at a configured address. Such a server has moved, so the addresses
/// in the log do not reach it. Unreachable addresses are expected, because this server is recovering as the only
/// survivor.
pub(super) async fn ensure_no_other_survivors(
    identity: &NodeIdentity,
    config: &Config,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> Result<(), StartError> {
    for (address, response) in probe_servers(config, network, clock).await {
        if let Ok(ServerId { cluster, node, .. }) = response
            && cluster == identity.cluster
            && node != identity.node
        {
            return Err(OpenError::Survivor(SurvivorError::PeerReachable { node, address }).into());
        }
    }
    Ok(())
}

async fn probe_servers(
    config: &Config,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> Vec<(String, io::Result<ServerId>)> {
    // Skip this server's own address, because all servers may share one list.
    let others = config.server_addresses.iter().filter(|address| **address != config.advertise.grpc);
    let probes = others.map(ToString::to_string).map(|address| async {
        let response = probe_unverified_server_id(&**network, clock, &address).await;
        (address, response)
    });
    join_all(probes).await
}
