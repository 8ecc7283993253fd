//! Watches the state of the proxy's own pod. The last state stays in effect during an outage.

use std::convert::Infallible;

use carrack_base::log;
use carrack_proto::catalog::{PodState, WatchPodRequest, discovery_client::DiscoveryClient};
use tokio::{sync::watch, time::sleep};

use super::DiscoveryError;
use crate::agent::AgentSocket;

/// Publishes each state in `states`, until the future is dropped.
pub(crate) async fn watch_pod(socket: AgentSocket, states: watch::Sender<Option<PodState>>) {
    let mut logged_error = None;

    loop {
        let Err(error) = watch_once(&socket, &states).await;
        if logged_error.as_ref() != Some(&error) {
            log::warn!(%error, "cannot watch the pod's readiness; retrying, and keeping any known state");
        }

        sleep(error.retry_delay()).await;
        logged_error = Some(error);
    }
}

async fn watch_once(
    socket: &AgentSocket,
    states: &watch::Sender<Option<PodState>>,
) -> Result<Infallible, DiscoveryError> {
    let mut client = DiscoveryClient::new(socket.connect().await?);
    let mut messages = client.watch_pod(WatchPodRequest {}).await?.into_inner();

    while let Some(state) = messages.message().await? {
        states.send_replace(Some(state));
    }
    Err(DiscoveryError::Closed)
}
