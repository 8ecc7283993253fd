//! The part of `carrack leaf revoke` that shows which CRL subscribers enforce the revocation.

use std::{collections::BTreeSet, slice, time::Duration};

use carrack_authority::{text::error_text::counted, time::format_short_duration};
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Merged, Output, visible},
};
use carrack_client::{
    ca::{CrlEnforcement, ENFORCEMENT_SERIALS_MAX, UnreachedDatacenter},
    endpoints::READ_CRL_ENFORCEMENT,
};
use futures::future::join_all;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

/// Without `--watch`, how long the command waits until the issuers' servers have signed their CRLs.
const SIGNING_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Limits the delay that an unreachable datacenter causes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The enforcement of a revocation in all datacenters.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Enforcement {
    datacenters: Vec<CrlEnforcement>,
    /// The datacenters that may have subscribers, and did not respond.
    unreached_datacenters: Vec<UnreachedDatacenter>,
    #[serde(skip)]
    watched_for: Option<Duration>,
    /// The batch of serial numbers that is furthest from being enforced.
    #[serde(skip)]
    slowest_batch: Option<(Lag, String)>,
}

/// How far a batch is from being enforced in one datacenter. The fields are compared in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lag {
    is_unlisted: bool,
    pending_subscribers: u64,
}

impl Enforcement {
    /// Waits until the CRLs list `serials`. With a timeout in `watch`, waits until every subscriber has loaded them.
    pub(crate) async fn wait(
        mut serials: Vec<String>,
        watch: Option<Duration>,
        client: &Client,
        output: &mut Output<'_>,
    ) -> Self {
        let started = Instant::now();
        let mut printed_counts = None;
        let mut batches = to_batches(&serials);
        // Thousands of serial numbers take many requests, so only the slowest batch is polled until it is enforced.
        let mut polled_batch = None;

        loop {
            let polled = polled_batch.as_ref().map_or(&batches[..], slice::from_ref);
            let enforcement = Self { watched_for: watch, ..Self::read(polled, client).await };
            let is_listed = enforcement.datacenters.iter().all(|datacenter| datacenter.unlisted.is_empty());
            let is_done = enforcement.is_complete() || (is_listed && watch.is_none());
            if is_done || started.elapsed() >= watch.unwrap_or(SIGNING_WAIT) {
                if polled.len() == batches.len() {
                    return enforcement;
                }

                // The result must cover every batch.
                polled_batch = None;
                continue;
            }

            if watch.is_some()
                && output.format() != Format::Json
                && printed_counts.replace(enforcement.counts()) != Some(enforcement.counts())
            {
                output.note(&enforcement.summary());
            }

            // Other datacenters would wait forever for an entry of a certificate whose issuer is revoked.
            let withdrawn = enforcement.datacenters.iter().flat_map(|datacenter| &datacenter.withdrawn);
            let withdrawn = BTreeSet::from_iter(withdrawn.map(|serial| normalize_serial(serial)));
            if withdrawn.is_empty() {
                polled_batch = enforcement.slowest_batch.map(|(_, batch)| batch);
            } else {
                serials.retain(|serial| !withdrawn.contains(&normalize_serial(serial)));
                batches = to_batches(&serials);
                // An empty list selects the current set of CRLs, which lacks those that are withdrawn.
                batches.push(String::new());
                polled_batch = None;
            }

            sleep(POLL_INTERVAL).await;
        }
    }

    async fn read(batches: &[String], client: &Client) -> Self {
        let mut enforcement = Self::default();
        match read_datacenter(batches, None, client).await {
            Ok(responses) => enforcement.add_datacenter(batches, responses),
            Err(error) => enforcement.add_unreached("this datacenter", &error),
        }
        enforcement.datacenters.retain(CrlEnforcement::has_subscribers);

        let others = enforcement.datacenters.first().map(|local| local.other_datacenters.clone()).unwrap_or_default();
        let results = join_all(others.iter().map(|other| read_datacenter(batches, Some(&other.name), client))).await;
        for (other, result) in others.iter().zip(results) {
            match result {
                Ok(responses) => enforcement.add_datacenter(batches, responses),
                Err(error) if other.has_subscribers => enforcement.add_unreached(&other.name, &error),
                // That datacenter could only have explained a missing entry.
                Err(_) => {}
            }
        }
        enforcement
    }

    /// Adds one datacenter's responses to `batches`.
    fn add_datacenter(&mut self, batches: &[String], responses: Vec<CrlEnforcement>) {
        for (batch, response) in batches.iter().zip(&responses) {
            let lag = Lag {
                is_unlisted: !response.unlisted.is_empty(),
                pending_subscribers: response.subscribers.saturating_sub(response.enforcing),
            };
            if self.slowest_batch.as_ref().is_none_or(|(largest, _)| lag >= *largest) {
                self.slowest_batch = Some((lag, batch.clone()));
            }
        }

        self.datacenters.extend(responses.into_iter().reduce(combine));
    }

    fn add_unreached(&mut self, name: &str, error: &CliError) {
        self.unreached_datacenters.push(UnreachedDatacenter { name: name.into(), reason: error.to_string() });
    }

    /// Returns the number of subscribers that enforce the revocation, and the number of all subscribers.
    fn counts(&self) -> (u64, u64) {
        let enforcing = self.datacenters.iter().map(|datacenter| datacenter.enforcing).sum();
        let total = self.datacenters.iter().map(|datacenter| datacenter.subscribers).sum();
        (enforcing, total)
    }

    fn is_complete(&self) -> bool {
        self.unreached_datacenters.is_empty()
            && self.datacenters.iter().all(|datacenter| datacenter.enforcing == datacenter.subscribers)
    }

    fn summary(&self) -> String {
        let (enforcing, total) = self.counts();
        format!("The revocation is enforced by {enforcing} of {}.", counted(total, "CRL subscriber"))
    }

    /// Adds `CRLEnforcement` to a JSON object, if there are subscribers or the user has requested it.
    pub(crate) fn added_to(&self, object: impl Serialize) -> impl Serialize {
        let is_relevant = self.watched_for.is_some() || !self.datacenters.is_empty();
        Merged { base: object, added: if is_relevant { json!({ "CRLEnforcement": self }) } else { json!({}) } }
    }

    pub(super) fn print(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        if self.watched_for.is_some() {
            output.line(&self.summary())?;
            for datacenter in self.datacenters.iter().filter(|datacenter| datacenter.enforcing < datacenter.subscribers)
            {
                let more =
                    (datacenter.subscribers - datacenter.enforcing).saturating_sub(datacenter.pending.len() as u64);
                let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                output.line(&visible(&format!(
                    "Not enforced in {}: {}{more}",
                    datacenter.datacenter,
                    datacenter.pending.join(", ")
                )))?;
            }
        } else if !self.is_complete() {
            output.line("Run this command with --watch to wait until the CRL subscribers enforce the revocation.")?;
        }

        self.print_warnings(output)
    }

    /// Prints the datacenters that were not checked, and the certificates that no CRL lists.
    pub(crate) fn print_warnings(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        for datacenter in &self.unreached_datacenters {
            output.line(&visible(&format!(
                "Warning: cannot check the CRL subscribers in {}: {}",
                datacenter.name, datacenter.reason
            )))?;
        }
        // Print one certificate per reason. An entry without a reason is dropped if another entry explains it.
        let mut unlisted = Vec::from_iter(self.datacenters.iter().flat_map(|datacenter| &datacenter.unlisted));
        let explained =
            BTreeSet::from_iter(unlisted.iter().filter(|leaf| leaf.reason.is_some()).map(|leaf| &leaf.serial_number));
        let mut reasons = BTreeSet::new();
        unlisted.retain(|leaf| {
            (leaf.reason.is_some() || !explained.contains(&leaf.serial_number)) && reasons.insert(&leaf.reason)
        });

        unlisted.iter().try_for_each(|leaf| {
            let reason = leaf.reason.as_deref().unwrap_or(
                "its datacenter has not delivered a new CRL, or has no record of the certificate. If that persists, \
                 `carrack status` shows the remedy",
            );
            output.line(&visible(&format!("Warning: the CRL lacks the certificate {}: {reason}.", leaf.serial_number)))
        })
    }

    /// Fails if `--watch` has timed out.
    pub(super) fn into_result(self) -> Result<(), CliError> {
        let Some(timeout) = self.watched_for.filter(|_| !self.is_complete()) else { return Ok(()) };
        let text = format!(
            "the revocation is recorded, but not every CRL subscriber has confirmed it within {}; see `carrack status`",
            format_short_duration(timeout)
        );
        Err(CliError::Pending { text })
    }
}

fn to_batches(serials: &[String]) -> Vec<String> {
    serials.chunks(ENFORCEMENT_SERIALS_MAX).map(|batch| batch.join(",")).collect()
}

/// Returns one datacenter's response to each batch, or only one response if there are no subscribers.
async fn read_datacenter(
    batches: &[String],
    name: Option<&str>,
    client: &Client,
) -> Result<Vec<CrlEnforcement>, CliError> {
    let mut responses = Vec::new();
    for batch in batches {
        let request = READ_CRL_ENFORCEMENT.request().query("serials", batch).optional("dc", name);
        let response = client.send(request.timeout(REQUEST_TIMEOUT)).await?.value;
        if !response.has_subscribers() {
            return Ok(vec![response]);
        }
        responses.push(response);
    }
    Ok(responses)
}

/// Combines the responses for two batches. Subscribers load the sets in order, so the lower count applies to both.
fn combine(earlier: CrlEnforcement, later: CrlEnforcement) -> CrlEnforcement {
    let (mut slower, mut faster) =
        if earlier.enforcing < later.enforcing { (earlier, later) } else { (later, earlier) };
    slower.unlisted.append(&mut faster.unlisted);
    slower.withdrawn.append(&mut faster.withdrawn);
    slower
}

/// Normalizes a serial number, which users also write in uppercase or without colons.
fn normalize_serial(serial: &str) -> String {
    serial.replace(':', "").trim_start_matches('0').to_ascii_lowercase()
}
