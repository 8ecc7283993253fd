//! Polls the bundle endpoints of federated trust domains (SPIFFE Federation sections 4 to 6), each at its own interval.
//!
//! Only the leader of the primary datacenter stores the results. Its followers poll too, so that `status` reports a
//! failing endpoint on every server.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_authority::{
    Command, State, WatchKey,
    issuance::trust::{BundleEndpoint, BundleProfile, FederatedBundle},
    key::Der,
    plan::renew::RECHECK_INTERVAL,
    spiffe::{SpiffeUri, TrustDomain},
};
use carrack_base::{
    jwt::{
        document,
        document::{Bundle, SOURCE_BYTES_MAX},
    },
    log,
    tls::{
        bundle_endpoint::{explain_request_error, https_spiffe_client},
        clock::TlsClock,
    },
};
use carrack_integrations::auth::endpoint::{RemoteEndpoint, bundle_redirects, read_body};
use carrack_ports::error_chain::format_chain;
use carrack_raft::{AppliedState, Replica};
use futures::{
    StreamExt,
    future::{BoxFuture, FutureExt},
    stream::FuturesUnordered,
};
use tokio::time::{Instant, timeout};

use crate::{
    federation::bundle_fetch_status::{BundleFetchStatus, LastFetch},
    reconciler::{Step, StepError, Task, TaskScope, propose},
};

/// Timeout of one fetch, including its redirects.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The polling interval for a bundle without `spiffe_refresh_hint` (SPIFFE Federation section 4.1).
const DEFAULT_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum polling interval. Longer refresh hints are capped, so that a withdrawn key is not trusted for days.
const INTERVAL_MAX: Duration = Duration::from_secs(6 * 3600);
/// Maximum delay before retrying a failed fetch.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Interval at which the task checks for a change of leader, and for new endpoints while a fetch is running.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The task that keeps federated bundles up to date.
pub struct FederatedBundlesTask {
    pub replica: Replica,
    pub clock: TlsClock,
    pub fetch_status: Arc<BundleFetchStatus>,
}

impl Task for FederatedBundlesTask {
    fn name(&self) -> &'static str {
        "fetch federated bundles"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::FederatedBundles]
    }

    fn step(&self, mut observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            // Fetches run concurrently, so that a slow endpoint does not delay the others.
            let mut fetches = FuturesUnordered::new();
            let mut running = BTreeSet::new();

            loop {
                let state = &observed.state;
                self.fetch_status.forget_deleted(state);
                let (has_leader, is_leader) = self.leadership();

                let mut idle_time = RECHECK_INTERVAL;
                for bundle in state.federation().federated_bundles().filter(|_| state.cluster().primary().is_none()) {
                    let Some(endpoint) = &bundle.endpoint else { continue };
                    idle_time = idle_time.min(CHECK_INTERVAL);
                    let due_in = self.fetch_status.due_in(bundle, is_leader);
                    if !due_in.is_zero() {
                        idle_time = idle_time.min(due_in);
                    } else if has_leader && running.insert(bundle.trust_domain.clone()) {
                        fetches.push(self.refresh(observed.clone(), bundle.clone(), endpoint.clone(), is_leader));
                    }
                }

                if fetches.is_empty() {
                    return Ok(Step::Idle(idle_time));
                }
                if let Ok(Some(trust_domain)) = timeout(idle_time.min(CHECK_INTERVAL), fetches.next()).await {
                    running.remove(&trust_domain);
                }
                observed = self.replica.state();
            }
        }
        .boxed()
    }
}

impl FederatedBundlesTask {
    /// Returns whether there is a leader, and whether it is this server. Without a leader, the state and the cluster
    /// time may be stale.
    fn leadership(&self) -> (bool, bool) {
        let status = self.replica.subscribe();
        let status = status.borrow();
        let is_leader = status.is_ready_leader();
        (is_leader || status.leader.is_some_and(|leader| leader != status.node), is_leader)
    }

    /// Fetches a bundle, stores it if this server is the leader, and records the result. Returns the bundle's trust
    /// domain.
    async fn refresh(
        &self,
        observed: Arc<AppliedState>,
        bundle: Arc<FederatedBundle>,
        endpoint: BundleEndpoint,
        is_leader: bool,
    ) -> TrustDomain {
        let trust_domain = bundle.trust_domain.clone();
        // The document is empty until the first fetch succeeds.
        let stored = document::read(&bundle.document).unwrap_or_default();

        let result = async {
            let fetched = self.fetch(&observed.state, &endpoint).await?;
            check_sequence(&trust_domain, stored.sequence, fetched.sequence)?;
            let text = fetched.to_stored().map_err(|reason| format!("the endpoint's bundle is too large: {reason}"))?;
            let is_stored = is_leader && !document::is_equivalent(&text, &bundle.document);
            let current = if is_stored { self.store(&bundle, text, &fetched).await? } else { bundle.clone() };
            Ok::<_, String>((current, poll_interval(fetched.refresh_hint)))
        };

        let (current, interval, error) = match result.await {
            Ok((current, interval)) => (current, interval, None),
            Err(error) => {
                if self.fetch_status.last_error(&bundle).as_ref() != Some(&error) {
                    log::warn!(%trust_domain, url = endpoint.url, error, "a federated bundle cannot be refreshed");
                }
                (bundle.clone(), poll_interval(stored.refresh_hint).min(RETRY_INTERVAL_MAX), Some(error))
            }
        };

        self.fetch_status.record(LastFetch {
            bundle: current,
            was_leader: is_leader,
            next: Instant::now() + interval,
            error,
        });
        trust_domain
    }

    async fn fetch(&self, state: &State, endpoint: &BundleEndpoint) -> Result<Bundle, String> {
        let client = match &endpoint.profile {
            BundleProfile::Web => {
                let remote = RemoteEndpoint { url: endpoint.url.clone(), ca: None };
                remote.bundle_client(FETCH_TIMEOUT).map_err(|error| error.to_string())?
            }
            BundleProfile::Spiffe(id) => {
                let id: SpiffeUri = id.parse().map_err(|error| {
                    format!("the endpoint's SPIFFE ID is invalid: {error}; correct it with `carrack bundle federate`")
                })?;
                let roots = endpoint_roots(state, id.trust_domain())?;
                https_spiffe_client(roots, id, &self.clock, bundle_redirects(), FETCH_TIMEOUT)
                    .map_err(|error| format_chain(&error))?
            }
        };

        let response = client.get(&endpoint.url).send().await.map_err(explain_request_error)?;
        if !response.status().is_success() {
            return Err(format!("the endpoint responded with HTTP status {}; check the URL", response.status()));
        }

        let unusable =
            |reason: String| format!("the endpoint's response is not a usable bundle: {reason}; check the URL");
        let body = read_body(response, SOURCE_BYTES_MAX).await.map_err(|error| unusable(error.to_string()))?;
        let text = String::from_utf8(body).map_err(|_| unusable("the response body is not valid UTF-8".into()))?;
        document::read_fetched(&text).map_err(|error| unusable(error.to_string()))
    }

    async fn store(
        &self,
        former: &FederatedBundle,
        document: String,
        fetched: &Bundle,
    ) -> Result<Arc<FederatedBundle>, String> {
        let next = FederatedBundle { document, ..former.clone() };
        let command = Command::PutFederatedBundle { expected: former.modified, bundle: Box::new(next.clone()) };
        propose(&self.replica, command)
            .await
            .map_err(|error| format!("the fetched bundle cannot be stored: {error}"))?;

        let trust_domain = &former.trust_domain;
        let roots = fetched.roots.len();
        let jwt_keys = fetched.keys.len();
        log::info!(%trust_domain, roots, jwt_keys, "stored a new bundle for a federated trust domain");
        if let Some(first) = fetched.ignored.first() {
            log::warn!(%trust_domain, count = fetched.ignored.len(), first, "ignoring some entries of a federated bundle");
        }
        Ok(Arc::new(next))
    }
}

/// Returns the latest roots of the endpoint's own trust domain, which may differ from the domain whose bundle it serves
/// (SPIFFE Federation section 5.2.2.4).
fn endpoint_roots(state: &State, domain: &TrustDomain) -> Result<Vec<Der>, String> {
    if state.cluster().identity().is_some_and(|cluster| cluster.trust_domain == *domain) {
        return Ok(state.roots().mesh().bundle().iter().map(|root| root.material.certificate.clone()).collect());
    }

    let bundle = state.federation().federated_bundle(domain).and_then(|bundle| document::read(&bundle.document).ok());
    bundle.map(|bundle| bundle.roots).filter(|roots| !roots.is_empty()).ok_or_else(|| {
        format!(
            "the endpoint cannot be authenticated, because no root of {domain} is trusted; get the current bundle \
             from its operator and run `carrack bundle set {domain} FILE`"
        )
    })
}

/// Rejects a bundle that is older than the stored one, such as one from a stale cache. If either has no sequence
/// number, the latest fetch wins (SPIFFE Federation section 4.2).
fn check_sequence(domain: &TrustDomain, stored: Option<u64>, fetched: Option<u64>) -> Result<(), String> {
    match (stored, fetched) {
        (Some(stored), Some(fetched)) if fetched < stored => Err(format!(
            "the endpoint's bundle has the sequence number {fetched}, which is lower than the stored {stored}; if \
             {domain} has reset the number, get the current bundle from its operator and run `carrack bundle set \
             {domain} FILE`"
        )),
        _ => Ok(()),
    }
}

/// Converts a refresh hint to a polling interval. Hints are in whole seconds, so the minimum is one second. Some
/// publishers encode an unset hint as zero.
fn poll_interval(hint: Option<Duration>) -> Duration {
    hint.filter(|hint| !hint.is_zero()).unwrap_or(DEFAULT_INTERVAL).min(INTERVAL_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_poll_interval_follows_the_refresh_hint() {
        for (hint, seconds) in [(None, 300), (Some(0), 300), (Some(1), 1), (Some(600), 600), (Some(u64::MAX), 21_600)] {
            assert_eq!(poll_interval(hint.map(Duration::from_secs)), Duration::from_secs(seconds));
        }
    }
}
