//! The list of services. The submodule `page` has the page of one service.

mod inventory;
mod page;
mod peers;
mod scope;
mod topology;

use std::collections::BTreeSet;

use axum::response::Response;
use carrack_authority::spiffe::Name;
use carrack_client::{
    acl::PermissionCheck,
    omission::{Omission, Omissions},
};
use serde_json::{Value, json};

use self::inventory::{Inventory, ServiceFacts};
pub(crate) use self::{page::details, scope::Scope};
use super::{intentions::qualified, paginate};
use crate::{
    api::{Failure, permission},
    visit::Visit,
};

/// Returns the sorted names of the services that the user can see, each as `NAMESPACE/NAME`.
pub(crate) async fn names(visit: &Visit<'_>, scope: Scope<'_>) -> Result<Vec<String>, Failure> {
    let Inventory { services, mut failures, .. } = Inventory::read(visit, scope).await?;
    if let Some(failure) = failures.pop() {
        return Err(failure);
    }

    let mut names = Vec::from_iter(services.keys().map(full_name));
    names.sort_unstable();
    Ok(names)
}

/// Returns a name that means the same service for every user.
pub(super) fn full_name(service: &Name) -> String {
    format!("{}/{}", service.namespace(), service.local())
}

fn display_name(visit: &Visit<'_>, service: &Name) -> String {
    qualified(visit, service.namespace(), service.local())
}

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let scope = Scope::for_namespace(visit, visit.namespace()).await?;
    scope.limit_page(visit);

    let inventory = Inventory::read(visit, scope).await?;
    let namespaces = BTreeSet::from_iter(inventory.services.keys().map(Name::namespace));
    let errors = BTreeSet::from_iter(inventory.failures.iter().map(|failure| &failure.message));

    let search = visit.field("search").trim().to_lowercase();
    let namespace = visit.field("namespace");
    let mut services = Vec::from_iter(&inventory.services);
    services.retain(|(service, _)| namespace.is_empty() || service.namespace() == namespace);
    services.retain(|(service, _)| {
        let name = if search.contains('/') { full_name(service) } else { display_name(visit, service) };
        name.to_lowercase().contains(&search)
    });
    services.retain(|(_, facts)| match visit.field("state") {
        "denied" => facts.blocked > 0,
        "unhealthy" => facts.health.passing < facts.health.instances,
        _ => true,
    });

    let (page_rows, pages) = paginate(visit, &services);
    let rows = describe(visit, scope, &inventory, page_rows).await?;

    let values = json!({
        "services": rows, "pages": pages, "namespaces": namespaces, "errors": errors,
        "may_read_traffic": !matches!(scope, Scope::Nothing), "omits_certificates": inventory.omits_certificates,
        "is_service_name": Name::parse_service("service", visit.field("search").trim()).is_ok(),
    });
    visit.render("services.html", values)
}

/// Returns the table's rows. The gaps of a row keep missing data from appearing as zero.
async fn describe(
    visit: &Visit<'_>,
    scope: Scope<'_>,
    inventory: &Inventory,
    services: &[(&Name, &ServiceFacts)],
) -> Result<Vec<Value>, Failure> {
    let may_read = async |resource: &str| {
        let checks = services.iter().map(|(service, _)| PermissionCheck {
            segment: service.local().into(),
            ..permission(resource, "read", Some(service.namespace()))
        });
        visit.api.check(Vec::from_iter(checks)).await
    };
    let permissions = may_read("service").await?.into_iter().zip(may_read("intention").await?);

    let catalog = inventory.catalog_omissions.as_ref();
    let omits_nodes = catalog.is_some_and(|omissions| omissions.contains(&Omission::Nodes));

    let mut rows = Vec::new();
    for ((service, facts), (may_read_instances, may_read_intentions)) in services.iter().zip(permissions) {
        let is_in_scope = scope.includes(service.namespace());
        let gaps = json!({
            "instances": list_gap(catalog, may_read_instances),
            "nodes": omits_nodes,
            "intentions": list_gap(inventory.intention_omissions.as_ref(), may_read_intentions),
            "dns_names": gap(inventory.has_dns_names, is_in_scope),
            "denials": gap(inventory.has_traffic, is_in_scope),
        });
        rows.push(json!({
            "name": display_name(visit, service), "full_name": full_name(service), "facts": facts, "gaps": gaps,
        }));
    }
    Ok(rows)
}

/// A list without omissions is complete even for a service on which the user lacks the permission.
fn list_gap(omissions: Option<&Omissions>, is_permitted: bool) -> Option<&'static str> {
    gap(omissions.is_some(), is_permitted || omissions.is_none_or(Omissions::is_empty))
}

/// Returns the text that replaces a missing value.
const fn gap(is_loaded: bool, is_visible: bool) -> Option<&'static str> {
    if !is_visible {
        return Some("Hidden");
    }
    if is_loaded { None } else { Some("Unknown") }
}
