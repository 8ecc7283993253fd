//! One side of a service's topology: its callers or its upstreams. The neighbors with traffic come first, with the worst
//! at the top. They are followed by those that only an intention names.

use std::collections::BTreeSet;

use carrack_authority::spiffe::Name;
use carrack_client::live_traffic::{LiveEdge, TrafficPeer};
use serde_json::{Value, json};

use super::{
    display_name,
    peers::{self, Direction, Peer},
};
use crate::{
    api::Failure,
    views::{
        intentions::{explanation::is_spiffe_id, without_port},
        live_traffic, paginate,
    },
    visit::Visit,
};

/// The number of neighbors on each side while the page shows all sections.
const PREVIEW_NEIGHBORS: usize = 5;

pub(super) struct Side<'a> {
    pub(super) visit: &'a Visit<'a>,
    pub(super) service: &'a Name,
    pub(super) direction: Direction,
}

enum Neighbor<'a> {
    Reported(&'a LiveEdge),
    Named(&'a (String, Peer)),
}

impl Side<'_> {
    /// Returns the template values. `edges` are all pairs of the service, and `peers` those of its intentions.
    pub(super) async fn describe(
        &self,
        edges: &[LiveEdge],
        peers: &[(String, Peer)],
        is_preview: bool,
    ) -> Result<Value, Failure> {
        let reported = self.select_edges(edges);
        let named = self.select_peers_without_traffic(peers, &reported);
        let named_count = named.len();

        let mut neighbors = Vec::from_iter(reported.iter().copied().map(Neighbor::Reported));
        neighbors.extend(named.into_iter().map(Neighbor::Named));
        let (shown, pages) = if is_preview {
            (&neighbors[..neighbors.len().min(PREVIEW_NEIGHBORS)], json!({ "total": neighbors.len() }))
        } else {
            paginate(self.visit, &neighbors)
        };

        let mut rows = Vec::new();
        for neighbor in shown {
            rows.push(match neighbor {
                Neighbor::Reported(edge) => self.reported_row(edge),
                Neighbor::Named(peer) => self.named_row(peer).await?,
            });
        }

        let counts = live_traffic::count_by_health(&reported);
        Ok(json!({ "rows": rows, "pages": pages, "counts": counts, "named_count": named_count }))
    }

    /// Returns the service's own end of an edge, and then the neighbor's.
    fn ends<'e>(&self, edge: &'e LiveEdge) -> [&'e TrafficPeer; 2] {
        self.direction.orient([&edge.source, &edge.destination])
    }

    fn local_service(&self) -> TrafficPeer {
        TrafficPeer { name: display_name(self.visit, self.service), is_service: true, datacenter: None }
    }

    /// A service of the same name in another datacenter is a neighbor, and not the service itself.
    fn select_edges<'e>(&self, edges: &'e [LiveEdge]) -> Vec<&'e LiveEdge> {
        let service = self.local_service();
        edges.iter().filter(|edge| *self.ends(edge)[0] == service).collect()
    }

    /// A wildcard or a denial does not show that the two services are meant to communicate.
    fn select_peers_without_traffic<'p>(
        &self,
        peers: &'p [(String, Peer)],
        reported: &[&LiveEdge],
    ) -> Vec<&'p (String, Peer)> {
        let mut listed = BTreeSet::from_iter(reported.iter().map(|edge| &*self.ends(edge)[1].name));

        let candidates = peers.iter().filter(|(name, peer)| !name.contains('*') && peer.has_allowing_intention());
        candidates
            .filter(|(name, _)| listed.insert(if is_spiffe_id(name) { name } else { without_port(name) }))
            .collect()
    }

    fn reported_row(&self, edge: &LiveEdge) -> Value {
        let mut row = live_traffic::row(self.visit, edge);
        row["neighbor"] = json!(self.ends(edge)[1]);
        row
    }

    async fn named_row(&self, named: &(String, Peer)) -> Result<Value, Failure> {
        let (name, peer) = named;
        let neighbor = TrafficPeer { name: name.clone(), is_service: !is_spiffe_id(name), datacenter: None };

        let mut service = self.local_service();
        service.name = peer.own_end(&service.name);
        let [source, destination] = self.direction.orient([&service, &neighbor]);

        let decided = peers::decide(self.visit, self.service, self.direction, std::slice::from_ref(named)).await?;
        let diagnosis = live_traffic::diagnosis_link(self.visit, source, destination);
        Ok(json!({ "neighbor": neighbor, "decision": decided.first(), "diagnosis": diagnosis }))
    }
}
