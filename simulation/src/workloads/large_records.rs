//! Creates policies, roles and tokens of the maximum request size, and more of them than fit in one storage envelope.
//! They must survive snapshots, snapshot transfers and restarts like any other record. A server that cannot persist
//! them violates `accepted_fits_a_snapshot`.

use carrack_authority::access::acl::policy::RULES_BYTES_MAX;
use serde_json::{Value, json};

use super::{RESPONSE_TIMEOUT, Worker};
use crate::{
    client::{ApiRequest, ApiResponse},
    trace::Kind,
};

/// The size limit of a storage envelope (one stored chunk of a snapshot) in runs with large records. It is slightly
/// above the largest command, because filling a production-size envelope would take minutes per seed.
pub(crate) const ENVELOPE_BYTES: usize = 576 << 10;
/// The number of maximum-size policies that overflows one envelope.
const POLICIES: usize = ENVELOPE_BYTES / RULES_BYTES_MAX + 1;
/// Limits retries, because a request that gets no response may still have created its record.
const ATTEMPTS_MAX: usize = 3 * POLICIES;

pub(super) async fn run(mut worker: Worker) {
    let mut written = 0;
    for attempt in 0..ATTEMPTS_MAX {
        let Some((path, body)) = record(written, &format!("large-{attempt}")) else { return };
        if !worker.should_continue().await {
            return;
        }

        worker.client.set_token(worker.shared.operator_token());
        let host = worker.any_server();
        let call = ApiRequest { method: "PUT", path, body: Some(body), within: RESPONSE_TIMEOUT };
        let response = worker.client.call(&host, call).await;

        let is_done = response.as_ref().is_ok_and(ApiResponse::is_success);
        written += usize::from(is_done);
        worker.shared.count_operation("large record", is_done);
        let text = response.map_or_else(|failure| failure.to_string(), |response| response.status.to_string());
        worker.shared.note(&worker.host, Kind::Client, format!("a large record for {path}: {text}"));
    }
}

/// Returns the API path and body of the record with this number, or `None` once all records are written.
fn record(number: usize, name: &str) -> Option<(&'static str, Value)> {
    let identities = || {
        let datacenters: Vec<String> = (0..100).map(|number| format!("{number:d>60}")).collect();
        let identity = |number| json!({ "ServiceName": format!("large-{number}"), "Datacenters": datacenters });
        (0..10).map(identity).collect::<Value>()
    };

    match number.checked_sub(POLICIES) {
        None => Some(("/v1/acl/policy", json!({ "Name": name, "Rules": "#".repeat(RULES_BYTES_MAX) }))),
        Some(0) => Some(("/v1/acl/role", json!({ "Name": name, "ServiceIdentities": identities() }))),
        Some(1) => Some(("/v1/acl/token", json!({ "ServiceIdentities": identities() }))),
        Some(_) => None,
    }
}
