//! Reads which CRL subscribers of each datacenter enforce a revocation.

use carrack_client::{ca::CrlEnforcement, endpoints::READ_CRL_ENFORCEMENT};
use futures::future::join_all;
use serde_json::{Value, json};

use crate::{api::Failure, visit::Visit};

/// Reports the subscribers that reject all of `serials`, or without any, those that have loaded the current CRLs.
pub(super) async fn read(visit: &Visit<'_>, datacenter: &str, serials: &[&str]) -> Result<CrlEnforcement, Failure> {
    visit.api.get(&READ_CRL_ENFORCEMENT, &[("serials", &serials.join(",")), ("dc", datacenter)]).await
}

/// Returns a row for `datacenter` and for each other one with CRL subscribers, or none without subscribers.
pub(crate) async fn by_datacenter(visit: &Visit<'_>, datacenter: &str, serials: &[&str]) -> Vec<Value> {
    let first = match read(visit, datacenter, serials).await {
        Ok(first) if first.has_subscribers() => first,
        Ok(_) => return Vec::new(),
        failed => return vec![row(datacenter, failed)],
    };

    // A certificate of a revoked issuer has no entry, and every subscriber with the current CRLs rejects it.
    let serials = if first.withdrawn.is_empty() { serials } else { &[] };
    let subscribed = first.other_datacenters.iter().filter(|other| other.has_subscribers);
    let others = subscribed.map(|other| async { row(&other.name, read(visit, &other.name, serials).await) });
    [vec![json!(first)], join_all(others).await].concat()
}

fn row(datacenter: &str, result: Result<CrlEnforcement, Failure>) -> Value {
    match result {
        Ok(found) => json!(found),
        Err(failure) => json!({ "Datacenter": datacenter, "Error": failure.message }),
    }
}
