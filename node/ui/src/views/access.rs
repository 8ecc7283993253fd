//! Read-only lists of tokens, policies, roles, auth methods and binding rules.

use axum::{http::StatusCode, response::Response};
use carrack_api::http::request::parameters::parse_uuid;
use serde_json::{json, value::RawValue};

use super::paginate;
use crate::{
    api::{Failure, parse},
    visit::Visit,
};

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let (kind, namespace) = match visit.field("kind") {
        "" => ("tokens", "*"),
        kind @ ("tokens" | "policies" | "roles") => (kind, "*"),
        kind @ ("auth-methods" | "binding-rules") => (kind, ""),
        _ => return Err(Failure::new(StatusCode::NOT_FOUND, "the web UI has no such list")),
    };
    let listed = visit.api.bytes(&format!("/v1/acl/{kind}"), &[("ns", namespace)]).await?;
    let (mut rows, search) = (parse::<Vec<&RawValue>>(&listed)?, visit.field("search").to_lowercase());
    rows.retain(|row| search.is_empty() || row.get().to_lowercase().contains(&search));
    let (rows, pages) = paginate(visit, &rows);
    visit.render("access.html", json!({ "kind": kind, "rows": rows, "pages": pages }))
}

pub(crate) async fn policy(visit: &Visit<'_>) -> Result<Response, Failure> {
    let id = parse_uuid(visit.field("id"));
    let id = id.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "the address has no policy ID"))?;
    let policy = visit.api.get(&format!("/v1/acl/policy/{id}"), &[("ns", visit.field("ns"))]).await?;
    visit.render("policy.html", json!({ "policy": policy }))
}
