//! A compact list of intentions sorted by source, in which an agent caches the intentions of one destination. A
//! destination may have 10,000 sources, so lookups use binary search.

use super::{Intention, Party, Source};

/// Intentions sorted by source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IntentionsBySource(Box<[Intention]>);

impl IntentionsBySource {
    pub fn new(mut intentions: Vec<Intention>) -> Self {
        intentions.sort_by(|one, other| one.source.cmp(&other.source));
        Self(intentions.into())
    }

    /// Returns the intentions that match `source`, by name or by wildcard.
    pub fn matching<'a>(&'a self, source: &Source<'_>) -> impl Iterator<Item = &'a Intention> + Clone + use<'a> {
        source.parties().flat_map(|party| self.with_exact_source(&party))
    }

    fn with_exact_source(&self, source: &Party) -> &[Intention] {
        let start = self.0.partition_point(|intention| intention.source < *source);
        let end = start + self.0[start..].partition_point(|intention| intention.source == *source);
        &self.0[start..end]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{
        access::intention::{Action, Effect},
        id::Revision,
        spiffe::Name,
        time::Timestamp,
    };

    fn row(source: &str, destination: &str) -> Intention {
        let party = |text: &str| Party::parse("party", text).unwrap();
        Intention {
            destination: party(destination),
            source: party(source),
            effect: Effect::Action(Action::Allow),
            jwt: None,
            description: String::new(),
            meta: BTreeMap::new(),
            legacy_id: None,
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            created: Revision(1),
            modified: Revision(1),
        }
    }

    #[test]
    fn lookup_returns_exact_and_wildcard_matches_of_a_source() {
        let pairs = [
            ("web", "db"),
            ("*", "db"),
            ("api", "db"),
            ("*", "*"),
            ("web", "*"),
            ("webs", "db"),
            ("we", "db"),
            ("team-a/web", "db"),
            ("team-a/*", "db"),
            ("team-b/*", "db"),
            ("*/*", "db"),
        ];
        let rows: Vec<Intention> = pairs.iter().map(|(source, destination)| row(source, destination)).collect();
        let by_source = IntentionsBySource::new(rows.clone());

        for source in ["web", "api", "we", "other", "a", "zz", "team-a/web", "team-a/api", "team-c/web"] {
            let source = Name::parse_service("source", source).unwrap();
            let mut expected: Vec<&Intention> = rows.iter().filter(|row| row.source.contains(&source)).collect();
            let mut found: Vec<&Intention> = by_source.matching(&Source::from(&source)).collect();
            for rows in [&mut expected, &mut found] {
                rows.sort_by_key(|row| row.sort_key());
            }
            assert_eq!(found, expected, "{source}");
        }

        assert_eq!(
            IntentionsBySource::default().matching(&Source::from(&Name::parse("source", "web").unwrap())).count(),
            0
        );
    }
}
