//! Clients for the `Discovery` service on the agent's socket. They need no certificate, so they suit both proxies and
//! gateways. They open their own connections, and never use the streams that authorization needs.

mod deregister;
mod pod;
mod query;
mod registrar;
mod sidecar;
mod subscriptions;

use std::time::Duration;

use carrack_base::grpc_client::failure_reason;
use tonic::{Code, Status};

pub use self::{
    deregister::{DeregisterError, RegistrationSelector, deregister},
    sidecar::{NoSidecar, SidecarInbound, SidecarSelector, SidecarSettings, read_sidecar},
};
pub(crate) use self::{
    pod::watch_pod,
    query::{NoQuery, QueryWatcher},
    registrar::{Registrar, Unregistered},
    sidecar::{SidecarResult, watch_sidecar},
    subscriptions::{EndpointList, Subscription, Subscriptions},
};
use crate::agent::RETRY_DELAY;

/// Delay before repeating a request that the agent has refused.
const REFUSAL_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The reason why a registration or a subscription does not work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error("{0}")]
    Refused(String),
    #[error("the agent is unavailable: {0}")]
    Unavailable(String),
    #[error("the agent closed the stream")]
    Closed,
}

impl DiscoveryError {
    /// Returns whether the error is likely to last until an operator acts.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    fn retry_delay(&self) -> Duration {
        if self.is_refusal() { REFUSAL_RETRY_DELAY } else { RETRY_DELAY }
    }
}

impl From<Status> for DiscoveryError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled | Code::DeadlineExceeded => {
                Self::Unavailable(failure_reason(&status))
            }
            _ => Self::Refused(failure_reason(&status)),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
