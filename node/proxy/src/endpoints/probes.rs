//! Retries the addresses that are down in the background, so that no client waits for them.

use std::{io, sync::Arc};

use tokio::time::timeout;

use super::{Endpoints, FAILOVER_DELAY, state::Target};
use crate::network::BoxedRelayStream;

/// Maximum number of concurrent probes of one destination.
pub(super) const PROBES_MAX: usize = 16;

impl Endpoints {
    /// Probes the addresses whose backoff has expired. A probe repeats the handshake of a client's connection.
    ///
    /// Call this only after that connection has succeeded. A gateway refuses a ClientHello that it is still forwarding.
    pub(super) fn start_probes<T, F, H>(self: &Arc<Self>, handshake: &H)
    where
        H: Fn(BoxedRelayStream, usize) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
        T: Send + 'static,
    {
        let mut state = self.state.lock();
        let free_slots = PROBES_MAX - state.running_probes;
        let targets = state.take_due_retries(free_slots);
        state.running_probes += targets.len();
        drop(state);

        for target in targets {
            tokio::spawn(self.clone().probe(target, handshake.clone()));
        }
    }

    async fn probe<T, F>(self: Arc<Self>, target: Target, handshake: impl Fn(BoxedRelayStream, usize) -> F)
    where
        F: Future<Output = io::Result<T>>,
    {
        // A slower address stays down, because connections would wait for it and then fail over.
        match timeout(FAILOVER_DELAY, self.attempt(target, &handshake)).await {
            Ok((_, Ok((_connection, latency)))) => self.mark_up(target, latency),
            Ok((_, Err(error))) => self.record_failure(target, &error),
            Err(_elapsed) => {}
        }

        self.state.lock().running_probes -= 1;
    }
}
