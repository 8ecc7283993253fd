//! Tests for lost updates to the CA configuration by writing it concurrently with the operator. Each writer changes its
//! own keys and replaces the whole configuration with a compare-and-set. This workload pauses between its read and its
//! write. Every read must contain the last values of both writers.

use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{RESPONSE_TIMEOUT, Worker, client_host};
use crate::{
    client::{ApiRequest, ApiResponse},
    coverage::CoveragePoint,
    faults::{Fault, OperatorAction, PlannedFault},
    trace::Kind,
    world::{PRIMARY, datacenter_name},
};

/// The CA configuration key that this workload changes. The values written are too high to throttle any client.
const KEY: &str = "CSRMaxConcurrent";
const NAME: &str = "no_lost_write";

/// This workload's last confirmed write, and its writes with unknown outcomes.
#[derive(Default)]
struct ConfigWrites {
    /// The value that this workload last read or successfully wrote.
    last: Option<u64>,
    /// The compare-and-set index and the value of each write with an unknown outcome.
    pending: Vec<(u64, u64)>,
}

pub(super) async fn run(mut worker: Worker) {
    // Skip runs with a forced rotation. Each configuration write resends the roots to the secondaries, which would hide
    // the replication race that those runs test.
    let is_forced = |planned: &PlannedFault| matches!(planned.fault, Fault::Operator(OperatorAction::ForceRotation));
    if worker.host != client_host(0) || worker.shared.scenario.plan.iter().any(is_forced) {
        return;
    }

    // All datacenters share the primary's configuration. `?dc=` sends both reads and writes to the primary.
    let path = format!("/v1/connect/ca/configuration?dc={}", datacenter_name(PRIMARY));
    let mut written = ConfigWrites::default();
    while worker.should_continue().await {
        let before = worker.shared.workload_record().configured.clone();
        let Some(mut configuration) = read(&mut worker, &path).await else { continue };
        let after = worker.shared.workload_record().configured.clone();

        if before.changes == after.changes {
            for (key, value) in after.known() {
                if configuration["Config"][key] != *value {
                    let text = format!(
                        "the operator set {key} to {value}, but a read returned {}",
                        configuration["Config"][key]
                    );
                    worker.shared.violate(NAME, text);
                }
            }
        }

        let index = configuration["ModifyIndex"].as_u64().unwrap_or_default();
        let found = configuration["Config"][KEY].as_u64().unwrap_or_default();
        if let Err(text) = written.check(index, found) {
            worker.shared.violate(NAME, text);
        }

        sleep(worker.shared.scenario.think * worker.random.random_range(0..4)).await;
        let new_value = 1000 + worker.random.random_range(0..100_u64);
        configuration["Config"][KEY] = json!(new_value);
        let host = worker.any_server();
        let call = ApiRequest { method: "PUT", path: &path, body: Some(configuration), within: RESPONSE_TIMEOUT };
        let outcome = worker.client.call(&host, call).await;
        worker.shared.count_operation("configure", outcome.as_ref().is_ok_and(ApiResponse::is_success));

        match outcome {
            // A no-op write leaves the index unchanged, so pending writes may still commit.
            Ok(response) if response.is_success() && new_value == found => {}
            Ok(response) if response.is_success() => {
                written = ConfigWrites { last: Some(new_value), pending: Vec::new() }
            }
            // Status 409 means that the write had no effect, unless it reports a rolled-back rotation. In that case the
            // write's other changes remain in effect, so the write counts as pending.
            Ok(response) if response.status == 409 && !body_contains(&response, "was rolled back") => {
                worker.shared.mark(CoveragePoint::ConfigurationContended);
            }
            _ => written.pending.push((index, new_value)),
        }
        worker.shared.note(&worker.host, Kind::Client, format!("tried to change {KEY} from {found} to {new_value}"));
    }
}

fn body_contains(response: &ApiResponse, text: &str) -> bool {
    String::from_utf8_lossy(&response.body).contains(text)
}

impl ConfigWrites {
    /// Checks a read against the earlier writes, and discards the pending writes that can no longer commit.
    fn check(&mut self, index: u64, found: u64) -> Result<(), String> {
        let is_pending = self.pending.iter().any(|(_, value)| *value == found);
        let result = match self.last {
            Some(last) if last != found && !is_pending => {
                Err(format!("the only writer of {KEY} set it to {last}, but it is {found} at index {index}"))
            }
            _ => Ok(()),
        };

        // A compare-and-set with an older index will be rejected.
        self.pending.retain(|(expected, _)| *expected == index);
        self.last = Some(found);
        result
    }
}

async fn read(worker: &mut Worker, path: &str) -> Option<Value> {
    let host = worker.any_server();
    let call = ApiRequest { method: "GET", path, body: None, within: RESPONSE_TIMEOUT };
    let response = worker.client.call(&host, call).await.ok()?;
    response.is_success().then(|| response.json())
}
