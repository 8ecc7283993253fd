//! Caches compiled selectors, so that they are not compiled for each login. Also reports stored selectors whose meaning
//! changed in an upgrade.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::{State, access::login::AuthMethod, id::Revision};
use carrack_base::expression::{Expression, ParseExpressionError};
use parking_lot::Mutex;
use serde_json::Value;

/// Maximum number of replaced or deleted selectors that the cache may hold in addition to the stored ones.
const UNUSED_MAX: usize = 64;
/// Maximum number of selectors that `status` lists.
const REPORTED_MAX: usize = 50;

type Compiled = Result<Arc<Expression>, ParseExpressionError>;

/// Compiled selectors, keyed by their source text. The number of selectors in the replicated state bounds the size.
#[derive(Default)]
pub struct SelectorCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    compiled: BTreeMap<String, Compiled>,
    /// The cache size at which unused entries are evicted next.
    prune_at: usize,
}

impl SelectorCache {
    /// Returns whether a stored selector matches a login's fields. An empty selector matches every login.
    pub fn matches(&self, selector: &str, fields: &Value, state: &State) -> Result<bool, ParseExpressionError> {
        Ok(selector.is_empty() || self.get(selector, state)?.matches(fields))
    }

    /// Returns a stored selector in compiled form.
    pub fn get(&self, selector: &str, state: &State) -> Compiled {
        // The lock is held while compiling, so concurrent logins do not each compile the same selector.
        let mut entries = self.0.lock();
        if let Some(compiled) = entries.compiled.get(selector) {
            return compiled.clone();
        }

        if entries.compiled.len() >= entries.prune_at {
            let used: BTreeSet<&str> = stored(state).map(|stored| stored.text).collect();
            entries.compiled.retain(|text, _| used.contains(text.as_str()));
            entries.prune_at = used.len() + UNUSED_MAX;
        }

        let compiled = Expression::parse_stored(selector).map(Arc::new);
        entries.compiled.insert(selector.to_owned(), compiled.clone());
        compiled
    }

    /// Reports each stored selector that cannot be parsed. Also reports each one whose meaning changed because it may
    /// have been stored when backslashes in double quotes were not escapes.
    pub fn problems(&self, state: &State) -> Vec<String> {
        let is_changed = |expression: &Expression, stored: &StoredSelector<'_>| {
            expression.has_changed_meaning() && state.selector_predates_escapes(stored.written_at)
        };

        let mut problems = stored(state).filter_map(|stored| match self.get(stored.text, state) {
            Ok(expression) if is_changed(&expression, &stored) => Some(format!(
                "{} has a selector whose meaning changed with the upgrade: backslashes in double quotes used to \
                 be dropped, and are now escapes. Check the selector, and quote its strings with backticks to \
                 clear this problem",
                stored.owner()
            )),
            Ok(_) => None,
            Err(error) => Some(format!("{} has an invalid selector ({error}): rewrite it", stored.owner())),
        });

        let mut reported: Vec<String> = problems.by_ref().take(REPORTED_MAX).collect();
        let more = problems.count();
        reported.extend((more > 0).then(|| format!("{more} more selectors have changed meaning or are invalid")));
        reported
    }
}

struct StoredSelector<'a> {
    text: &'a str,
    written_at: Revision,
    owner: Owner<'a>,
}

enum Owner<'a> {
    BindingRule(uuid::Uuid),
    NamespaceRule(&'a AuthMethod, usize),
}

impl StoredSelector<'_> {
    fn owner(&self) -> String {
        match self.owner {
            Owner::BindingRule(id) => format!("the binding rule {id}"),
            Owner::NamespaceRule(method, index) => {
                format!("namespace rule {} of the auth method `{}`", index + 1, method.name)
            }
        }
    }
}

/// Returns every non-empty selector in the state.
fn stored(state: &State) -> impl Iterator<Item = StoredSelector<'_>> {
    let binding = state.access().logins().rules().map(|rule| StoredSelector {
        text: &rule.selector,
        written_at: rule.modified,
        owner: Owner::BindingRule(rule.id),
    });
    let namespace = state.access().logins().methods().flat_map(|method| {
        method.namespace_rules.iter().enumerate().map(|(index, rule)| StoredSelector {
            text: &rule.selector,
            written_at: method.modified,
            owner: Owner::NamespaceRule(method, index),
        })
    });

    binding.chain(namespace).filter(|stored| !stored.text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_is_compiled_once_and_unused_ones_are_dropped() {
        let cache = SelectorCache::default();
        let state = State::default();
        let get = |number: usize| cache.get(&format!("a matches `^{number}$`"), &state).unwrap();

        assert!(Arc::ptr_eq(&get(0), &get(0)));

        (0..3 * UNUSED_MAX).for_each(|number| drop(get(number)));
        assert!(cache.0.lock().compiled.len() <= UNUSED_MAX);
    }
}
