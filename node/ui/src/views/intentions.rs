//! The list of intentions, and the pages for one pair of services.

mod filter;
mod matrix;
pub(super) mod traffic;

use std::cmp::Reverse;

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_client::{
    acl::PermissionCheck,
    endpoints::{EXPLAIN_INTENTION, LIST_INTENTIONS, READ_INTENTION},
    intention::IntentionEntry,
};
use serde::Serialize;
use serde_json::json;

use self::filter::IntentionFilter;
use super::{paginate, services::Scope};
use crate::{
    api::{Failure, permission},
    browser::url,
    visit::Visit,
};

/// A name that no intention is expected to have. It replaces `*`, because the API explains only single services.
pub(super) const UNNAMED: &str = "any-other";

/// An intention, with its source and destination in the notation of the CLI.
#[derive(Clone, Serialize)]
struct Row {
    source: String,
    destination: String,
    /// Whether the table offers editing.
    is_writable: bool,
    #[serde(flatten)]
    intention: IntentionEntry,
}

impl Row {
    fn new(visit: &Visit<'_>, intention: IntentionEntry) -> Self {
        let source = qualified(visit, &intention.source_namespace, &intention.source_name);
        let destination = qualified(visit, &intention.destination_namespace, &intention.destination_name);
        Self { source, destination, is_writable: false, intention }
    }
}

/// Formats a name as the CLI does, so that it means the same service when the user enters it.
pub(super) fn qualified(visit: &Visit<'_>, namespace: &str, name: &str) -> String {
    match namespace {
        _ if name.contains('/') => name.into(),
        "" | DEFAULT_NAMESPACE if visit.namespace() == DEFAULT_NAMESPACE => name.into(),
        "" => format!("{DEFAULT_NAMESPACE}/{name}"),
        _ => format!("{namespace}/{name}"),
    }
}

/// Returns whether the token has `access` to the intentions of each destination.
pub(super) async fn check_destinations(
    visit: &Visit<'_>,
    access: &str,
    destinations: &[&str],
) -> Result<Vec<bool>, Failure> {
    let checks = destinations.iter().map(|destination| {
        let destination = without_port(destination).replace('*', UNNAMED);
        let (namespace, name) = destination.rsplit_once('/').unwrap_or((visit.namespace(), &destination));
        PermissionCheck { segment: name.into(), ..permission("intention", access, namespace.rsplit('/').next()) }
    });
    visit.api.check(Vec::from_iter(checks)).await
}

/// Returns the service of a destination such as `web:9090`.
pub(super) fn without_port(destination: &str) -> &str {
    destination.split_once(':').map_or(destination, |(service, _)| service)
}

/// Marks the rows that the token may edit.
async fn mark_writable(visit: &Visit<'_>, mut rows: Vec<Row>) -> Result<Vec<Row>, Failure> {
    let writable =
        check_destinations(visit, "write", &Vec::from_iter(rows.iter().map(|row| &*row.destination))).await?;
    rows.iter_mut().zip(writable).for_each(|(row, is_writable)| row.is_writable = is_writable);
    Ok(rows)
}

/// Returns the query for the pair in the request.
pub(crate) fn pair<'a>(visit: &'a Visit<'_>) -> [(&'static str, &'a str); 3] {
    [("source", visit.field("source")), ("destination", visit.field("destination")), ("ns", visit.namespace())]
}

/// Returns the intention for exactly the pair in the request, if there is one.
pub(crate) async fn existing(visit: &Visit<'_>) -> Result<Option<IntentionEntry>, Failure> {
    match visit.api.get(&READ_INTENTION, &pair(visit)).await {
        Err(Failure { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
        found => found.map(Some),
    }
}

/// Returns the page to show after a change: that of the service from which the user came, or else the list.
pub(crate) fn return_page(visit: &Visit<'_>) -> String {
    match visit.field("service") {
        "" => "/ui/intentions".into(),
        service => url("/ui/services/details", [("service", service)]),
    }
}

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let filter = IntentionFilter::new(visit);

    let listed = visit.api.read(LIST_INTENTIONS.request(), &[("ns", "*")]).await?;
    let is_filtered = !listed.omissions().is_empty();
    let all = Vec::from_iter(listed.decode::<Vec<_>>()?.value.into_iter().map(|intention| Row::new(visit, intention)));
    let rows = Vec::from_iter(all.iter().filter(|row| filter.matches(row)));

    let scope = Scope::for_namespace(visit, visit.namespace()).await?;
    scope.limit_page(visit);

    let edges = traffic::read(visit, scope).await?;
    let may_read_traffic = edges.is_some();
    let mut edges = edges.unwrap_or_default();
    edges.retain(|edge| filter.matches_pair(&edge.source, &edge.destination));
    edges.sort_by_key(|edge| Reverse((edge.denied, edge.allowed)));

    let observed = edges.iter().map(|edge| (&*edge.source, &*edge.destination));
    let pairs = Vec::from_iter(observed.chain(rows.iter().map(|row| (&*row.source, &*row.destination))));
    let view = match visit.field("view") {
        view @ ("list" | "matrix" | "denials") => view,
        _ if matrix::has_room_for(visit, &pairs) => "matrix",
        _ => "list",
    };

    let mut values = if view == "denials" {
        let denials = traffic::denials(&edges);
        let (page_rows, pages) = paginate(visit, &denials);
        json!({ "denials": traffic::denial_rows(visit, page_rows).await?, "pages": pages })
    } else {
        let (page_rows, pages) = paginate(visit, &rows);
        let page_rows = mark_writable(visit, page_rows.iter().copied().cloned().collect()).await?;
        json!({ "intentions": page_rows, "pages": pages })
    };
    if view == "matrix" {
        values["matrix"] = matrix::build(visit, pairs, &edges, &all).await?;
    }

    values["view"] = json!(view);
    values["is_filtered"] = json!(is_filtered);
    values["may_read_traffic"] = json!(may_read_traffic);
    values["blocked"] = json!(edges.iter().filter(|edge| traffic::is_blocked(edge)).count());
    visit.render("intentions.html", values)
}

pub(crate) async fn explain(visit: &Visit<'_>) -> Result<Response, Failure> {
    let [source, destination, namespace] = pair(visit);
    if source.1.is_empty() || destination.1.is_empty() {
        return visit.render("explain.html", json!({}));
    }

    let path = visit.field("path");
    let method = if path.is_empty() { "" } else { visit.field("method") };
    let query = [source, destination, namespace, ("path", path), ("method", method)];
    let decision = match visit.api.get(&EXPLAIN_INTENTION, &query).await {
        Ok(decision) => decision,
        Err(failure) => return visit.render("explain.html", json!({ "error": failure.message })),
    };

    let matching =
        decision.intention.iter().chain(&decision.overridden).map(|intention| Row::new(visit, intention.clone()));
    let matching = mark_writable(visit, matching.collect()).await?;
    let is_writable = check_destinations(visit, "write", &[destination.1]).await? == [true];

    let services = [source, destination].map(|(_, name)| qualified(visit, namespace.1, name));
    let scope = Scope::for_namespace(visit, namespace.1).await?;
    let is_in_scope = |service: &String| {
        scope.includes(service.split_once('/').map_or(DEFAULT_NAMESPACE, |(namespace, _)| namespace))
    };
    if !services.iter().any(is_in_scope) {
        scope.limit_page(visit);
    }

    let mut traffic = traffic::read(visit, scope).await?.unwrap_or_default();
    traffic.retain(|edge| [&edge.source, &edge.destination] == services.each_ref());

    // A plain allow would discard HTTP rules, cannot help a source whose trust domain is not federated, and does not
    // override the denial of a port.
    let is_overridable = |intention: &IntentionEntry| {
        let is_port = |name: &str| without_port(name) != name;
        intention.action.as_deref() == Some("deny") && (is_port(destination.1) || !is_port(&intention.destination_name))
    };
    let is_plain_denial = !decision.allowed && decision.intention.as_ref().is_none_or(is_overridable);

    let values = json!({
        "decision": decision, "matching": matching, "traffic": traffic, "existing": existing(visit).await?,
        "is_writable": is_writable, "is_plain_denial": is_plain_denial,
    });
    visit.render("explain.html", values)
}

pub(crate) async fn edit(visit: &Visit<'_>) -> Result<Response, Failure> {
    let is_new = visit.field("source").is_empty() || visit.field("destination").is_empty();
    let existing = if is_new { None } else { existing(visit).await? };
    let exists = existing.is_some();

    let IntentionEntry { action, permissions, description, .. } = existing.unwrap_or_default();
    let permissions = (!permissions.is_empty()).then(|| format!("{:#}", json!(permissions)));
    let effect = if permissions.is_some() { "permissions" } else { action.as_deref().unwrap_or("allow") };
    let form = json!({ "effect": effect, "permissions": permissions, "description": description });
    visit.render("edit_intention.html", json!({ "exists": exists, "form": form, "page": return_page(visit) }))
}

/// Shows the form again with the user's input.
pub(crate) fn edit_after_failure(visit: &Visit<'_>, failure: Failure) -> Result<Response, Failure> {
    let values = json!({ "form": visit.request.fields, "error": failure.message, "page": return_page(visit) });
    Ok((failure.status, visit.render("edit_intention.html", values)?).into_response())
}
