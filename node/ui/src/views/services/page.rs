//! The page of one service. Each section is read separately, so a missing permission or an error affects only that
//! section. The field `section` shows all rows of one section.

use axum::{http::StatusCode, response::Response};
use carrack_authority::spiffe::{Name, SpiffeId};
use carrack_client::{
    acl::PermissionCheck,
    catalog::InstanceSummary,
    endpoints::{LIST_LEAVES, LIST_SERVICE_INSTANCES, LIST_SERVICE_NAMES},
    intention::TrafficEdge,
    live_traffic::{LiveEdge, LiveTraffic},
};
use serde_json::{Value, json};

use super::{
    Scope, display_name, full_name,
    peers::{self, Direction},
    topology::Side,
};
use crate::{
    api::{Failure, permission},
    views::{
        PAGE_ROWS,
        intentions::{qualified, traffic, without_port},
        live_traffic, paginate,
    },
    visit::Visit,
};

/// The number of rows in each section while the page shows all sections.
const PREVIEW_ROWS: usize = 10;

#[derive(Clone, Copy)]
enum Section {
    Topology,
    Names,
    Denials,
    Peers(Direction),
    Instances,
    Certificates,
}

const SECTIONS: [(&str, Section); 7] = [
    ("topology", Section::Topology),
    ("names", Section::Names),
    ("denials", Section::Denials),
    ("callers", Section::Peers(Direction::Inbound)),
    ("callees", Section::Peers(Direction::Outbound)),
    ("instances", Section::Instances),
    ("certificates", Section::Certificates),
];

/// The template values of a section, or `None` if the user may not read it.
type SectionResult = Result<Option<Value>, Failure>;

struct ServicePage<'a> {
    visit: &'a Visit<'a>,
    service: &'a Name,
    scope: Scope<'a>,
    /// The traffic from and to the service, or `None` if the user may not read it.
    edges: Result<Option<Vec<TrafficEdge>>, Failure>,
    /// The same for the last 15 minutes, with the worst pair first.
    live: Result<Option<LiveTraffic>, Failure>,
    is_preview: bool,
}

pub(crate) async fn details(visit: &Visit<'_>) -> Result<Response, Failure> {
    let requested = qualified(visit, visit.namespace(), visit.field("service").trim());
    let service = Name::parse_service("service", &requested)
        .map_err(|error| Failure::new(StatusCode::BAD_REQUEST, error.to_string()))?;
    let page = ServicePage::new(visit, &service).await?;

    let identity = &visit.ui.context.identity;
    let spiffe_id = SpiffeId::service(identity.trust_domain.clone(), identity.datacenter.clone(), service.clone());
    let mut values = json!({
        "name": display_name(visit, &service), "namespace": service.namespace(), "spiffe_id": spiffe_id.to_string(),
        "full_name": full_name(&service),
        "is_preview": page.is_preview, "is_writable": page.is_permitted("intention", "write").await?,
    });

    for (name, section) in SECTIONS {
        if page.is_preview || name == visit.field("section") {
            values[name] = match page.read(section).await {
                Ok(Some(content)) => content,
                Ok(None) => json!({ "is_forbidden": true }),
                Err(failure) => json!({ "error": failure.message }),
            };
        }
    }

    visit.render("service.html", values)
}

impl<'a> ServicePage<'a> {
    async fn new(visit: &'a Visit<'a>, service: &'a Name) -> Result<Self, Failure> {
        let scope = Scope::for_namespace(visit, service.namespace()).await?;
        let is_preview = SECTIONS.iter().all(|(name, _)| *name != visit.field("section"));

        let name = display_name(visit, service);
        let mut edges = traffic::read(visit, scope).await;
        if let Ok(Some(edges)) = &mut edges {
            edges.retain(|edge| edge.source == name || edge.destination == name);
        }

        let live = live_traffic::read(visit, scope, Some(service)).await;
        Ok(Self { visit, service, scope, edges, live, is_preview })
    }

    /// The topology reports why the live traffic is missing, so the other sections can do without it.
    fn live_edges(&self) -> &[LiveEdge] {
        if let Ok(Some(traffic)) = &self.live { &traffic.edges } else { &[] }
    }

    async fn is_permitted(&self, resource: &str, access: &str) -> Result<bool, Failure> {
        let in_namespace = permission(resource, access, Some(self.service.namespace()));
        let check = PermissionCheck { segment: self.service.local().into(), ..in_namespace };
        Ok(self.visit.api.check(vec![check]).await? == [true])
    }

    /// Returns the rows to show, and the values for the links to the others.
    fn select_rows<'r, T>(&self, rows: &'r [T]) -> (&'r [T], Value) {
        if self.is_preview {
            (&rows[..rows.len().min(PREVIEW_ROWS)], json!({ "total": rows.len() }))
        } else {
            paginate(self.visit, rows)
        }
    }

    async fn read(&self, section: Section) -> SectionResult {
        match section {
            Section::Topology => self.read_topology().await,
            Section::Names => self.read_names().await,
            Section::Denials => self.read_denials().await,
            Section::Peers(direction) => self.read_peers(direction).await,
            Section::Instances => self.read_instances().await,
            Section::Certificates => self.read_certificates().await,
        }
    }

    async fn read_topology(&self) -> SectionResult {
        let may_read_intentions = self.is_permitted("intention", "read").await?;
        let mut values = match &self.live {
            Ok(Some(traffic)) => json!({ "gaps": traffic.gaps, "window_seconds": traffic.window_seconds }),
            Ok(None) if may_read_intentions => json!({ "is_traffic_hidden": true }),
            Ok(None) => return Ok(None),
            Err(failure) => json!({ "gaps": [failure.message] }),
        };

        for (name, direction) in [("callers", Direction::Inbound), ("upstreams", Direction::Outbound)] {
            let peers = if may_read_intentions {
                peers::find(self.visit, self.service, direction, &[]).await?
            } else {
                Vec::new()
            };
            let side = Side { visit: self.visit, service: self.service, direction };
            values[name] = side.describe(self.live_edges(), &peers, self.is_preview).await?;
        }

        values["may_read_intentions"] = json!(may_read_intentions);
        Ok(Some(values))
    }

    async fn read_names(&self) -> SectionResult {
        let Some(entries) = self.scope.read(self.visit, &LIST_SERVICE_NAMES, &[]).await? else { return Ok(None) };

        let entry = entries.iter().find(|entry| entry.service == self.service.as_str());
        Ok(Some(json!({ "entry": entry })))
    }

    async fn read_denials(&self) -> SectionResult {
        let edges = self.edges.as_ref().map_err(Failure::clone)?;
        let Some(edges) = edges else { return Ok(None) };

        let denials = traffic::denials(edges);
        let (rows, pages) = self.select_rows(&denials);
        Ok(Some(json!({ "rows": traffic::denial_rows(self.visit, rows).await?, "pages": pages })))
    }

    async fn read_peers(&self, direction: Direction) -> SectionResult {
        if !self.is_permitted("intention", "read").await? {
            return Ok(None);
        }

        // The section of the denials reports why the traffic is missing.
        let edges = if let Ok(Some(edges)) = &self.edges { Some(&**edges) } else { None };
        let found = peers::find(self.visit, self.service, direction, edges.unwrap_or_default()).await?;

        let (shown, pages) = self.select_rows(&found);
        let mut rows = peers::decide(self.visit, self.service, direction, shown).await?;

        // A pair that the intentions allow can still be failing. The traffic is not reported by port.
        let own_name = display_name(self.visit, self.service);
        for (row, (name, _)) in rows.iter_mut().zip(shown) {
            let [source, destination] = direction.orient([own_name.as_str(), name.as_str()]);
            let worst = live_traffic::of_pair(self.live_edges(), source, without_port(destination)).next();
            row["health"] = json!(worst.map(|edge| edge.health));
        }

        Ok(Some(json!({ "rows": rows, "pages": pages, "has_traffic": edges.is_some() })))
    }

    async fn read_instances(&self) -> SectionResult {
        if !self.is_permitted("service", "read").await? {
            return Ok(None);
        }

        let request = LIST_SERVICE_INSTANCES.request().variable(self.service.local());
        let response = self.visit.api.read(request, &[("ns", self.service.namespace())]).await?;
        let mut instances: Vec<InstanceSummary> = response.decode()?.value;
        instances.sort_by_key(|instance| instance.health == "passing");

        let (rows, pages) = self.select_rows(&instances);
        Ok(Some(json!({ "rows": rows, "pages": pages })))
    }

    async fn read_certificates(&self) -> SectionResult {
        let name = full_name(self.service);
        let limit = if self.is_preview { PREVIEW_ROWS } else { PAGE_ROWS }.to_string();
        let query = [("service", &*name), ("limit", &limit), ("before", self.visit.field("before"))];

        let found = self.scope.read(self.visit, &LIST_LEAVES, &query).await?;
        Ok(found.map(|found| json!({ "rows": found.leaves, "is_truncated": found.is_truncated })))
    }
}
