//! Keeps the catalog's copy of this agent's instances equal to the registry.
//!
//! The agent reports after each change. Every heartbeat carries the revision of the stored copy, so the agent also
//! repairs a copy that the servers have lost or changed.

use std::{collections::BTreeMap, future::pending, net::IpAddr, time::Duration};

use carrack_authority::{backoff::Backoff, catalog::InstanceKey, id::Revision};
use carrack_base::{
    grpc_client::{call_with_timeout, failure_reason},
    jitter, log,
    log_limiter::LogLimiter,
};
use carrack_ports::Entropy;
use carrack_proto::{
    agent::{InstancePage, RefusedInstance, ReportResult, agents_client::AgentsClient},
    convert::catalog::key_from_wire,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{Registry, ReportError, pages::paginate, store::Store};
use crate::{
    server_connection::ServerLink,
    state_cache::{CatalogRevision, StateCache},
};

/// How long programs have to register again after a restart of the agent, before their stored instances are deleted.
pub const RESTART_GRACE: Duration = Duration::from_secs(30);
/// Minimum interval between the starts of two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum delay before a retry. The server's status problem expires unless the agent repeats a refused report.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(20);
/// The shortest and the longest interval between reports that only update the output of a failing check.
const OUTPUT_INTERVAL_MIN: Duration = Duration::from_secs(5);
const OUTPUT_INTERVAL_MAX: Duration = Duration::from_secs(300);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a report, which can wait behind the reports of other agents.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// Reports the registry's instances until the future is dropped.
pub async fn report_instances(
    registry: &Registry,
    link: &ServerLink,
    state_cache: &StateCache,
    entropy: &dyn Entropy,
    advertise_address: Option<IpAddr>,
) {
    // The socket serves no program before the first trust bundle. The sender lives as long as `state_cache`.
    let _ = state_cache.bundles().wait_for(Option::is_some).await;

    let server = ConnectedServer { link, state_cache, advertise_address };
    run(registry, &server, state_cache.catalog_revision(), entropy).await;
}

/// The destination of reports.
pub(super) trait ReportTarget {
    /// Returns the IP address of the agent's node.
    fn node_address(&self) -> Option<IpAddr>;

    fn send(&self, pages: Vec<InstancePage>) -> impl Future<Output = Result<ReportResult, ReportError>> + Send;
}

struct ConnectedServer<'a> {
    link: &'a ServerLink,
    state_cache: &'a StateCache,
    advertise_address: Option<IpAddr>,
}

impl ReportTarget for ConnectedServer<'_> {
    fn node_address(&self) -> Option<IpAddr> {
        self.advertise_address.or_else(|| self.state_cache.local_address())
    }

    async fn send(&self, pages: Vec<InstancePage>) -> Result<ReportResult, ReportError> {
        let channel = self.link.channel(CONNECTION_TIMEOUT).await.ok_or(ReportError::Disconnected)?;

        let response = call_with_timeout(REPORT_TIMEOUT, tokio_stream::iter(pages), |mut request| {
            self.link.add_process_id(request.metadata_mut());
            async move { AgentsClient::new(channel).report_instances(request).await }
        });
        response.await.map_err(|status| ReportError::Failed(failure_reason(&status)))
    }
}

pub(super) async fn run(
    registry: &Registry,
    target: &impl ReportTarget,
    heartbeats: watch::Receiver<CatalogRevision>,
    entropy: &dyn Entropy,
) {
    let reporter = Reporter {
        registry,
        target,
        entropy,
        heartbeats: heartbeats.clone(),
        last_result: None,
        synced: None,
        next_report_at: Instant::now(),
        retry_refused_at: None,
        backoff: Backoff::new(2 * REPORT_INTERVAL, RETRY_DELAY_MAX),
        log_limiter: LogLimiter::default(),
    };
    tokio::join!(time_restart_grace(registry, heartbeats), refresh_outputs(registry), reporter.run());
}

/// Reports changed outputs. The interval grows while they keep changing, for example because they contain a timestamp.
async fn refresh_outputs(registry: &Registry) {
    let mut backoff = Backoff::new(OUTPUT_INTERVAL_MIN, OUTPUT_INTERVAL_MAX);

    loop {
        sleep(backoff.next_delay()).await;

        let has_changed = registry.store.borrow().has_unreported_outputs();
        if has_changed {
            registry.modify(Store::refresh_outputs);
        } else {
            backoff.reset();
        }
    }
}

/// Finishes the restart grace. A lost connection restarts it, because programs need a server to log in.
async fn time_restart_grace(registry: &Registry, mut heartbeats: watch::Receiver<CatalogRevision>) {
    let is_disconnected = |heartbeat: &CatalogRevision| matches!(heartbeat, CatalogRevision::Unknown);

    while heartbeats.wait_for(|heartbeat| !is_disconnected(heartbeat)).await.is_ok() {
        if timeout(RESTART_GRACE, wait_for_heartbeat(&mut heartbeats, is_disconnected)).await.is_err() {
            registry.modify(Store::finish_grace);
            return;
        }
    }
}

async fn wait_for_heartbeat(
    heartbeats: &mut watch::Receiver<CatalogRevision>,
    condition: impl FnMut(&CatalogRevision) -> bool,
) {
    // A closed channel delivers no further heartbeat.
    if heartbeats.wait_for(condition).await.is_err() {
        pending().await
    }
}

/// Waits until the connection that delivered a heartbeat of revision `latest` is lost.
async fn wait_for_disconnection(heartbeats: &mut watch::Receiver<CatalogRevision>, mut latest: Revision) {
    let is_lost = |heartbeat: &CatalogRevision| match *heartbeat {
        // The channel can skip `Unknown` during a fast reconnection, but one server's revision never decreases.
        CatalogRevision::Known { as_of, .. } => as_of < std::mem::replace(&mut latest, as_of),
        CatalogRevision::Unknown => true,
    };
    wait_for_heartbeat(heartbeats, is_lost).await;
}

/// The revision of the node's stored instances, at one revision of a server's state.
#[derive(Clone, Copy)]
struct StoredRevision {
    node: Revision,
    as_of: Revision,
}

/// The state of both sides. A report is due when it differs from the state after the last complete report.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SyncPoint {
    version: u64,
    address: Option<IpAddr>,
    stored: Revision,
}

struct Reporter<'a, T> {
    registry: &'a Registry,
    target: &'a T,
    entropy: &'a dyn Entropy,
    heartbeats: watch::Receiver<CatalogRevision>,
    /// The result of the last report on the current connection.
    last_result: Option<StoredRevision>,
    synced: Option<SyncPoint>,
    next_report_at: Instant,
    retry_refused_at: Option<Instant>,
    backoff: Backoff,
    log_limiter: LogLimiter,
}

impl<T: ReportTarget> Reporter<'_, T> {
    async fn run(mut self) {
        let mut heartbeats = self.heartbeats.clone();
        loop {
            let heartbeat = *heartbeats.borrow();
            self.set_error(match heartbeat {
                CatalogRevision::Unknown => Some(ReportError::Disconnected),
                CatalogRevision::Known { .. } => None,
            });

            if let CatalogRevision::Known { as_of, .. } = heartbeat {
                tokio::select! {
                    biased;
                    () = wait_for_disconnection(&mut heartbeats, as_of) => {}
                    () = self.report_on_connection() => {}
                }
            } else {
                wait_for_heartbeat(&mut heartbeats, |next| *next != heartbeat).await;
            }
        }
    }

    /// Sends reports to a newly connected server until the future is dropped.
    async fn report_on_connection(&mut self) {
        // After a recovery, the new server's revisions can be lower than the last result.
        self.last_result = None;
        self.backoff.reset();

        loop {
            sleep_until(self.next_report_at).await;
            let based_on = self.wait_until_due().await;

            self.next_report_at = Instant::now() + REPORT_INTERVAL;
            if let Err(error) = self.report(based_on).await {
                if let Some(suppressed) = self.log_limiter.admit("failed") {
                    log::warn!(%error, suppressed, "cannot report this agent's service instances; retrying");
                }

                self.set_error(Some(error));
                sleep_until(self.next_retry_time()).await;
            } else {
                self.set_error(None);
            }
        }
    }

    /// Waits until a report is needed, and returns the revision of the stored instances.
    async fn wait_until_due(&mut self) -> Revision {
        loop {
            if self.retry_refused_at.take_if(|at| *at <= Instant::now()).is_some() {
                self.synced = None;
            }

            let heartbeat = *self.heartbeats.borrow();
            let version = self.registry.store.borrow().version();
            if let Some(stored) = self.stored_revision(heartbeat)
                && self.synced != Some(SyncPoint { version, address: self.target.node_address(), stored })
                && self.registry.store.borrow().is_worth_reporting(stored != Revision::default())
            {
                return stored;
            }

            let retry_at = self.retry_refused_at;
            tokio::select! {
                biased;
                () = self.registry.wait_for(|store| store.version() != version) => {}
                () = wait_for_heartbeat(&mut self.heartbeats, |next| *next != heartbeat) => {}
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
            }
        }
    }

    /// Returns the node's revision according to the heartbeat or the last result, whichever is newer.
    fn stored_revision(&self, heartbeat: CatalogRevision) -> Option<Revision> {
        let CatalogRevision::Known { node, as_of } = heartbeat else { return None };
        Some(self.last_result.filter(|result| result.as_of > as_of).map_or(node, |result| result.node))
    }

    async fn report(&mut self, based_on: Revision) -> Result<(), ReportError> {
        // A report that fails or is cancelled may still be committed.
        self.synced = None;
        self.retry_refused_at = None;

        let address = self.target.node_address().ok_or(ReportError::NoAddress)?;
        let snapshot = self.registry.store.borrow().snapshot();
        let result = self.target.send(paginate(&snapshot, based_on, address)).await?;
        let refused: BTreeMap<_, _> = result.refused.into_iter().map(read_refusal).collect::<Result<_, _>>()?;

        let stored = Revision(result.catalog_revision);
        let is_complete = !result.is_incomplete;
        self.last_result = Some(StoredRevision { node: stored, as_of: Revision(result.revision) });
        self.synced = is_complete.then_some(SyncPoint { version: snapshot.version, address: Some(address), stored });
        self.registry.modify(|store| store.record_outcomes(snapshot.version, &refused, is_complete));

        self.schedule_retry(&refused);
        Ok(())
    }

    /// Schedules another attempt for refused instances. It does not delay the reports of other changes.
    fn schedule_retry(&mut self, refused: &BTreeMap<InstanceKey, String>) {
        let Some((instance, reason)) = refused.first_key_value() else {
            self.backoff.reset();
            return;
        };

        if let Some(suppressed) = self.log_limiter.admit("refused") {
            let count = refused.len();
            log::warn!(%instance, reason, count, suppressed, "the servers refused service instances; retrying");
        }
        self.retry_refused_at = Some(self.next_retry_time());
    }

    fn next_retry_time(&mut self) -> Instant {
        let delay = self.backoff.next_delay();
        Instant::now() + delay - jitter::up_to_half(delay, self.entropy)
    }

    fn set_error(&self, error: Option<ReportError>) {
        self.registry.modify(|store| store.set_report_error(error));
    }
}

fn read_refusal(refusal: RefusedInstance) -> Result<(InstanceKey, String), ReportError> {
    let key = key_from_wire(&refusal.key.unwrap_or_default());
    let key = key.map_err(|error| ReportError::Failed(format!("the response is malformed: {error}")))?;
    Ok((key, refusal.reason))
}
