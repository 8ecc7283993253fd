//! Finds certificates by their serial number, their identity, or the token that requested them.

use carrack_authority::spiffe::{Name, SpiffeId, SpiffePath};
use carrack_client::{
    Endpoint,
    ca::{LeafEntry, LeavesResponse},
    endpoints::{LIST_LEAVES, LIST_REMOTE_LEAVES},
};
use futures::future::join_all;
use serde_json::{Value, json};

use super::{
    PREVIEW_ROWS, services,
    term::{SearchTerm, SerialTerm},
};
use crate::{
    api::Failure,
    browser::url,
    views::{datacenters, intentions::qualified, services::Scope},
    visit::Visit,
};

/// A parameter of the API's list of certificates, with its value.
pub(crate) type LeafFilter = (&'static str, String);

/// Returns the results of each datacenter that has a matching certificate or an error.
pub(super) async fn by_datacenter(
    visit: &Visit<'_>,
    scope: Scope<'_>,
    term: &SearchTerm,
) -> Result<Vec<Value>, Failure> {
    let local = visit.datacenter().to_owned();
    let is_id = term.serial.is_some() || term.spiffe_id.is_some() || term.short_accessor().is_some();
    let (names, primary) =
        if visit.may_inspect && is_id { datacenters::names(visit).await? } else { (vec![local.clone()], local) };

    let search = async |name: &String| {
        // The remote endpoint does not send the user's token to a secondary.
        let endpoint = if *name == primary || name == visit.datacenter() { &LIST_LEAVES } else { &LIST_REMOTE_LEAVES };
        let found = search_datacenter(visit, scope, term, endpoint, name).await;
        found.unwrap_or_else(|failure| Some(json!({ "datacenter": name, "error": failure.message })))
    };
    Ok(join_all(names.iter().map(search)).await.into_iter().flatten().collect())
}

/// Returns the certificates for the first meaning of the term that has any.
async fn search_datacenter(
    visit: &Visit<'_>,
    scope: Scope<'_>,
    term: &SearchTerm,
    endpoint: &'static Endpoint<(), LeavesResponse>,
    datacenter: &str,
) -> Result<Option<Value>, Failure> {
    let limit = PREVIEW_ROWS.to_string();

    for (parameter, value) in filters(visit, term) {
        let query = [(parameter, value.as_str()), ("dc", datacenter), ("limit", &limit)];
        let mut found = scope.read(visit, endpoint, &query).await?.unwrap_or_default();
        found.leaves.retain(|leaf| confirms(term, parameter, leaf));
        if found.leaves.is_empty() {
            continue;
        }

        let (field, text) = match parameter {
            "serial" | "serial-prefix" => ("serial", &value),
            _ if term.spiffe_id.is_some() => ("service", &term.text),
            _ => ("service", &value),
        };
        let more = found.is_truncated.then(|| url("/ui/certificates", [(field, text.as_str()), ("dc", datacenter)]));
        let rows = found.leaves.iter().map(|leaf| json!({ "leaf": leaf, "link": service_link(leaf) }));
        return Ok(Some(json!({ "datacenter": datacenter, "rows": Vec::from_iter(rows), "more": more })));
    }

    Ok(None)
}

fn filters(visit: &Visit<'_>, term: &SearchTerm) -> Vec<LeafFilter> {
    let service = Name::parse_service("service", &qualified(visit, visit.namespace(), &term.text)).ok();
    let is_name = term.short_accessor().is_none() && term.serial.is_none();

    let mut filters = id_filters(term);
    filters
        .extend(service.filter(|_| is_name).map(|name| ("service", format!("{}/{}", name.namespace(), name.local()))));
    filters
}

/// Returns a filter for each kind of ID that the term can be.
pub(crate) fn id_filters(term: &SearchTerm) -> Vec<LeafFilter> {
    let mut filters = Vec::from_iter(term.serial.iter().flat_map(SerialTerm::leaf_filters));
    filters.extend(term.short_accessor().map(|digits| ("accessor-prefix", digits.to_owned())));
    filters.extend(term.spiffe_id.as_ref().map(|id| match &id.path {
        // This parameter uses an index.
        SpiffePath::Service { service, .. } => ("service", format!("{}/{}", service.namespace(), service.local())),
        _ => ("spiffe-id", id.to_string()),
    }));
    filters
}

/// Compares the parts of the term that its filter omits: a trust domain, a datacenter, or the rest of an accessor ID.
pub(crate) fn confirms(term: &SearchTerm, parameter: &str, leaf: &LeafEntry) -> bool {
    match parameter {
        "accessor-prefix" => term.is_part_of(&leaf.grant),
        _ => term.spiffe_id.as_ref().is_none_or(|id| id.to_string() == leaf.identity),
    }
}

fn service_link(leaf: &LeafEntry) -> Option<String> {
    match leaf.identity.parse() {
        Ok(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => Some(services::link(&service)),
        _ => None,
    }
}
