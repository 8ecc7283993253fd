//! Serves the issuance log in pages. A record includes every field that the hash chain covers, so that a client can
//! verify the chain.

use std::collections::BTreeSet;

use carrack_authority::{State, WatchKey, issuance::IssuanceRecord, x509::leaf_name::LeafName};
use carrack_client::ca::{IssuanceEntry, IssuanceLogPage};
use carrack_http::response::Reply;
use tokio::time::Instant;

use crate::http::request::context::RequestContext;

/// The maximum number of records in one response, which is then about 700 KiB.
const PAGE_RECORDS_MAX: u64 = 1000;

/// `GET /v1/carrack/issuance`. A blocking query waits only while there is no record after `after`, so a client that is
/// behind gets the next page immediately.
pub(crate) async fn read(request: RequestContext) -> Reply<IssuanceLogPage> {
    let after = request.parameters.number("after")?.unwrap_or(0);
    let limit = request.parameters.number("limit")?.unwrap_or(PAGE_RECORDS_MAX).clamp(1, PAGE_RECORDS_MAX);
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);

    let deadline = Instant::now() + request.wait();
    loop {
        let view = request.view().await?;
        let page = page(view.state(), after, limit);
        let changed = view.state().modified(&WatchKey::Issuances);
        if request.parameters.index == 0 || !page.records.is_empty() || Instant::now() >= deadline {
            return Ok(request.json(&page)?.with_index(changed.0).with_freshness(view.freshness));
        }

        drop(view.applied);
        tokio::select! {
            changed = request.wait_for(WatchKey::Issuances, changed, deadline) => changed?,
            changed = request.token_changed(&view.caller, deadline) => changed?,
        }
    }
}

fn page(state: &State, after: u64, limit: usize) -> IssuanceLogPage {
    let log = state.issuance().log();
    let records = log.after(after).take(limit).map(|stored| record(stored, log.names_of(stored.sequence))).collect();
    IssuanceLogPage { head: log.head().to_string(), length: log.length(), records }
}

fn record(record: &IssuanceRecord, dns_names: Option<&BTreeSet<LeafName>>) -> IssuanceEntry {
    let issuance = &record.issuance;
    let names = || dns_names.into_iter().flatten();

    IssuanceEntry {
        sequence: record.sequence,
        serial: issuance.serial.to_string(),
        identity: issuance.identity.to_string(),
        dns_names: names().filter_map(LeafName::as_dns).map(Into::into).collect(),
        ip_addresses: names().filter_map(LeafName::as_address).map(|address| address.to_string()).collect(),
        common_name: names().find_map(LeafName::as_common).map(Into::into),
        grant: issuance.grant.to_string(),
        public_key_digest: issuance.public_key.to_string(),
        certificate_digest: issuance.certificate.to_string(),
        not_before: issuance.not_before.to_string(),
        not_after: issuance.not_after.to_string(),
        issuer: issuance.issuer.to_string(),
        holder: issuance.holder.to_string(),
        deadline: issuance.deadline.to_string(),
        recorded_at: record.recorded_at.to_string(),
        index: record.index,
        superseded_by: record.successor(),
        hash: record.hash.to_string(),
    }
}
