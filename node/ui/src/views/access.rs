//! Read-only lists of tokens, policies, roles, auth methods and binding rules.

use axum::{http::StatusCode, response::Response};
use carrack_client::endpoints::{
    LIST_AUTH_METHODS, LIST_BINDING_RULES, LIST_POLICIES, LIST_ROLES, LIST_TOKENS, READ_POLICY,
};
use carrack_server::service::parse_uuid;
use serde_json::{json, value::RawValue};

use super::paginate;
use crate::{api::Failure, visit::Visit};

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let api = &visit.api;
    let all_namespaces = &[("ns", "*")];
    let kind = Some(visit.field("kind")).filter(|kind| !kind.is_empty()).unwrap_or("tokens");

    let listed = match kind {
        "tokens" => api.read(LIST_TOKENS.request(), all_namespaces).await?,
        "policies" => api.read(LIST_POLICIES.request(), all_namespaces).await?,
        "roles" => api.read(LIST_ROLES.request(), all_namespaces).await?,
        "auth-methods" => api.read(LIST_AUTH_METHODS.request(), &[]).await?,
        "binding-rules" => api.read(LIST_BINDING_RULES.request(), &[]).await?,
        _ => return Err(Failure::new(StatusCode::NOT_FOUND, "the web UI has no such list")),
    };

    // The search covers every field, so it compares the JSON text.
    let mut rows = serde_json::from_slice::<Vec<&RawValue>>(listed.bytes())?;
    let search = visit.field("search").to_lowercase();
    rows.retain(|row| search.is_empty() || row.get().to_lowercase().contains(&search));

    let (rows, pages) = paginate(visit, &rows);
    visit.render("access.html", json!({ "kind": kind, "rows": rows, "pages": pages }))
}

pub(crate) async fn policy(visit: &Visit<'_>) -> Result<Response, Failure> {
    let id = parse_uuid(visit.field("id"));
    let id = id.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "the address has no policy ID"))?;

    let policy = visit.api.read(READ_POLICY.request().variable(id), &[("ns", visit.field("ns"))]).await?;
    visit.render("policy.html", json!({ "policy": policy }))
}
