//! The page for one pair: the diagnosis of its connection, and the intentions that decide it. Each part is read
//! separately, because the diagnosis needs no permission.

use axum::{http::StatusCode, response::Response};
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_client::{
    diagnosis::Diagnosis,
    endpoints::{DIAGNOSE_CONNECTION, EXPLAIN_INTENTION},
    intention::IntentionEntry,
};
use serde_json::{Value, json};

use super::{Row, UNNAMED, check_destinations, existing, mark_writable, pair, qualified, traffic, without_port};
use crate::{api::Failure, views::services::Scope, visit::Visit};

pub(crate) fn is_spiffe_id(name: &str) -> bool {
    name.starts_with("spiffe://")
}

pub(crate) async fn show(visit: &Visit<'_>) -> Result<Response, Failure> {
    if visit.field("source").is_empty() || visit.field("destination").is_empty() {
        return visit.render("explain.html", json!({}));
    }

    let diagnosis = diagnose(visit).await;
    let mut values = match explain_intentions(visit).await {
        Ok(values) => values,
        // The diagnosis of an invalid pair would only repeat this error.
        Err(failure) if failure.status == StatusCode::BAD_REQUEST && !matches!(diagnosis, Ok(Some(_))) => {
            return visit.render("explain.html", json!({ "error": failure.message }));
        }
        Err(failure) => json!({ "intention_error": failure.message }),
    };

    match diagnosis {
        Ok(diagnosis) => values["diagnosis"] = json!(diagnosis),
        Err(failure) => values["diagnosis_error"] = json!(failure.message),
    }
    values["has_pair"] = json!(true);
    values["destination_datacenter"] = json!(visit.field("destination_dc"));
    visit.render("explain.html", values)
}

/// Returns the query for the pair, and for its HTTP request if the user has entered a path.
fn connection_query<'a>(visit: &'a Visit<'_>) -> Vec<(&'static str, &'a str)> {
    let path = visit.field("path");
    let method = if path.is_empty() { "" } else { visit.field("method") };
    [&pair(visit)[..], &[("path", path), ("method", method)]].concat()
}

/// Returns `None` unless both ends are services of this trust domain.
async fn diagnose(visit: &Visit<'_>) -> Result<Option<Diagnosis>, Failure> {
    let stands_for_wildcard = |field| without_port(visit.field(field)).split('/').any(|part| part == UNNAMED);
    if is_spiffe_id(visit.field("source")) || stands_for_wildcard("source") || stands_for_wildcard("destination") {
        return Ok(None);
    }

    // The secret of a local token must not be sent to another datacenter.
    if visit.token.local && !["", visit.datacenter()].contains(&visit.field("dc")) {
        return Err(Failure::forbidden("the token is local, so it cannot read the source's datacenter"));
    }

    let mut query = connection_query(visit);
    query.extend([("dc", visit.field("dc")), ("destination-dc", visit.field("destination_dc"))]);
    visit.api.gather(&DIAGNOSE_CONNECTION, &query).await.map(Some)
}

async fn explain_intentions(visit: &Visit<'_>) -> Result<Value, Failure> {
    let destination = visit.field("destination");

    // The page refreshes itself, and the audit log would record each refused request. If the check itself fails, the
    // next request reports the cause.
    let readable = check_destinations(visit, "read", &[destination]).await;
    if readable.is_ok_and(|readable| readable == [false]) {
        return Ok(json!({ "is_forbidden": true }));
    }

    let decision = visit.api.get(&EXPLAIN_INTENTION, &connection_query(visit)).await?;
    let matching =
        decision.intention.iter().chain(&decision.overridden).map(|intention| Row::new(visit, intention.clone()));
    let matching = mark_writable(visit, matching.collect()).await?;
    let is_writable = check_destinations(visit, "write", &[destination]).await? == [true];

    let services = [visit.field("source"), destination].map(|name| qualified(visit, visit.namespace(), name));
    let scope = Scope::for_namespace(visit, visit.namespace()).await?;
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
        intention.action.as_deref() == Some("deny") && (is_port(destination) || !is_port(&intention.destination_name))
    };
    let is_plain_denial = !decision.allowed && decision.intention.as_ref().is_none_or(is_overridable);

    Ok(json!({
        "decision": decision, "matching": matching, "traffic": traffic, "existing": existing(visit).await?,
        "is_writable": is_writable, "is_plain_denial": is_plain_denial,
    }))
}
