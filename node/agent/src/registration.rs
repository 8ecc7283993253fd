//! Checks at startup whether the servers still accept an agent's key.

use std::{sync::Arc, time::Duration};

use carrack_base::{
    grpc_client::connect,
    network::Network,
    tls::{
        client::{ClientDialer, ServerRoots},
        clock::TlsClock,
        identity::ServerIdentity,
    },
};
use carrack_ports::{BoxedStream, error_chain::format_chain};
use carrack_proto::agent::{Traffic, agents_client::AgentsClient};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::data_directory::ServerContacts;

/// Timeout of the probe, which limits how long unreachable servers delay startup.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns `true` if at least one server rejects the agent's key and none accepts it. Unreachable servers are ignored.
pub async fn is_rejected(
    contacts: &ServerContacts,
    identity: &Arc<ServerIdentity>,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> bool {
    let probe = async |server: &String| {
        let roots =
            ServerRoots::from_bundle(&contacts.server_roots).map_err(|error| Status::internal(format_chain(&error)))?;
        let dialer = ClientDialer::with_client_identity(network.clone(), roots, clock, identity.clone());
        let address = server.clone();
        let dial = move || {
            let dialer = dialer.clone();
            let address = address.clone();
            async move { dialer.dial(&address).await.map(|stream| Box::new(stream) as BoxedStream) }
        };

        let channel =
            connect(|endpoint| endpoint, dial).await.map_err(|error| Status::unavailable(format_chain(&error)))?;
        // An empty traffic report is authenticated like every other call, and changes nothing.
        AgentsClient::new(channel).report(Traffic::default()).await
    };

    let mut probes: FuturesUnordered<_> =
        contacts.servers.iter().map(|server| timeout(PROBE_TIMEOUT, probe(server))).collect();
    let mut is_rejected = false;
    while let Some(response) = probes.next().await {
        match response {
            Ok(Ok(_)) => return false,
            Ok(Err(status)) if status.code() == Code::PermissionDenied => is_rejected = true,
            // Once running, the agent retries these servers and reports their errors.
            Ok(Err(_)) | Err(_) => {}
        }
    }
    is_rejected
}
