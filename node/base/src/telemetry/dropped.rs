//! Remembers the namespaces whose traffic a limit has dropped, until they are reported.

use std::{collections::BTreeSet, ops::Bound};

use carrack_authority::access::traffic::FLOWS_MAX;

#[derive(Default)]
pub struct DroppedNamespaces {
    names: BTreeSet<String>,
    /// The next report continues after this name, so that busy namespaces cannot starve the others.
    last_taken: String,
}

impl DroppedNamespaces {
    /// Returns whether the namespace is new.
    pub fn insert(&mut self, namespace: &str) -> bool {
        self.names.len() < FLOWS_MAX && !self.names.contains(namespace) && self.names.insert(namespace.into())
    }

    /// Removes and returns up to `limit` namespaces.
    pub fn take(&mut self, limit: usize) -> Vec<String> {
        let later = self.names.range::<String, _>((Bound::Excluded(&self.last_taken), Bound::Unbounded));
        let taken = Vec::from_iter(later.chain(&self.names).take(limit.min(self.names.len())).cloned());

        for name in &taken {
            self.names.remove(name);
            self.last_taken.clone_from(name);
        }
        taken
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_namespace_is_reported_although_the_first_ones_keep_dropping() {
        let mut dropped = DroppedNamespaces::default();

        for expected in [["a", "b"], ["c", "a"], ["b", "c"]] {
            for name in ["a", "b", "c"] {
                dropped.insert(name);
            }
            assert_eq!(dropped.take(2), expected);
        }
    }
}
