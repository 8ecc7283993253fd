//! Looks up unknown tokens at the leader without blocking an agent's stream, so that the agent's other subscriptions
//! keep working while there is no leader.

use std::{collections::BTreeMap, future::pending, sync::Arc};

use carrack_authority::id::Digest;
use carrack_raft::{ReadError, Replica};
use carrack_server::agent_feed::pod_quota::PodPermit;
use futures::{
    StreamExt,
    future::{BoxFuture, FutureExt},
    stream::FuturesUnordered,
};
use tokio::{sync::Semaphore, time::Instant};

use crate::grpc::certificates::TOKEN_LOOKUP_TIMEOUT;

/// The pending token lookups of one stream.
pub(super) struct TokenLookups {
    /// Limits concurrent lookups across all streams of this server.
    permits: Arc<Semaphore>,
    requested: BTreeMap<u32, Digest>,
    running: FuturesUnordered<BoxFuture<'static, FinishedLookup>>,
}

/// A finished lookup. If `outcome` is `Ok`, this server has applied everything that was committed before the lookup
/// started.
pub(super) struct FinishedLookup {
    pub(super) number: u32,
    /// The digest of the token's secret.
    pub(super) secret: Digest,
    pub(super) outcome: Result<(), ReadError>,
}

impl TokenLookups {
    pub(super) fn new(permits: Arc<Semaphore>) -> Self {
        Self { permits, requested: BTreeMap::new(), running: FuturesUnordered::new() }
    }

    /// Starts a lookup of the token for subscription `number`. Returns `false` if too many lookups are pending.
    pub(super) fn try_start(
        &mut self,
        replica: Replica,
        number: u32,
        secret: Digest,
        pod_permit: Option<PodPermit>,
    ) -> bool {
        let Ok(permit) = self.permits.clone().try_acquire_owned() else { return false };
        self.requested.insert(number, secret);

        let look_up = async move {
            let read = replica.read_linearizable(Instant::now() + TOKEN_LOOKUP_TIMEOUT).await;
            drop(permit);
            drop(pod_permit);
            FinishedLookup { number, secret, outcome: read.map(drop) }
        };
        self.running.push(look_up.boxed());
        true
    }

    /// Returns whether a lookup is pending for subscription `number`.
    pub(super) fn is_in_use(&self, number: u32) -> bool {
        self.requested.contains_key(&number)
    }

    /// Discards the result of the lookup for subscription `number`.
    pub(super) fn cancel(&mut self, number: u32) {
        self.requested.remove(&number);
    }

    /// Waits for the next finished lookup whose result is still needed. This method is cancel safe.
    pub(super) async fn next(&mut self) -> FinishedLookup {
        loop {
            match self.running.next().await {
                // The subscription number may have been reused for another token.
                Some(lookup) if self.requested.get(&lookup.number) == Some(&lookup.secret) => {
                    self.requested.remove(&lookup.number);
                    return lookup;
                }
                Some(_) => {}
                None => pending().await,
            }
        }
    }
}
