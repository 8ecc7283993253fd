//! Checks whether the servers still accept an agent's key.

use std::{sync::Arc, time::Duration};

use carrack_base::{
    grpc_client::connect,
    network::Network,
    tls::{
        client::{ClientDialer, ServerRoots},
        clock::TlsClock,
        identity::ServerIdentity,
        peer::PeerRefusal,
    },
};
use carrack_ports::{BoxedStream, error_chain::find_cause};
use carrack_proto::agent::{Traffic, agents_client::AgentsClient};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;
use tonic::Code;

use crate::data_directory::ServerContacts;

/// Timeout of the probe, which limits how long unreachable servers delay startup.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of presenting an agent's key to the servers. If they differ, the later variant applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyStatus {
    /// The server is unreachable, or has failed. A running agent retries it and reports its error.
    Unknown,
    /// The server's certificate does not chain to the server CA that the agent knows.
    UntrustedServer,
    Rejected,
    Accepted,
}

/// Presents the agent's key to all servers concurrently.
pub async fn probe_key(
    contacts: &ServerContacts,
    identity: &Arc<ServerIdentity>,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> KeyStatus {
    let Ok(roots) = ServerRoots::from_bundle(&contacts.server_roots) else { return KeyStatus::UntrustedServer };
    let dialer = ClientDialer::with_client_identity(network.clone(), roots, clock, identity.clone());

    let probe = |server: &String| timeout(PROBE_TIMEOUT, probe_server(dialer.clone(), server.clone()));
    let mut probes: FuturesUnordered<_> = contacts.servers.iter().map(probe).collect();

    let mut status = KeyStatus::Unknown;
    while status != KeyStatus::Accepted
        && let Some(response) = probes.next().await
    {
        status = status.max(response.unwrap_or(KeyStatus::Unknown));
    }
    status
}

async fn probe_server(dialer: ClientDialer, address: String) -> KeyStatus {
    let dial = move || {
        let dialer = dialer.clone();
        let address = address.clone();
        async move { dialer.dial(&address).await.map(|stream| Box::new(stream) as BoxedStream) }
    };

    let channel = match connect(|endpoint| endpoint, dial).await {
        Ok(channel) => channel,
        Err(error) if matches!(find_cause(&error), Some(PeerRefusal::Chain { .. })) => {
            return KeyStatus::UntrustedServer;
        }
        Err(_) => return KeyStatus::Unknown,
    };

    // An empty traffic report is authenticated like every other call, and changes nothing.
    match AgentsClient::new(channel).report(Traffic::default()).await {
        Ok(_) => KeyStatus::Accepted,
        Err(status) if status.code() == Code::PermissionDenied => KeyStatus::Rejected,
        Err(_) => KeyStatus::Unknown,
    }
}
