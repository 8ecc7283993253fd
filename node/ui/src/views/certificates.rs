//! The search for certificates, and the details of one.

mod filter;

use axum::{http::StatusCode, response::Response};
use carrack_client::endpoints::{LIST_LEAVES, READ_CA_STATUS, READ_ISSUANCE_LOG};
use carrack_server::service::pattern_warnings;
use serde_json::json;

use self::filter::CertificateFilter;
use super::{datacenters, revocations::enforcement};
use crate::{api::Failure, visit::Visit};

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let (datacenters, _) = datacenters::names(visit).await?;
    let ca = visit.api.get(&READ_CA_STATUS, &[]).await?;

    // The form stays visible, so that the user can correct the search.
    let filter = CertificateFilter::new(visit, &datacenters);
    let (result, error) = match filter.search().await {
        Ok(result) => (Some(result), None),
        Err(failure) => (None, Some(failure.message)),
    };

    let patterns =
        ["service", "node", "root"].map(|name| pattern_warnings::for_list_parameter(name, visit.field(name)));
    let warnings = Vec::from_iter(patterns.into_iter().flatten().map(|warning| warning.message));

    let values = json!({
        "result": result, "error": error, "warnings": warnings, "roots": ca.roots,
        "datacenter": filter.datacenter, "datacenters": datacenters,
    });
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

    let enforcement = if leaf.revoked {
        enforcement::by_datacenter(visit, visit.field("dc"), &[&leaf.serial_number]).await
    } else {
        Vec::new()
    };
    visit.render("certificate.html", json!({ "leaf": leaf, "record": record, "enforcement": enforcement }))
}
