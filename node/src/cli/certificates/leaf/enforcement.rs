//! The part of `carrack leaf revoke` that shows which CRL subscribers enforce the revocation.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{error_text::counted, time::format_short_duration};
use carrack_client::{
    ca::{CrlEnforcement, ENFORCEMENT_SERIALS_MAX, UnreachedDatacenter},
    endpoints::READ_CRL_ENFORCEMENT,
};
use futures::future::join_all;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cli::{
    client::Client,
    error::CliError,
    output::{Format, Merged, Output, visible},
};

/// Without `--watch`, how long the command waits until the issuers' servers have signed their CRLs.
const SIGNING_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Limits the delay that an unreachable datacenter causes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The enforcement of a revocation in all datacenters.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Enforcement {
    datacenters: Vec<CrlEnforcement>,
    /// The datacenters that may have subscribers, and did not respond.
    unreached_datacenters: Vec<UnreachedDatacenter>,
    #[serde(skip)]
    watched_for: Option<Duration>,
}

impl Enforcement {
    /// Waits until the CRLs list `serials`. With a timeout in `watch`, waits until every subscriber has loaded them.
    pub(super) async fn wait(
        mut serials: Vec<String>,
        watch: Option<Duration>,
        client: &Client,
        output: &mut Output<'_>,
    ) -> Self {
        let (started, mut shown) = (Instant::now(), None);
        let mut has_withdrawn = false;
        loop {
            let all = Self { watched_for: watch, ..Self::read(&serials, has_withdrawn, client).await };
            let is_listed = all.datacenters.iter().all(|it| it.unlisted.is_empty());
            let is_done = all.is_complete() || (is_listed && watch.is_none());
            if is_done || started.elapsed() >= watch.unwrap_or(SIGNING_WAIT) {
                return all;
            }
            if watch.is_some() && output.format() != Format::Json && shown.replace(all.counts()) != Some(all.counts()) {
                output.note(&all.summary());
            }
            // Other datacenters would wait forever for an entry of a certificate whose issuer is revoked.
            let withdrawn =
                BTreeSet::from_iter(all.datacenters.iter().flat_map(|it| &it.withdrawn).map(|it| digits(it)));
            serials.retain(|serial| !withdrawn.contains(&digits(serial)));
            has_withdrawn |= !withdrawn.is_empty();
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn read(serials: &[String], has_withdrawn: bool, client: &Client) -> Self {
        // An empty list selects the current set of CRLs, which lacks those that are withdrawn.
        let batches = serials.chunks(ENFORCEMENT_SERIALS_MAX).map(|batch| batch.join(","));
        let batches = Vec::from_iter(batches.chain(has_withdrawn.then(String::new)));
        let mut all = Self::default();
        match read_datacenter(&batches, None, client).await {
            Ok(local) if local.has_subscribers() => all.datacenters.push(local),
            // An older release has no subscribers.
            Ok(_) | Err(CliError::Refused { status: 404, .. }) => {}
            Err(error) => all.add_unreached("this datacenter", &error),
        }
        let others = all.datacenters.first().map(|local| local.other_datacenters.clone()).unwrap_or_default();
        let responses = join_all(others.iter().map(|other| read_datacenter(&batches, Some(&other.name), client))).await;
        for (other, response) in others.iter().zip(responses) {
            match response {
                Ok(found) => all.datacenters.push(found),
                Err(error) if other.has_subscribers => all.add_unreached(&other.name, &error),
                // That datacenter could only have explained a missing entry.
                Err(_) => {}
            }
        }
        all
    }

    fn add_unreached(&mut self, name: &str, error: &CliError) {
        self.unreached_datacenters.push(UnreachedDatacenter { name: name.into(), reason: error.to_string() });
    }

    /// Returns the number of subscribers that enforce the revocation, and the number of all subscribers.
    fn counts(&self) -> (u64, u64) {
        self.datacenters.iter().fold((0, 0), |(enforcing, all), it| (enforcing + it.enforcing, all + it.subscribers))
    }

    fn is_complete(&self) -> bool {
        self.unreached_datacenters.is_empty() && self.datacenters.iter().all(|it| it.enforcing == it.subscribers)
    }

    fn summary(&self) -> String {
        let (enforcing, all) = self.counts();
        format!("The revocation is enforced by {enforcing} of {}.", counted(all, "CRL subscriber"))
    }

    /// Adds `CRLEnforcement` to a JSON object, if there are subscribers or the user has requested it.
    pub(super) fn added_to(&self, object: impl Serialize) -> impl Serialize {
        let is_relevant = self.watched_for.is_some() || !self.datacenters.is_empty();
        Merged { base: object, added: if is_relevant { json!({ "CRLEnforcement": self }) } else { json!({}) } }
    }

    pub(super) fn print(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        if self.watched_for.is_some() {
            output.line(&self.summary())?;
            for it in self.datacenters.iter().filter(|it| it.enforcing < it.subscribers) {
                let more = (it.subscribers - it.enforcing).saturating_sub(it.pending.len() as u64);
                let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                output.line(&visible(&format!(
                    "Not enforced in {}: {}{more}",
                    it.datacenter,
                    it.pending.join(", ")
                )))?;
            }
        } else if !self.is_complete() {
            output.line("Run this command with --watch to wait until the CRL subscribers enforce the revocation.")?;
        }
        for it in &self.unreached_datacenters {
            output
                .line(&visible(&format!("Warning: cannot check the CRL subscribers in {}: {}", it.name, it.reason)))?;
        }
        let mut unlisted = Vec::from_iter(self.datacenters.iter().flat_map(|it| &it.unlisted));
        let explained =
            BTreeSet::from_iter(unlisted.iter().filter(|it| it.reason.is_some()).map(|it| &it.serial_number));
        let mut reasons = BTreeSet::new();
        unlisted
            .retain(|it| (it.reason.is_some() || !explained.contains(&it.serial_number)) && reasons.insert(&it.reason));
        unlisted.iter().try_for_each(|it| {
            let reason = it.reason.as_deref().unwrap_or(
                "its datacenter has not delivered a new CRL, or has no record of the certificate. If that persists, \
                 `carrack status` shows the remedy",
            );
            output.line(&visible(&format!("Warning: the CRL lacks the certificate {}: {reason}.", it.serial_number)))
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

/// Combines the responses for all batches. Subscribers load the sets in order, so the lowest count applies to all.
async fn read_datacenter(batches: &[String], name: Option<&str>, client: &Client) -> Result<CrlEnforcement, CliError> {
    let mut all: Option<CrlEnforcement> = None;
    for batch in batches {
        let request = READ_CRL_ENFORCEMENT.request().query("serials", batch).optional("dc", name);
        let mut next = client.send(request.timeout(REQUEST_TIMEOUT)).await?.value;
        if !next.has_subscribers() {
            return Ok(next);
        }
        if let Some(mut earlier) = all {
            if earlier.enforcing < next.enforcing {
                std::mem::swap(&mut earlier, &mut next);
            }
            next.unlisted.append(&mut earlier.unlisted);
            next.withdrawn.append(&mut earlier.withdrawn);
        }
        all = Some(next);
    }
    Ok(all.unwrap_or_default())
}

/// Normalizes a serial number, which users also write in uppercase or without colons.
fn digits(serial: &str) -> String {
    serial.replace(':', "").trim_start_matches('0').to_ascii_lowercase()
}
