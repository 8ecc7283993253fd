//! Watches the roots and the issuance log with blocking queries, and checks that the index from any one server never
//! decreases.

use std::collections::BTreeMap;

use rand::RngExt;

use super::{RESPONSE_TIMEOUT, Worker};
use crate::{client::ApiRequest, trace::Kind, world::shared::RunContext};

pub(super) async fn run(mut worker: Worker) {
    worker.client.set_token(worker.shared.operator_token());
    let mut seen = LatestIndexes::default();
    let mut after = 0;
    while worker.should_continue().await {
        let host = worker.any_server();
        if worker.random.random_ratio(1, 2) {
            watch_roots(&mut worker, &host, &mut seen).await;
        } else {
            after = read_issuances(&mut worker, &host, after).await;
        }
    }
}

/// The latest index returned by each server, and the latest index returned by any consistent read.
#[derive(Default)]
struct LatestIndexes {
    by_host: BTreeMap<(String, u32), u64>,
    consistent: u64,
}

impl LatestIndexes {
    fn check(&mut self, shared: &RunContext, host: &str, index: u64, is_consistent: bool) {
        let starts = shared.servers[host].starts();
        let newest = self.by_host.entry((host.to_owned(), starts)).or_default();
        if index < *newest {
            shared.violate("watch_monotone", format!("{host} returned index {index} after {newest} for the roots"));
        }
        *newest = index.max(*newest);

        if is_consistent {
            if index < self.consistent {
                let text = format!(
                    "a consistent read of the roots on {host} returned index {index} after {}",
                    self.consistent
                );
                shared.violate("watch_monotone", text);
            }
            self.consistent = index.max(self.consistent);
        }
    }
}

async fn watch_roots(worker: &mut Worker, host: &str, seen: &mut LatestIndexes) {
    let starts = worker.shared.servers[host].starts();
    let newest = seen.by_host.get(&(host.to_owned(), starts)).copied().unwrap_or(0);
    let mode = ["", "&consistent", "&stale"][worker.random.random_range(0..3)];
    let is_consistent = mode == "&consistent";
    // A blocking query uses this server's last index. A consistent read does not block.
    let path = if is_consistent {
        "/v1/connect/ca/roots?consistent".to_owned()
    } else {
        format!("/v1/connect/ca/roots?index={newest}&wait=2s{mode}")
    };

    let response =
        worker.client.call(host, ApiRequest { method: "GET", path: &path, body: None, within: RESPONSE_TIMEOUT }).await;
    let is_success = response.as_ref().is_ok_and(|response| response.is_success());
    worker.shared.count_operation("watch roots", is_success);

    let Ok(response) = response else { return };
    if response.is_success() && starts == worker.shared.servers[host].starts() {
        seen.check(&worker.shared, host, response.index.unwrap_or(0), is_consistent);
    }
}

/// Reads the next page of the issuance log, and checks that its sequence numbers increase.
async fn read_issuances(worker: &mut Worker, host: &str, after: u64) -> u64 {
    let path = format!("/v1/carrack/issuance?after={after}&limit=50&stale");
    let response =
        worker.client.call(host, ApiRequest { method: "GET", path: &path, body: None, within: RESPONSE_TIMEOUT }).await;
    let is_success = response.as_ref().is_ok_and(|response| response.is_success());
    worker.shared.count_operation("read issuances", is_success);
    let Some(response) = response.ok().filter(|response| response.is_success()) else { return after };

    let mut expected = after;
    for record in response.json()["Records"].as_array().cloned().unwrap_or_default() {
        let sequence = record["Sequence"].as_u64().unwrap_or(0);
        // Expired records are pruned, and a newer leaf with a shorter TTL can expire first. Sequence numbers may
        // therefore have gaps, but must increase.
        if sequence <= expected {
            let text = format!("the issuance log on {host} has sequence {sequence} after {expected}");
            worker.shared.violate("issuance_log_complete", text);
        }
        expected = sequence;
    }

    worker.shared.note(&worker.host, Kind::Client, format!("read issuances of {host} up to {expected}"));
    expected.max(after)
}
