//! Queues the pending PodCertificateRequests of a signer, and retries each until it is issued, denied or deleted.

use std::collections::BTreeMap;

use carrack_integrations::auth::kubernetes::signer::{RequestKey, WatchEvent};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::{Semaphore, mpsc},
    time::sleep,
};

use super::{ErrorReporter, POLL_INTERVAL, PodSigner, RETRY};

/// Maximum number of requests that are being answered or wait for a retry.
const ACTIVE_MAX: usize = 10_000;
/// Maximum number of further requests. Kubernetes supports 150,000 pods in a cluster.
const QUEUED_MAX: usize = 150_000;
/// Maximum number of requests that call the API server concurrently.
const CONCURRENT_MAX: usize = 32;

impl PodSigner {
    pub(super) async fn serve_requests(&self) {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        tokio::join!(self.watch(sender), self.answer_all(receiver));
    }

    async fn watch(&self, queue: mpsc::Sender<RequestKey>) {
        let reporter = ErrorReporter::new(&self.context.status, &self.method);
        let mut backoff = RETRY;

        loop {
            let watch = self.client.watch(|event| match event {
                WatchEvent::Pending(key) => {
                    queue.try_send(key).map_err(|_| format!("more than {QUEUED_MAX} are pending"))
                }
                WatchEvent::Established => {
                    reporter.clear();
                    backoff.reset();
                    Ok(())
                }
            });
            if let Err(error) = watch.await {
                reporter.set(error);
            }
            sleep(backoff.next_delay().max(POLL_INTERVAL)).await;
        }
    }

    async fn answer_all(&self, mut queue: mpsc::Receiver<RequestKey>) {
        let permits = Semaphore::new(CONCURRENT_MAX);
        // The value is whether the request was reported again. It may then be a new request with the same name.
        let mut active = BTreeMap::new();
        let mut answers = FuturesUnordered::new();

        loop {
            let key = tokio::select! {
                Some(key) = queue.recv(), if active.len() < ACTIVE_MAX => key,
                Some(key) = answers.next() => {
                    if active.remove(&key) != Some(true) {
                        continue;
                    }
                    key
                }
                else => return,
            };

            if active.insert(key.clone(), active.contains_key(&key)).is_none() {
                answers.push(self.answer_with_retries(key, &permits));
            }
        }
    }

    async fn answer_with_retries(&self, key: RequestKey, permits: &Semaphore) -> RequestKey {
        let mut backoff = RETRY;
        let mut undelivered = None;
        let mut reporter = None;

        loop {
            let permit = permits.acquire().await;
            while !self.can_issue() {
                sleep(POLL_INTERVAL).await;
            }

            // The future is large, so only requests that hold a permit allocate it.
            let Err(error) = Box::pin(self.answer(&key, &mut undelivered)).await else { return key };
            drop(permit);

            // A single failure, such as a write conflict, is not worth reporting.
            if backoff != RETRY {
                let reporter = reporter.get_or_insert_with(|| ErrorReporter::new(&self.context.status, &self.method));
                reporter.set(format_args!("the request {key} is pending: {error}"));
            }
            sleep(backoff.next_delay()).await;
        }
    }

    fn can_issue(&self) -> bool {
        let state = &self.context.replica.state().state;
        !state.cluster().is_halted() && state.access().pod_bundle_has_active_root(state.roots(), &self.method.name)
    }
}
