//! `--deregister`: has the agent withdraw the registration of a proxy that runs in another process.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::local_sockets::LocalSockets;
use carrack_proto::catalog::{DeregisterRequest, discovery_client::DiscoveryClient};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

use super::DiscoveryError;
use crate::agent::{AgentSocket, RETRY_DELAY};

/// The limit for all attempts together. A `preStop` hook counts toward its pod's grace period.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Selects one of the caller's registrations. The default matches any.
#[derive(Clone, Debug, Default)]
pub struct RegistrationSelector {
    pub service: Option<Name>,
    /// The registered address and port. A wildcard address selects only by the port.
    pub listen: Option<SocketAddr>,
}

impl RegistrationSelector {
    fn to_wire(&self) -> DeregisterRequest {
        let address = self.listen.map(|listen| listen.ip().to_canonical()).filter(|ip| !ip.is_unspecified());

        DeregisterRequest {
            service: self.service.as_ref().map(ToString::to_string),
            address: address.map(|address| address.to_string()),
            port: self.listen.map(|listen| listen.port().into()),
        }
    }
}

/// The reason why no withdrawal was confirmed.
#[derive(Debug, thiserror::Error)]
pub enum DeregisterError {
    #[error("the agent has no matching registration of this user or pod")]
    NotRegistered,
    #[error("cannot deregister the proxy: {0}")]
    Refused(String),
    #[error("cannot deregister the proxy: {reason}; check that an agent is listening at {}", socket.display())]
    Unavailable { socket: PathBuf, reason: String },
}

impl DeregisterError {
    fn from_status(status: Status, socket: &AgentSocket) -> Self {
        if status.code() == Code::NotFound {
            return Self::NotRegistered;
        }

        let error = DiscoveryError::from(status);
        if error.is_refusal() {
            Self::Refused(error.to_string())
        } else {
            Self::Unavailable { socket: socket.path.clone(), reason: error.to_string() }
        }
    }
}

/// Withdraws a registration for the rest of its proxy's lifetime, and returns the name of its service.
pub async fn deregister(
    socket: PathBuf,
    sockets: Arc<dyn LocalSockets>,
    selector: &RegistrationSelector,
) -> Result<String, DeregisterError> {
    let socket = AgentSocket { path: socket, sockets };
    let deadline = Instant::now() + DEREGISTER_TIMEOUT;

    loop {
        let response = timeout_at(deadline, request_withdrawal(&socket, selector)).await;
        let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("the request timed out")));
        let result = response.map_err(|status| DeregisterError::from_status(status, &socket));

        // A missing registration is also retried, because the proxy may still be reconnecting to a restarted agent.
        let is_final = matches!(result, Ok(_) | Err(DeregisterError::Refused(_)));
        let has_time_to_retry = Instant::now() + 2 * RETRY_DELAY <= deadline;
        if is_final || !has_time_to_retry {
            return result;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn request_withdrawal(socket: &AgentSocket, selector: &RegistrationSelector) -> Result<String, Status> {
    let mut client = DiscoveryClient::new(socket.connect().await?);
    Ok(client.deregister(selector.to_wire()).await?.into_inner().service)
}
