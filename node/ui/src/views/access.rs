//! The lists of tokens, policies, roles, auth methods and binding rules.

use std::cmp::Reverse;

use axum::{http::StatusCode, response::Response};
use carrack_authority::{access::acl::AccessorId, time::Timestamp};
use carrack_base::identifiers::parse_uuid;
use carrack_client::{
    acl::TokenEntry,
    endpoints::{
        LIST_AUTH_METHODS, LIST_BINDING_RULES, LIST_NAMESPACES, LIST_POLICIES, LIST_ROLES, LIST_TOKENS, READ_POLICY,
    },
};
use carrack_server::audit::record::parse_time;
use serde_json::{json, value::RawValue};

use super::paginate;
use crate::{
    api::{Failure, permission},
    visit::Visit,
};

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

    let namespaces = if kind == "tokens" { writable_namespaces(visit).await? } else { Vec::new() };
    let mut rows = matching_rows(visit, listed.bytes())?;
    if kind == "tokens" {
        rows = sort_by_age(rows, visit.field("order") == "oldest")?;
    }
    let (rows, pages) = paginate(visit, &rows);

    let values = json!({
        "kind": kind,
        "rows": rows,
        "pages": pages,
        "search": search_text(visit),
        "writable_namespaces": namespaces,
        "anonymous_accessor": AccessorId::ANONYMOUS.to_string(),
    });
    visit.render("access.html", values)
}

fn sort_by_age(tokens: Vec<&RawValue>, is_oldest_first: bool) -> Result<Vec<&RawValue>, Failure> {
    let mut dated = Vec::new();
    for token in tokens {
        let TokenEntry { create_time, create_index, .. } = serde_json::from_str(token.get())?;
        dated.push(((parse_time(&create_time).unwrap_or(Timestamp::EPOCH), create_index), token));
    }

    dated.sort_by_key(|(creation, _)| Reverse(*creation));
    if is_oldest_first {
        dated.reverse();
    }
    Ok(dated.into_iter().map(|(_, token)| token).collect())
}

/// Returns the text that filters a list. `q` is an alias of `search`.
pub(super) fn search_text<'a>(visit: &'a Visit<'_>) -> &'a str {
    Some(visit.field("search")).filter(|text| !text.is_empty()).unwrap_or(visit.field("q"))
}

/// Filters a JSON list. The filter covers every field, so it compares the JSON text.
pub(super) fn matching_rows<'a>(visit: &Visit<'_>, list: &'a [u8]) -> Result<Vec<&'a RawValue>, Failure> {
    let mut rows = serde_json::from_slice::<Vec<&RawValue>>(list)?;
    let search = search_text(visit).to_lowercase();
    rows.retain(|row| search.is_empty() || row.get().to_lowercase().contains(&search));
    Ok(rows)
}

/// Returns the namespaces in which the user may create and delete credentials.
pub(super) async fn writable_namespaces(visit: &Visit<'_>) -> Result<Vec<String>, Failure> {
    let namespaces = visit.api.look_up(&LIST_NAMESPACES, &[]).await?;
    let checks = Vec::from_iter(namespaces.iter().map(|namespace| permission("acl", "write", Some(&namespace.name))));
    let allowed = visit.api.check(checks).await?;

    let results = namespaces.into_iter().zip(allowed);
    Ok(results.filter_map(|(namespace, is_allowed)| is_allowed.then_some(namespace.name)).collect())
}

pub(crate) async fn policy(visit: &Visit<'_>) -> Result<Response, Failure> {
    let id = parse_uuid(visit.field("id"));
    let id = id.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "the address has no policy ID"))?;

    let policy = visit.api.read(READ_POLICY.request().variable(id), &[("ns", visit.field("ns"))]).await?;
    visit.render("policy.html", json!({ "policy": policy }))
}
