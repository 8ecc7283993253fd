//! The search for certificates, and the details of one.

use axum::{http::StatusCode, response::Response};
use carrack_client::{
    ca::CrlEnforcement,
    endpoints::{LIST_LEAVES, READ_CA_STATUS, READ_CRL_ENFORCEMENT, READ_ISSUANCE_LOG},
};
use carrack_server::service::pattern_warnings;
use futures::future::join_all;
use serde_json::{Value, json};

use super::{PAGE_ROWS, datacenters};
use crate::{api::Failure, visit::Visit};

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let (datacenters, _) = datacenters::names(visit).await?;
    let ca = visit.api.get(&READ_CA_STATUS, &[]).await?;

    let limit = PAGE_ROWS.to_string();
    let mut query =
        Vec::from(["dc", "service", "node", "root", "usage", "before"].map(|name| (name, visit.field(name))));
    query.extend([("serial-prefix", visit.field("serial")), ("limit", &limit)]);

    // The form stays visible, so that the user can correct the search.
    let (found, error) = match visit.api.get(&LIST_LEAVES, &query).await {
        Ok(found) => (Some(found), None),
        Err(failure) => (None, Some(failure.message)),
    };

    let patterns = query.iter().filter_map(|(name, value)| pattern_warnings::for_list_parameter(name, value));
    let warnings: Vec<String> = patterns.map(|warning| warning.message).collect();

    let values =
        json!({ "found": found, "error": error, "warnings": warnings, "datacenters": datacenters, "roots": ca.roots });
    visit.render("certificates.html", values)
}

pub(crate) async fn details(visit: &Visit<'_>) -> Result<Response, Failure> {
    let serial = visit.field("serial");
    let datacenter = ("dc", visit.field("dc"));
    let found = visit.api.get(&LIST_LEAVES, &[("serial", serial), ("limit", "1"), datacenter]).await?;
    let leaf = found.leaves.first().filter(|_| !serial.is_empty()).ok_or_else(|| {
        Failure::new(StatusCode::NOT_FOUND, "this datacenter has no unexpired certificate with this serial number")
    })?;

    let after = leaf.sequence.saturating_sub(1).to_string();
    let log = visit.api.get(&READ_ISSUANCE_LOG, &[("after", &after), ("limit", "1"), datacenter]).await?;
    let record = log.records.first().filter(|record| record.sequence == leaf.sequence);

    let enforcement = if leaf.revoked { crl_enforcement(visit, &leaf.serial_number).await } else { Vec::new() };
    visit.render("certificate.html", json!({ "leaf": leaf, "record": record, "enforcement": enforcement }))
}

/// Returns a row for the issuing datacenter and for each other one with CRL subscribers, or none without subscribers.
async fn crl_enforcement(visit: &Visit<'_>, serial: &str) -> Vec<Value> {
    let row = |name: &str, result: Result<CrlEnforcement, Failure>| match result {
        Ok(found) => json!(found),
        Err(failure) => json!({ "Datacenter": name, "Error": failure.message }),
    };

    let issuing = match visit.api.get(&READ_CRL_ENFORCEMENT, &[("serials", serial), ("dc", visit.field("dc"))]).await {
        Ok(issuing) if issuing.has_subscribers() => issuing,
        Ok(_) => return Vec::new(),
        failed => return vec![row(visit.field("dc"), failed)],
    };

    // A certificate of a revoked issuer has no entry, and every subscriber with the current CRLs rejects it.
    let serial = if issuing.withdrawn.is_empty() { serial } else { "" };
    let others = issuing.other_datacenters.iter().filter(|other| other.has_subscribers).map(|other| async {
        row(&other.name, visit.api.get(&READ_CRL_ENFORCEMENT, &[("serials", serial), ("dc", &other.name)]).await)
    });
    [vec![json!(issuing)], join_all(others).await].concat()
}
