//! A server that is started with `--bootstrap` each time, and whose volume was lost, must not begin a second CA. Where it is told of other
//! servers it asks them first, and takes silence for no answer.

use std::{sync::Arc, time::Duration};

use carrack_host::{
    config::Config,
    log,
    network::Network,
    tls::{any_server::who_answers, clock::TlsClock},
};
use carrack_raft::error_chain::chain_of;
use futures::future::join_all;
use tokio::time::sleep;

use super::start_error::StartError;

/// The pause before all addresses are asked again.
const ASK_AGAIN: Duration = Duration::from_secs(10);

/// Ends when every configured address has answered, and none of them as a server of this datacenter.
pub(super) async fn rule_out(config: &Config, network: &Arc<dyn Network>, clock: &TlsClock) -> Result<(), StartError> {
    // One list may be given to all servers.
    let others = config.server_addresses.iter().filter(|address| **address != config.advertise.grpc);
    let others: Vec<String> = others.map(ToString::to_string).collect();
    loop {
        let asked = others.iter().map(|address| who_answers(&**network, clock, address));
        let mut silent = Vec::new();
        for (address, answer) in others.iter().zip(join_all(asked).await) {
            match answer {
                Ok(server) if server.datacenter == config.datacenter => {
                    let (address, datacenter) = (address.clone(), server.datacenter);
                    return Err(StartError::DatacenterExists { address, server: server.node, datacenter });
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
