//! Collects the services that a user can see. A service needs no registration, so no single table has all of them.

use std::collections::BTreeMap;

use carrack_authority::spiffe::{Name, SpiffeId, SpiffePath};
use carrack_client::{
    catalog::ServiceSummary,
    endpoints::{LIST_EDGES, LIST_INTENTIONS, LIST_LEAVES, LIST_SERVICE_NAMES, LIST_SERVICES},
    intention::IntentionEntry,
    omission::{Omission, Omissions},
};
use serde::Serialize;

use super::{Scope, full_name};
use crate::{
    api::Failure,
    limits::Limit,
    views::intentions::{check_destinations, traffic::is_blocked, without_port},
    visit::Visit,
};

/// The columns of one service in the list.
#[derive(Default, Serialize)]
pub(super) struct ServiceFacts {
    pub(super) health: ServiceSummary,
    dns_names: Vec<String>,
    /// The number of intentions that name the service as their destination.
    inbound: usize,
    /// The number of intentions that name the service as their source.
    outbound: usize,
    /// The number of blocked pairs with the service at either end.
    pub(super) blocked: usize,
}

#[derive(Default)]
pub(super) struct Inventory {
    pub(super) services: BTreeMap<Name, ServiceFacts>,
    /// The errors of the tables that are missing from `services`.
    pub(super) failures: Vec<Failure>,
    /// The omissions of the catalog and of the intentions, or `None` if the table could not be read.
    pub(super) catalog_omissions: Option<Omissions>,
    pub(super) intention_omissions: Option<Omissions>,
    pub(super) has_traffic: bool,
    pub(super) has_dns_names: bool,
    /// Whether more certificates are in use than one response lists.
    pub(super) omits_certificates: bool,
}

impl Inventory {
    pub(super) async fn read(visit: &Visit<'_>, scope: Scope<'_>) -> Result<Self, Failure> {
        let mut inventory = Self::default();

        let mut results = vec![inventory.add_intentions(visit).await, inventory.add_traffic(visit, scope).await];
        if !visit.may_inspect {
            inventory.remove_unreadable_peers(visit).await?;
        }

        results.push(inventory.add_catalog(visit).await);
        results.push(inventory.add_dns_names(visit, scope).await);
        results.push(inventory.add_certificates(visit, scope).await);

        inventory.failures = results.into_iter().filter_map(Result::err).collect();
        Ok(inventory)
    }

    /// Adds or changes a service. Ignores wildcards and SPIFFE IDs, which are not services.
    fn update(&mut self, name: &str, change: impl FnOnce(&mut ServiceFacts)) {
        if let Ok(service) = Name::parse_service("service", name) {
            change(self.services.entry(service).or_default());
        }
    }

    async fn add_intentions(&mut self, visit: &Visit<'_>) -> Result<(), Failure> {
        let listed =
            visit.api.read(LIST_INTENTIONS.request(), &[("ns", "*")]).await?.decode::<Vec<IntentionEntry>>()?;
        self.intention_omissions = Some(listed.omissions());

        for intention in listed.value {
            let source = format!("{}/{}", intention.source_namespace, intention.source_name);
            self.update(&source, |facts| facts.outbound += 1);

            let destination =
                format!("{}/{}", intention.destination_namespace, without_port(&intention.destination_name));
            self.update(&destination, |facts| facts.inbound += 1);
        }
        Ok(())
    }

    async fn add_traffic(&mut self, visit: &Visit<'_>, scope: Scope<'_>) -> Result<(), Failure> {
        let Some(edges) = scope.read(visit, &LIST_EDGES, &[]).await? else { return Ok(()) };
        self.has_traffic = true;

        for edge in edges {
            let blocked = usize::from(is_blocked(&edge));
            self.update(&edge.destination, |facts| facts.blocked += blocked);
            if edge.source != edge.destination {
                self.update(&edge.source, |facts| facts.blocked += blocked);
            }
        }
        Ok(())
    }

    /// Intentions and traffic also name other teams' services, whose pages would be empty.
    async fn remove_unreadable_peers(&mut self, visit: &Visit<'_>) -> Result<(), Failure> {
        let names = Vec::from_iter(self.services.keys().map(full_name));
        let names = Vec::from_iter(names.iter().map(String::as_str));

        let mut readable = check_destinations(visit, "read", &names).await?.into_iter();
        self.services.retain(|service, _| {
            let is_readable = readable.next() == Some(true);
            if !is_readable {
                let is_own = service.namespace() == visit.namespace();
                visit.api.limits.add(Limit::Filtered(if is_own { Omission::Intentions } else { Omission::Namespaces }));
            }
            is_readable
        });
        Ok(())
    }

    async fn add_catalog(&mut self, visit: &Visit<'_>) -> Result<(), Failure> {
        let listed = visit.api.read(LIST_SERVICES.request(), &[("ns", "*")]).await?.decode::<Vec<ServiceSummary>>()?;
        self.catalog_omissions = Some(listed.omissions());

        for summary in listed.value {
            self.update(&summary.service, |facts| facts.health = summary.clone());
        }
        Ok(())
    }

    async fn add_dns_names(&mut self, visit: &Visit<'_>, scope: Scope<'_>) -> Result<(), Failure> {
        let Some(entries) = scope.read(visit, &LIST_SERVICE_NAMES, &[]).await? else { return Ok(()) };
        self.has_dns_names = true;

        for entry in entries {
            self.update(&entry.service, |facts| facts.dns_names = entry.dns_names);
        }
        Ok(())
    }

    async fn add_certificates(&mut self, visit: &Visit<'_>, scope: Scope<'_>) -> Result<(), Failure> {
        let Some(found) = scope.read(visit, &LIST_LEAVES, &[("usage", "in-use")]).await? else { return Ok(()) };
        self.omits_certificates = found.is_truncated;

        for leaf in found.leaves {
            if let Ok(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) = leaf.identity.parse() {
                self.services.entry(service).or_default();
            }
        }
        Ok(())
    }
}
