//! Sends a secondary's records to a primary that has taken over, and bounds how long a recovered datacenter waits for
//! them.

use std::time::Duration;

use carrack_authority::{
    State,
    recovery::takeover::{HANDBACK_HOLD_MAX, HandbackPart},
};
use futures::future::BoxFuture;

/// A connection to the primary that awaits the handback.
pub trait HandbackPort: Send + Sync {
    /// Sends one part, and returns once the primary has committed it.
    fn send<'a>(&'a self, part: &'a HandbackPart) -> BoxFuture<'a, Result<(), HandbackError>>;
}

#[derive(Debug, thiserror::Error)]
pub enum HandbackError {
    #[error("{0}")]
    Failed(String),
    /// The primary accepts no records from this server, because an operator has revoked it.
    #[error("{0}")]
    SenderRevoked(String),
}

/// Sends every part of the handback in order. Merging a part twice has no further effect, so a failed handback is
/// repeated from the start.
pub async fn hand_back(port: &dyn HandbackPort, state: &State) -> Result<(), HandbackError> {
    for part in state.handback() {
        port.send(&part).await?;
    }
    Ok(())
}

/// Returns how much longer a leader that has already `waited` keeps its datacenter on hold, or `None` if there is no
/// hold. The wait starts when a server leads, because the recovery itself may have been hours earlier.
pub fn remaining_hold(state: &State, waited: Duration) -> Option<Duration> {
    state.handback_hold().map(|_| HANDBACK_HOLD_MAX.saturating_sub(waited))
}
