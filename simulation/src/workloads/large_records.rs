//! Creates policies, roles and tokens of the maximum request size, and more of them than fit in one storage envelope.
//! They must survive snapshots, snapshot transfers and restarts like any other record. A server that cannot persist
//! them violates `accepted_fits_a_snapshot`.

use carrack_authority::acl::policy::RULES_BYTES_MAX;
use serde_json::{Value, json};

use super::{ANSWER_WITHIN, Worker};
use crate::{
    client::{ApiRequest, ApiResponse},
    trace::Kind,
};

/// What an envelope holds in these worlds: the largest command, and little more. To fill a real one would take a seed
/// minutes.
pub(crate) const ENVELOPE_BYTES: usize = 576 << 10;
/// So many of the largest policies are more than an envelope.
const POLICIES: usize = ENVELOPE_BYTES / RULES_BYTES_MAX + 1;
/// A request without an answer may have been done.
const ATTEMPTS_MAX: usize = 3 * POLICIES;

pub(super) async fn run(mut worker: Worker) {
    let mut written = 0;
    for attempt in 0..ATTEMPTS_MAX {
        let Some((path, body)) = record(written, &format!("large-{attempt}")) else { return };
        if !worker.goes_on().await {
            return;
        }
        worker.client.set_token(worker.shared.operator_token());
        let (host, call) =
            (worker.any_server(), ApiRequest { method: "PUT", path, body: Some(body), within: ANSWER_WITHIN });
        let answer = worker.client.call(&host, call).await;
        let is_done = answer.as_ref().is_ok_and(ApiResponse::is_success);
        written += usize::from(is_done);
        worker.shared.count_operation("large record", is_done);
        let text = answer.map_or_else(|lost| lost.to_string(), |answer| answer.status.to_string());
        worker.shared.note(&worker.host, Kind::Client, format!("a large record for {path}: {text}"));
    }
}

/// Where the record of this number goes, and what it is. `None`: there are enough.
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
