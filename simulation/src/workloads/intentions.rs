//! Writes and watches intentions and revocations. Each pair of services has a single writer. A consistent read must
//! return that writer's last write, or a write whose outcome is unknown (`no_lost_write`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use carrack_authority::time::Timestamp;
use carrack_client::error_reason::ErrorReason;
use rand::{RngExt, seq::IndexedRandom};
use serde_json::json;

use super::{RESPONSE_TIMEOUT, Worker, agent::programs::PROGRAMS_MAX};
use crate::{
    client::{ApiRequest, ApiResponse, RequestFailure},
    invariants::observations::{ClientEvent, Observation},
    trace::{EventDetail, Kind},
    world::{PRIMARY, datacenter_name},
};

/// A source service and a destination service.
type Pair = (String, String);

/// How many service pairs with recently written intentions are remembered. The authorization workload prefers them.
const WRITTEN_PAIRS_MAX: usize = 8;
/// The maximum number of leaves that one client revokes, so that most leaves stay usable.
const REVOKED_MAX: usize = 3;
const ANY: &str = "*";

pub(super) async fn write(mut worker: Worker) {
    let own = own_pairs(&worker);
    let mut writer = Writer::default();
    worker.client.set_token(worker.shared.operator_token());
    while worker.should_continue().await {
        match worker.random.random_range(0..20) {
            0 => revoke(&mut worker, &mut writer).await,
            1..=3 => writer.read(&mut worker, &own).await,
            _ => writer.write_random(&mut worker, &own).await,
        }
    }
}

/// Returns the service pairs whose intentions only this client writes. Few pairs have a wildcard, because a wildcard
/// affects every service.
fn own_pairs(worker: &Worker) -> Vec<Pair> {
    let clients = worker.shared.scenario.clients;
    let own = (0..clients).find(|number| super::client_host(*number) == worker.host).unwrap_or(0);
    // In runs with proxies, write intentions only for the proxied services, so that changes hit open connections.
    let services_max = if worker.shared.scenario.has_programs() { PROGRAMS_MAX } else { usize::MAX };
    let services: Vec<String> =
        worker.shared.workload_record().service_tokens.keys().take(services_max).cloned().collect();

    let named = services.iter().flat_map(|from| services.iter().map(move |to| (from.clone(), to.clone())));
    let mut pairs: Vec<Pair> = named.collect();
    pairs.extend(services.first().map(|service| (ANY.to_owned(), service.clone())));
    pairs.extend(services.last().map(|service| (service.clone(), ANY.to_owned())));
    pairs.push((ANY.into(), ANY.into()));

    let own = pairs.into_iter().enumerate().filter(|(number, _)| number % clients == own);
    own.map(|(_, pair)| pair).collect()
}

/// The descriptions that a service pair's intention may currently have. `None` means that the intention may be absent.
#[derive(Default)]
struct PossibleDescriptions(BTreeSet<Option<String>>);

#[derive(Default)]
struct Writer {
    number: u64,
    possible: BTreeMap<Pair, PossibleDescriptions>,
    revoked: usize,
}

impl Writer {
    /// Sets the intention of a random pair to allow or deny, or deletes it.
    async fn write_random(&mut self, worker: &mut Worker, own: &[Pair]) {
        let Some(pair) = own.choose(&mut worker.random).cloned() else { return };
        self.number += 1;
        let host = worker.any_server();
        let description = format!("flip {} of {}", self.number, worker.host);
        let path = path(&pair);
        let action = ["allow", "deny", ""][worker.random.random_range(0..3)];
        let (method, body) = match action {
            "" => ("DELETE", None),
            action => ("PUT", Some(json!({"Action": action, "Description": description}))),
        };

        let call = ApiRequest { method, path: &path, body, within: RESPONSE_TIMEOUT };
        let response = worker.client.call(&host, call).await;

        let written = (!action.is_empty()).then_some(description);
        let is_done = response.as_ref().is_ok_and(ApiResponse::is_success);
        worker.shared.count_operation("write an intention", is_done);
        let what = format!("{} to {}: {}", pair.0, pair.1, if action.is_empty() { "deleted" } else { action });
        note(worker, &what, &response);

        let possible =
            self.possible.entry(pair.clone()).or_insert_with(|| PossibleDescriptions(BTreeSet::from([None])));
        match &response {
            Ok(response) if response.is_success() => {
                possible.set(written);
                let mut workload_record = worker.shared.workload_record();
                if pair.0 != ANY && pair.1 != ANY {
                    workload_record.written_pairs.push_back(pair);
                }
                if workload_record.written_pairs.len() > WRITTEN_PAIRS_MAX {
                    workload_record.written_pairs.pop_front();
                }
            }
            Ok(response) if response.status < 500 && response.status != 409 => {}
            Err(RequestFailure::NotSent(_)) => {}
            Ok(_) | Err(RequestFailure::NoAnswer(_)) => possible.may_become(written),
        }
    }

    /// Reads the intention of a random pair consistently from the primary, and checks it against this client's writes.
    async fn read(&mut self, worker: &mut Worker, own: &[Pair]) {
        let Some(pair) = own.choose(&mut worker.random).cloned() else { return };
        let host = worker.any_server();
        let path = format!("{}&consistent&dc={}", path(&pair), datacenter_name(PRIMARY));
        let call = ApiRequest { method: "GET", path: &path, body: None, within: RESPONSE_TIMEOUT };
        let Ok(response) = worker.client.call(&host, call).await else { return };
        worker.shared.count_operation("read an intention", response.is_success() || response.status == 404);

        let found = match response.status {
            200 => response.json()["Description"].as_str().map(str::to_owned),
            404 if response.reason == Some(ErrorReason::IntentionNotFound) => None,
            _ => return,
        };
        let possible =
            self.possible.entry(pair.clone()).or_insert_with(|| PossibleDescriptions(BTreeSet::from([None])));
        if !possible.0.contains(&found) {
            let text = format!(
                "a consistent read of the intention {} to {} on {host} returned {found:?}; expected one of {:?}",
                pair.0, pair.1, possible.0
            );
            worker.shared.violate("no_lost_write", text);
        }
    }
}

impl PossibleDescriptions {
    /// Records an acknowledged write. Earlier writes with an unknown outcome stay possible, because they may commit
    /// later.
    fn set(&mut self, row: Option<String>) {
        let certain = self.0.len() == 1;
        if certain {
            self.0.clear();
        }
        self.0.insert(row);
    }

    fn may_become(&mut self, row: Option<String>) {
        self.0.insert(row);
    }
}

fn path((source, destination): &Pair) -> String {
    format!("/v1/connect/intentions/exact?source={source}&destination={destination}")
}

/// Revokes a random leaf that a client holds.
async fn revoke(worker: &mut Worker, writer: &mut Writer) {
    if writer.revoked >= REVOKED_MAX {
        return;
    }

    let serials: Vec<_> = worker.shared.workload_record().newest.values().copied().collect();
    let Some(serial) = serials.choose(&mut worker.random).copied() else { return };
    let not_after = worker.shared.workload_record().leaves.get(&serial).map(|leaf| leaf.not_after);
    let Some(not_after) = not_after else { return };

    // The operator gives a time that is too early for half of the leaves.
    let error = if serial.0[19] % 2 == 0 { not_after.since(worker.shared.clock.now()) / 2 } else { Duration::ZERO };
    let not_after: Timestamp = not_after.minus(error);

    let host = worker.any_server();
    let body = json!({"SerialNumber": serial.to_string(), "NotAfter": not_after.to_string(), "Reason": "a test"});
    let path = "/v1/carrack/revocation";
    let call = ApiRequest { method: "PUT", path, body: Some(body), within: RESPONSE_TIMEOUT };
    let response = worker.client.call(&host, call).await;

    let is_done = response.as_ref().is_ok_and(ApiResponse::is_success);
    worker.shared.count_operation("revoke a leaf", is_done);
    note(worker, &format!("revoke the leaf {serial}"), &response);
    writer.revoked += usize::from(is_done);
}

fn note(worker: &Worker, what: &str, response: &Result<ApiResponse, RequestFailure>) {
    let (detail, text) = match response {
        Ok(response) if response.is_success() => (EventDetail::None, "done".into()),
        Ok(response) => (EventDetail::Failed, format!("{} {}", response.status, response.text())),
        Err(failure) => (EventDetail::Failed, failure.to_string()),
    };
    worker.shared.note_detail(&worker.host, Kind::Client, detail, format!("{what}: {text}"));
}

/// Watches a destination's intentions with blocking queries on random servers. A server's index must never decrease,
/// and only a change to that destination may wake the query.
pub(super) async fn watch(mut worker: Worker) {
    worker.client.set_token(worker.shared.operator_token());
    let services: Vec<String> = worker.shared.workload_record().service_tokens.keys().cloned().collect();
    let mut newest: BTreeMap<(String, u32, String), u64> = BTreeMap::new();

    while worker.should_continue().await {
        let Some(destination) = services.choose(&mut worker.random).cloned() else { return };
        let host = worker.any_server();
        for _ in 0..worker.random.random_range(2..6) {
            let starts = worker.shared.servers[&host].starts();
            let known = newest.entry((host.clone(), starts, destination.clone())).or_default();
            let after = *known;

            let path =
                format!("/v1/connect/intentions/match?by=destination&name={destination}&index={after}&wait=2s&stale");
            let call = ApiRequest { method: "GET", path: &path, body: None, within: RESPONSE_TIMEOUT };
            let response = worker.client.call(&host, call).await;
            let is_success = response.as_ref().is_ok_and(ApiResponse::is_success);
            worker.shared.count_operation("watch intentions", is_success);
            let Some(response) = response.ok().filter(|_| is_success) else { break };

            let index = response.index.unwrap_or(0);
            if starts != worker.shared.servers[&host].starts() {
                break;
            }
            if index < after {
                let text = format!("{host} returned index {index} after {after} for the intentions of {destination}");
                worker.shared.violate("watch_monotone", text);
            }
            *known = index;

            let datacenter = worker.datacenter;
            let host = host.clone();
            let destination = destination.clone();
            worker.shared.observe(Observation::Client(ClientEvent::BlockingQueryReturned {
                datacenter,
                host,
                destination,
                after,
                index,
            }));
        }
    }
}
