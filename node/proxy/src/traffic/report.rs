//! Sends the proxy's state and all of its traffic counts to the agent. An idle proxy sends nothing.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use carrack_authority::spiffe::Name;
use carrack_base::{
    grpc_client::failure_reason,
    live_traffic::{LISTED_MAX, age_ms},
    log,
};
use carrack_proto::traffic::{ProxyReport, ProxyStatus, proxy_reports_client::ProxyReportsClient};
use futures::{Stream, StreamExt, future::join, stream};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::{agent::SharedAgent, health::Health, listeners::Listeners, metrics::ProxyMetrics};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of samples per message. The largest ones then still fit the agent's size limit.
const BATCH_SAMPLES_MAX: usize = 100;

pub(crate) struct Reporter {
    pub(crate) agent: SharedAgent,
    pub(crate) health: Arc<Health>,
    pub(crate) metrics: Arc<ProxyMetrics>,
    /// Unset until the proxy has its identity.
    pub(crate) listeners: OnceLock<Arc<Listeners>>,
    pub(crate) is_transparent: bool,
}

/// A status without its age, and the time of the last change that can have repaired a fault.
type State = (ProxyStatus, Option<Instant>);

impl Reporter {
    /// Sends the reports until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        join(self.clone().stream_live_traffic(), self.send_stored_counts()).await;
    }

    /// Sends what was counted since the last report, before the proxy exits.
    pub(crate) async fn finish(&self) {
        let Some(listeners) = self.listeners.get() else { return };
        if !matches!(timeout(REPORT_INTERVAL, listeners.send_reports()).await, Ok(Ok(()))) {
            log::warn!("cannot report the last traffic to the agent, so `carrack edges` does not count it");
        }
    }

    /// Sends the counts that the servers store. Unlike the live traffic, they are kept until the agent confirms them.
    async fn send_stored_counts(&self) {
        loop {
            sleep(REPORT_INTERVAL).await;
            if let Some(listeners) = self.listeners.get()
                && let Err(status) = listeners.send_reports().await
            {
                log::debug!(
                    reason = failure_reason(&status),
                    "cannot report requests and clients to the agent; retrying"
                );
            }
        }
    }

    async fn stream_live_traffic(self: Arc<Self>) {
        let mut interrupted_at: Option<Instant> = None;

        loop {
            sleep(REPORT_INTERVAL).await;
            let Some(service) = self.agent.service() else { continue };

            // A short stream may never have reached the agent, so it does not end an outage.
            let opened_at = Instant::now();
            self.metrics.traffic.restart(interrupted_at.map(|time| time.elapsed()));
            let result = self.clone().stream(service).await;
            if interrupted_at.is_none() || opened_at.elapsed() > REPORT_INTERVAL {
                interrupted_at = Some(Instant::now());
            }

            if let Err(status) = result {
                log::debug!(reason = failure_reason(&status), "cannot report the traffic to the agent; retrying");
            }
        }
    }

    async fn stream(self: Arc<Self>, service: Name) -> Result<(), Status> {
        let mut client = ProxyReportsClient::new(self.agent.current_channel()?);

        client.report(self.messages(service)).await.map(drop)
    }

    fn messages(self: Arc<Self>, service: Name) -> impl Stream<Item = ProxyReport> + Send + 'static {
        let batches = stream::unfold((self, service, None), |(reporter, service, mut sent)| async move {
            if sent.is_some() {
                sleep(REPORT_INTERVAL).await;
            }

            let messages = reporter.next_messages(&service, &mut sent);
            Some((stream::iter(messages), (reporter, service, sent)))
        });
        batches.flatten()
    }

    fn next_messages(&self, service: &Name, sent: &mut Option<State>) -> Vec<ProxyReport> {
        let mut messages = Vec::new();

        let state = self.state(service);
        if sent.as_ref() != Some(&state) {
            let (status, changed_at) = sent.insert(state).clone();
            let status = ProxyStatus { change_age_ms: changed_at.map(age_ms).unwrap_or_default(), ..status };
            messages.push(ProxyReport { status: Some(status), samples: Vec::new() });
        }

        let samples = self.metrics.traffic.take_samples(service);
        let batches = samples.chunks(BATCH_SAMPLES_MAX);
        messages.extend(batches.map(|batch| ProxyReport { status: None, samples: batch.to_vec() }));
        messages
    }

    fn state(&self, service: &Name) -> State {
        let mut status =
            ProxyStatus { service: service.to_string(), is_transparent: self.is_transparent, ..ProxyStatus::default() };

        let Some((serial, installed_at)) = self.agent.certificate() else {
            status.start_problem = self.agent.last_error();
            return (status, None);
        };
        status.serial = serial.0.to_vec().into();
        status.has_expired_certificate = self.agent.certificate_expired_at().is_some();
        status.start_problem = self.health.start_problem().unwrap_or_default();

        let mut changed_at = self.health.changed_at().max(Some(installed_at));
        if let Some(listeners) = self.listeners.get() {
            changed_at = changed_at.max(listeners.describe(&mut status));
        }

        status.has_more_upstreams = status.upstreams.len() > LISTED_MAX;
        status.upstreams.truncate(LISTED_MAX);
        (status, changed_at)
    }
}
