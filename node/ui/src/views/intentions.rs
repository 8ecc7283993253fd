//! The lists of intentions and of traffic, and the form that edits an intention.

pub(crate) mod explanation;
mod filter;
mod matrix;
pub(super) mod traffic;

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_client::{
    acl::PermissionCheck,
    endpoints::{LIST_INTENTIONS, READ_INTENTION},
    intention::IntentionEntry,
};
use serde::Serialize;
use serde_json::{Value, json};

use self::filter::IntentionFilter;
use super::{live_traffic, paginate, services::Scope};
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

    let scope = Scope::for_namespace(visit, visit.namespace()).await?;
    scope.limit_page(visit);

    let edges = traffic::read(visit, scope).await?;
    let may_read_traffic = edges.is_some();
    let mut edges = edges.unwrap_or_default();
    edges.retain(|edge| filter.matches_pair(&edge.source, &edge.destination));

    let blocked = edges.iter().filter(|edge| traffic::is_blocked(edge)).count();
    let mut values = json!({ "may_read_traffic": may_read_traffic, "blocked": blocked });
    if visit.field("view") == "traffic" {
        values["view"] = json!("traffic");
        return list_traffic(visit, scope, &filter, values).await;
    }

    let listed = visit.api.read(LIST_INTENTIONS.request(), &[("ns", "*")]).await?;
    let is_filtered = !listed.omissions().is_empty();
    let all = Vec::from_iter(listed.decode::<Vec<_>>()?.value.into_iter().map(|intention| Row::new(visit, intention)));
    let rows = Vec::from_iter(all.iter().filter(|row| filter.matches(row)));

    let observed = edges.iter().map(|edge| (&*edge.source, &*edge.destination));
    let pairs = Vec::from_iter(observed.chain(rows.iter().map(|row| (&*row.source, &*row.destination))));
    let view = match visit.field("view") {
        view @ ("list" | "matrix" | "denials") => view,
        _ if matrix::has_room_for(visit, &pairs) => "matrix",
        _ => "list",
    };

    if view == "denials" {
        let denials = traffic::denials(&edges);
        let (page_rows, pages) = paginate(visit, &denials);
        values["denials"] = json!(traffic::denial_rows(visit, page_rows).await?);
        values["pages"] = pages;
    } else {
        let (page_rows, pages) = paginate(visit, &rows);
        values["intentions"] = json!(mark_writable(visit, page_rows.iter().copied().cloned().collect()).await?);
        values["pages"] = pages;
    }
    if view == "matrix" {
        values["matrix"] = matrix::build(visit, &pairs, &edges, &all).await?;
    }

    values["view"] = json!(view);
    values["is_filtered"] = json!(is_filtered);
    visit.render("intentions.html", values)
}

/// Shows the live traffic. It reads no intentions, because it has to be fast enough to refresh every 2 seconds.
async fn list_traffic(
    visit: &Visit<'_>,
    scope: Scope<'_>,
    filter: &IntentionFilter<'_>,
    mut values: Value,
) -> Result<Response, Failure> {
    let traffic = match live_traffic::read(visit, scope, None).await {
        Ok(traffic) => traffic.unwrap_or_default(),
        Err(failure) => {
            values["error"] = json!(failure.message);
            return visit.render("intentions.html", values);
        }
    };

    let edges = Vec::from_iter(traffic.edges.iter().filter(|edge| filter.matches_traffic(edge)));
    let (page_rows, pages) = paginate(visit, &edges);

    values["traffic"] = json!({
        "rows": Vec::from_iter(page_rows.iter().map(|edge| live_traffic::row(visit, edge))),
        "counts": live_traffic::count_by_health(&edges),
        "gaps": traffic.gaps,
        "window_seconds": traffic.window_seconds,
    });
    values["pages"] = pages;
    visit.render("intentions.html", values)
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
