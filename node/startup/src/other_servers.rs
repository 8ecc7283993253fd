//! Probes the servers in `--server-address` before a start that could split a datacenter into two clusters.

use std::{io, sync::Arc, time::Duration};

use carrack_authority::x509::ServerId;
use carrack_base::{
    config::Config,
    data_directory::NodeIdentity,
    log,
    network::Network,
    tls::{any_server::who_answers, clock::TlsClock},
};
use carrack_raft::{OpenError, SurvivorError, error_chain::chain_of};
use futures::future::join_all;
use tokio::time::sleep;

use super::start_error::StartError;

/// The delay before all addresses are probed again.
const ASK_AGAIN: Duration = Duration::from_secs(10);

/// Waits until every configured address has responded, and fails if one of them is a server of this datacenter. A
/// server that is always started with `--bootstrap` must not create a second CA after it loses its volume.
pub(super) async fn rule_out_datacenter(
    config: &Config,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> Result<(), StartError> {
    loop {
        let mut silent = Vec::new();
        for (address, answer) in ask(config, network, clock).await {
            match answer {
                Ok(ServerId { node, datacenter, .. }) if datacenter == config.datacenter => {
                    return Err(StartError::DatacenterExists { address, server: node, datacenter });
                }
                Ok(_) => {}
                Err(error) => silent.push(format!("{address}: {}", chain_of(&error))),
            }
        }
        if silent.is_empty() {
            return Ok(());
        }
        log::warn!(
            silent = silent.join("; "),
            "not bootstrapping yet: the data directory is empty, and a server in `--server-address` is unreachable. If the datacenter already exists, this server has lost its volume and must not create a second CA. To create a new datacenter, start without `--server-address`"
        );
        sleep(ASK_AGAIN).await;
    }
}

/// Fails if another server of this cluster responds at a configured address. Such a server has moved, so the addresses
/// in the log do not reach it. Unreachable addresses are expected, because this server is recovering as the only
/// survivor.
pub(super) async fn rule_out_survivors(
    me: &NodeIdentity,
    config: &Config,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> Result<(), StartError> {
    for (address, answer) in ask(config, network, clock).await {
        if let Ok(ServerId { cluster, node, .. }) = answer
            && cluster == me.cluster
            && node != me.node
        {
            return Err(OpenError::Survivor(SurvivorError::Answers { node, address }).into());
        }
    }
    Ok(())
}

async fn ask(config: &Config, network: &Arc<dyn Network>, clock: &TlsClock) -> Vec<(String, io::Result<ServerId>)> {
    // Skip this server's own address, because all servers may share one list.
    let others = config.server_addresses.iter().filter(|address| **address != config.advertise.grpc);
    let asked = others.map(ToString::to_string).map(|address| async {
        let answer = who_answers(&**network, clock, &address).await;
        (address, answer)
    });
    join_all(asked).await
}
