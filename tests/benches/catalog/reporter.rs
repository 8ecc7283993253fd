//! Emulates an agent's calls of `ReportInstances`: at most one a second, and one at a time.

use std::{mem, net::Ipv4Addr, time::Duration};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use carrack_authority::catalog::{CheckStatus, Instance};
use carrack_proto::{
    agent::{InstancePage, ReportHeader, ReportedInstance, agents_client::AgentsClient},
    convert::catalog::encode_instance,
};
use carrack_tests::wait;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::transport::Channel;
use uuid::Uuid;

use super::inventory::{Host, INSTANCES_PER_SERVICE};

/// A real agent's minimum interval between reports.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of reports that the servers may need to store one set of instances.
const ATTEMPTS_MAX: usize = 30;

/// The instances of one emulated agent. They are encoded in advance, to leave the CPU to the servers.
pub(super) struct Reporter {
    client: AgentsClient<Channel>,
    address: Ipv4Addr,
    catalog_revision: u64,
    current: Vec<ReportedInstance>,
    /// The same instances after the next change of health.
    flipped: Vec<ReportedInstance>,
}

/// A change of health that the servers have committed.
pub(super) struct AcceptedReport {
    pub(super) sent_at: Instant,
    pub(super) accepted_at: Instant,
}

impl Reporter {
    pub(super) fn new(channel: Channel, token: Uuid, host: &Host, flapping_services: usize) -> Self {
        let mut failing = host.instances.clone();
        let flapping = failing.chunks_mut(INSTANCES_PER_SERVICE).take(flapping_services).flatten();
        for check in flapping.flat_map(|instance| &mut instance.checks) {
            check.status = CheckStatus::Critical;
        }

        let secret = Bytes::copy_from_slice(token.as_bytes());
        let encode = |instance: &Instance| ReportedInstance {
            instance: encode_instance(instance),
            secret: secret.clone(),
            ..ReportedInstance::default()
        };
        Self {
            client: AgentsClient::new(channel),
            address: host.address,
            catalog_revision: 0,
            current: host.instances.iter().map(encode).collect(),
            flipped: failing.iter().map(encode).collect(),
        }
    }

    /// Reports the current instances until the servers have stored all of them.
    pub(super) async fn register(&mut self) -> anyhow::Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let call = self.client.report_instances(tokio_stream::once(self.page()));
            let response = timeout(wait::DEFAULT_TIMEOUT, call).await.context("a report of instances timed out")?;
            let result = response.context("a report of instances failed")?.into_inner();
            if let Some(refused) = result.refused.first() {
                bail!("the server refused an instance: {}", refused.reason);
            }

            self.catalog_revision = result.catalog_revision;
            if !result.is_incomplete {
                return Ok(());
            }
            sleep(REPORT_INTERVAL).await;
        }

        bail!("the instances of {} are incomplete after {ATTEMPTS_MAX} reports", self.address)
    }

    /// Reports a change of health every second from `start` to `end`. A slow report delays the next change, so two
    /// changes never cancel each other.
    pub(super) async fn flap(&mut self, start: Instant, end: Instant) -> anyhow::Result<Vec<AcceptedReport>> {
        let mut accepted = Vec::new();
        let mut due = start;
        while due < end {
            sleep_until(due).await;

            let sent_at = Instant::now();
            let previous_revision = self.catalog_revision;
            mem::swap(&mut self.current, &mut self.flipped);
            self.register().await?;
            ensure!(self.catalog_revision > previous_revision, "a change of health did not change the catalog");

            let accepted_at = Instant::now();
            accepted.push(AcceptedReport { sent_at, accepted_at });
            due = accepted_at.max(sent_at + REPORT_INTERVAL);
        }

        Ok(accepted)
    }

    /// The limit of `--services-per-agent` keeps a report within one page.
    fn page(&self) -> InstancePage {
        let header =
            ReportHeader { based_on: self.catalog_revision, address: self.address.to_string(), keeps_unlisted: false };
        InstancePage { header: Some(header), instances: self.current.clone(), removed: Vec::new(), is_last: true }
    }
}
