//! The tree of roots and issuers in all datacenters, and the downloads of the trust bundle.

use axum::{
    body::Bytes,
    http::header,
    response::{IntoResponse, Response},
};
use serde_json::{Value, json};

use super::datacenters;
use crate::{
    api::{Failure, items, text},
    visit::Visit,
};

pub(crate) async fn show(visit: &Visit<'_>) -> Result<Response, Failure> {
    let (ca, datacenters) = (visit.api.get("/v1/carrack/ca", &[]).await?, datacenters::all(visit).await?);
    let partners = visit.api.get("/v1/carrack/bundles", &[]).await?;
    let revoked = visit.api.get("/v1/carrack/issuer-revocations", &[]).await?;
    let revoked: Vec<&Value> = items(&revoked).iter().map(|revocation| &revocation["IssuerID"]).collect();
    // RFC 3339 times in UTC sort as text.
    let times = |field| items(&ca["Roots"]).iter().map(move |root| text(&root[field]));
    let values = json!({
        "roots": ca["Roots"], "datacenters": datacenters, "partners": partners, "revoked": revoked,
        "start": times("NotBefore").min(), "end": times("NotAfter").max(),
    });
    visit.render("trust.html", values)
}

pub(crate) async fn download_pem(visit: &Visit<'_>) -> Result<Response, Failure> {
    let pem = visit.api.bytes("/v1/connect/ca/roots", &[("pem", "true")]).await?;
    Ok(download("application/pem-certificate-chain", pem))
}

pub(crate) async fn download_spiffe_bundle(visit: &Visit<'_>) -> Result<Response, Failure> {
    Ok(download("application/json", visit.api.bytes("/v1/carrack/bundle", &[]).await?))
}

fn download(media_type: &'static str, body: Bytes) -> Response {
    ([(header::CONTENT_TYPE, media_type), (header::CONTENT_DISPOSITION, "attachment")], body).into_response()
}
