//! Decides which lost servers to fence, and whether a server must accept a notice that it is fenced.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    State,
    id::NodeId,
    recovery::takeover::{GenerationCertificate, LostServers, Takeover},
    x509::{CertificateFacts, signature::verify_ecdsa_sha256},
};
use futures::future::{BoxFuture, join, join_all};
use tokio::time::timeout;

use crate::ports::PortError;

/// Interval between two attempts to reach a lost server. It bounds how long a returning server keeps issuing.
pub const DIAL_INTERVAL: Duration = Duration::from_secs(2);
/// The longer interval for lost servers that can no longer sign under a trusted root.
const REMEMBERED_DIAL_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for connecting to one lost server and receiving its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A client for the addresses of lost servers.
pub trait FencePort: Send + Sync {
    /// Sends the notice of the takeover if one of the `lost` servers responds at `address`.
    fn send_notice<'a>(&'a self, lost: &'a LostServers, address: &'a str) -> BoxFuture<'a, Result<(), PortError>>;

    /// Returns the addresses for a notice that follow from the setting `server_address`.
    fn configured_addresses<'a>(&'a self, lost: &'a LostServers) -> BoxFuture<'a, Vec<String>>;
}

/// The result of one attempt to reach all lost servers.
pub struct FencingRound {
    /// The addresses at which a lost server accepted the notice.
    pub fenced: Vec<String>,
    /// The delay until the next attempt, or `None` if no server must be fenced.
    pub next: Option<Duration>,
}

/// Sends a notice to every lost server that may still return.
pub async fn fence_lost_servers(port: &dyn FencePort, state: &State) -> FencingRound {
    let mut attempts = Vec::new();
    for takeover in state.recovery().takeovers().filter(|takeover| must_fence(state, takeover)) {
        attempts.push(async move {
            let is_free =
                |address: &&String| state.cluster().members().all(|member| member.addresses.grpc != **address);
            let recorded = fence_all(port, &takeover.lost, takeover.addresses.iter().filter(is_free).collect());

            // The lost servers may have moved since their addresses were recorded, for example in an earlier recovery.
            let moved = async {
                let configured = port.configured_addresses(&takeover.lost).await;
                let others = configured.iter().filter(is_free).filter(|address| !takeover.addresses.contains(address));
                fence_all(port, &takeover.lost, others.collect()).await
            };

            let (recorded, moved) = join(recorded, moved).await;
            [recorded, moved].concat()
        });
    }

    let is_urgent =
        state.recovery().takeover().is_some_and(|takeover| !takeover.is_dismissed && must_fence(state, takeover));
    let next = (!attempts.is_empty()).then_some(if is_urgent { DIAL_INTERVAL } else { REMEMBERED_DIAL_INTERVAL });
    FencingRound { fenced: join_all(attempts).await.concat(), next }
}

fn must_fence(state: &State, takeover: &Takeover) -> bool {
    if matches!(takeover.lost, LostServers::Own(_)) {
        return !takeover.is_dismissed;
    }

    // A dismissal confirms that the disks are destroyed, but a backup can still bring the former primary back. With a
    // history, the claim cannot fence it once it is the primary again.
    let is_wanted = !takeover.is_dismissed || !state.recovery().history().is_empty();

    // Only the current primary supersedes another one, which may since have been promoted again.
    is_wanted && state.cluster().acts_as_primary() && !state.federation().has_rejoined(&takeover.lost)
}

/// Sends the notice of the takeover to each address. Returns the addresses at which a lost server accepted it.
pub async fn fence_all(port: &dyn FencePort, lost: &LostServers, addresses: BTreeSet<&String>) -> Vec<String> {
    let mut attempts = Vec::new();
    for address in addresses {
        attempts.push(async move {
            let sent = timeout(REQUEST_TIMEOUT, port.send_notice(lost, address)).await;
            let sent = sent.unwrap_or_else(|elapsed| Err(elapsed.into()));
            if let Err(error) = sent {
                // Not worth a warning: lost servers are expected to be unreachable.
                tracing::debug!(address, error = error.to_string(), "no lost server was fenced");
                return None;
            }
            Some(address.clone())
        });
    }

    join_all(attempts).await.into_iter().flatten().collect()
}

/// Returns whether `certificate` proves that this datacenter was recovered on servers that are newer than `own`.
pub fn is_superseded(state: &State, own: NodeId, certificate: &GenerationCertificate) -> bool {
    let key = state.roots().succession_key().and_then(|key| CertificateFacts::read(key.certificate.as_bytes()).ok());
    let is_signed = key.zip(state.cluster().identity()).is_some_and(|(key, cluster)| {
        let message = GenerationCertificate::message(&cluster.id, certificate.first_node);
        verify_ecdsa_sha256(&key.public_key, &message, &certificate.signature).is_ok()
    });
    is_signed && certificate.first_node > own
}
