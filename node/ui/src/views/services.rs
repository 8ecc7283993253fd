//! The list of services. The submodule `page` has the page of one service.

mod inventory;
mod page;
mod peers;
mod scope;

use std::collections::BTreeSet;

use axum::response::Response;
use carrack_authority::spiffe::Name;
use serde_json::json;

use self::inventory::Inventory;
pub(crate) use self::{page::details, scope::Scope};
use super::{intentions::qualified, paginate};
use crate::{api::Failure, visit::Visit};

/// Returns the sorted names of the services that the user can see, each as `NAMESPACE/NAME`.
pub(crate) async fn names(visit: &Visit<'_>) -> Result<Vec<String>, Failure> {
    let Inventory { services, mut failures, .. } = Inventory::read(visit).await?;
    if let Some(failure) = failures.pop() {
        return Err(failure);
    }

    let mut names = Vec::from_iter(services.keys().map(full_name));
    names.sort_unstable();
    Ok(names)
}

/// Returns a name that means the same service for every user.
fn full_name(service: &Name) -> String {
    format!("{}/{}", service.namespace(), service.local())
}

fn display_name(visit: &Visit<'_>, service: &Name) -> String {
    qualified(visit, service.namespace(), service.local())
}

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let inventory = Inventory::read(visit).await?;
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
    let rows = page_rows.iter().map(|(service, facts)| {
        json!({ "name": display_name(visit, service), "full_name": full_name(service), "facts": facts })
    });

    let values = json!({
        "services": Vec::from_iter(rows), "pages": pages, "namespaces": namespaces, "errors": errors,
        "may_read_traffic": inventory.may_read_traffic, "omits_certificates": inventory.omits_certificates,
        "is_service_name": Name::parse_service("service", visit.field("search").trim()).is_ok(),
    });
    visit.render("services.html", values)
}
