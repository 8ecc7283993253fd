//! Detects that a running agent cannot reconnect until it has joined again.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::ServerLink;
use crate::{
    data_directory::ServerContacts,
    registration::{KeyStatus, probe_key},
};

/// Interval at which a disconnected agent checks whether the server CA was replaced.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum interval between probes, which applies while the servers disagree about the agent's key.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// The reason why an agent must join again.
#[derive(Debug, thiserror::Error)]
pub enum AgentRejected {
    #[error("the servers no longer accept this agent's key, because the agent was removed or replaced")]
    Removed,
    #[error("the servers' certificates do not verify against the server CA that this agent last received")]
    ServerCaReplaced,
}

impl ServerLink {
    /// Waits until the agent must join again. An outage of the servers does not complete the wait.
    pub async fn wait_for_rejection(&self) -> AgentRejected {
        loop {
            let is_reported = timeout(PROBE_INTERVAL, self.state_cache.wait_for_removal()).await.is_ok();
            if !is_reported && self.current.borrow().is_some() {
                continue;
            }

            // A removal needs both signals. The stream may have reached a follower that has not applied the join yet,
            // and the probe may reach a server that is still replaying its log.
            let contacts = ServerContacts { servers: self.shuffled_servers(), ..self.contacts() };
            match probe_key(&contacts, &self.tls_identity, &self.network, &self.clock).await {
                KeyStatus::Rejected if is_reported => return AgentRejected::Removed,
                KeyStatus::UntrustedServer => return AgentRejected::ServerCaReplaced,
                KeyStatus::Unknown | KeyStatus::Rejected | KeyStatus::Accepted => sleep(PROBE_INTERVAL_MIN).await,
            }
        }
    }
}
