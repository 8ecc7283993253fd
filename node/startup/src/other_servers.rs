//! Asks the servers of `--server-address` before a start that would make two datacenters of one.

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

/// The pause before all addresses are asked again.
const ASK_AGAIN: Duration = Duration::from_secs(10);

/// Ends when every configured address has answered, and none of them as a server of this datacenter: a server that is started with
/// `--bootstrap` each time, and whose volume was lost, must not begin a second CA.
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
            "nothing begins yet: the data directory is empty, and a server of `--server-address` does not answer. If the datacenter exists, its \
             volume was lost here, and a second CA must not begin. For a new datacenter start without `--server-address`"
        );
        sleep(ASK_AGAIN).await;
    }
}

/// Fails if another server of this one's cluster answers at a configured address: it has moved, and the log's addresses do not lead to it.
/// Silence is what a server that goes on alone expects.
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
    // One list may be given to all servers.
    let others = config.server_addresses.iter().filter(|address| **address != config.advertise.grpc);
    let asked = others.map(ToString::to_string).map(|address| async {
        let answer = who_answers(&**network, clock, &address).await;
        (address, answer)
    });
    join_all(asked).await
}
