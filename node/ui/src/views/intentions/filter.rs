//! The filter above the list of intentions.

use carrack_client::live_traffic::LiveEdge;

use super::Row;
use crate::visit::Visit;

/// Each name is a substring, in lowercase. An empty field matches everything.
pub(super) struct IntentionFilter<'a> {
    either: String,
    source: String,
    destination: String,
    /// `allow`, `deny`, or `permissions` for HTTP rules.
    effect: &'a str,
    /// The health of live traffic.
    health: &'a str,
}

impl<'a> IntentionFilter<'a> {
    pub(super) fn new(visit: &'a Visit<'_>) -> Self {
        let name = |field| visit.field(field).trim().to_lowercase();
        Self {
            either: name("search"),
            source: name("source"),
            destination: name("destination"),
            effect: visit.field("effect"),
            health: visit.field("health"),
        }
    }

    pub(super) fn matches(&self, row: &Row) -> bool {
        let effect = row.intention.action.as_deref().unwrap_or("permissions");
        (self.effect.is_empty() || self.effect == effect) && self.matches_pair(&row.source, &row.destination)
    }

    pub(super) fn matches_traffic(&self, edge: &LiveEdge) -> bool {
        (self.health.is_empty() || self.health == edge.health.as_str())
            && self.matches_pair(&edge.source.name, &edge.destination.name)
    }

    pub(super) fn matches_pair(&self, source: &str, destination: &str) -> bool {
        let contains = |name: &str, part: &str| part.is_empty() || name.to_lowercase().contains(part);

        contains(source, &self.source)
            && contains(destination, &self.destination)
            && (contains(source, &self.either) || contains(destination, &self.either))
    }
}
