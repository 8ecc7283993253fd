//! An independent reimplementation of intention evaluation, used to check carrack's decisions. Up to four intentions
//! can match a pair of services. The most specific one wins, and an exact destination takes precedence over an exact
//! source (Consul's precedence table).

use std::collections::BTreeMap;

use carrack_authority::{
    State,
    access::intention::{Effect, Party},
};

/// The allow or deny action of every intention, keyed by destination and source. `*` matches every service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IntentionModel(BTreeMap<(String, String), bool>);

const ANY: &str = "*";

impl IntentionModel {
    /// Builds the model from a state's intentions. The workloads create no L7 intentions.
    pub fn from_state(state: &State) -> Self {
        let rows = state.access().intentions().all().map(|row| {
            let is_allowed = matches!(&row.effect, Effect::Action(action) if action.is_allow());
            ((name(&row.destination), name(&row.source)), is_allowed)
        });
        Self(rows.collect())
    }

    /// Builds a model with a single intention.
    #[cfg(test)]
    pub fn one(source: &str, destination: &str, is_allowed: bool) -> Self {
        Self(BTreeMap::from([((destination.to_owned(), source.to_owned()), is_allowed)]))
    }

    /// Returns whether `source` may connect to `destination`.
    pub fn allows(&self, source: &str, destination: &str, by_default: bool) -> bool {
        let rows = [(destination, source), (destination, ANY), (ANY, source), (ANY, ANY)];
        let mut found = rows.into_iter().filter_map(|(to, from)| self.0.get(&(to.to_owned(), from.to_owned())));
        found.next().copied().unwrap_or(by_default)
    }
}

fn name(party: &Party) -> String {
    party.as_str().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_intention_wins_and_the_default_applies_otherwise() {
        let rows = [(("db", "web"), true), (("db", ANY), false), ((ANY, "web"), false), ((ANY, ANY), true)];
        let mut decisions =
            IntentionModel(rows.map(|((to, from), is_allowed)| ((to.to_owned(), from.to_owned()), is_allowed)).into());

        assert!(decisions.allows("web", "db", false));
        assert!(!decisions.allows("api", "db", true));
        assert!(!decisions.allows("web", "api", true));
        assert!(decisions.allows("api", "api", false));

        decisions.0.clear();
        assert!(decisions.allows("api", "api", true) && !decisions.allows("api", "api", false));
    }
}
