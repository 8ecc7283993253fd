//! The tree of roots and issuers in all datacenters, and the downloads of the trust bundle.

use axum::{
    http::header,
    response::{IntoResponse, Response},
};
use carrack_client::endpoints::{LIST_BUNDLES, LIST_REVOKED_ISSUERS, LIST_ROOTS, READ_CA_STATUS, READ_OWN_BUNDLE};
use serde_json::json;

use super::datacenters;
use crate::{api::Failure, visit::Visit};

pub(crate) async fn show(visit: &Visit<'_>) -> Result<Response, Failure> {
    let ca = visit.api.get(&READ_CA_STATUS, &[]).await?;
    let datacenters = datacenters::all(visit).await?;
    let partners = visit.api.get(&LIST_BUNDLES, &[]).await?;
    let revoked = visit.api.get(&LIST_REVOKED_ISSUERS, &[]).await?;
    let revoked = Vec::from_iter(revoked.iter().map(|revocation| &revocation.issuer));

    // RFC 3339 times in UTC sort as text.
    let start = ca.roots.iter().map(|root| &root.not_before).min();
    let end = ca.roots.iter().map(|root| &root.not_after).max();

    let values = json!({
        "roots": ca.roots, "datacenters": datacenters, "partners": partners, "revoked": revoked,
        "start": start, "end": end,
    });
    visit.render("trust.html", values)
}

pub(crate) async fn download_pem(visit: &Visit<'_>) -> Result<Response, Failure> {
    let pem = visit.api.read(LIST_ROOTS.request(), &[("pem", "true")]).await?;
    Ok(download("application/pem-certificate-chain", pem.into_bytes()))
}

pub(crate) async fn download_spiffe_bundle(visit: &Visit<'_>) -> Result<Response, Failure> {
    Ok(download("application/json", visit.api.read(READ_OWN_BUNDLE.request(), &[]).await?.into_bytes()))
}

fn download(media_type: &'static str, body: Vec<u8>) -> Response {
    ([(header::CONTENT_TYPE, media_type), (header::CONTENT_DISPOSITION, "attachment")], body).into_response()
}
