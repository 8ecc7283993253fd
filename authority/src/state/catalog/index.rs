//! An index that groups instances by the name of a node or service.

use std::sync::Arc;

use imbl::OrdMap;

use crate::{capacity::TenantCounts, catalog::StoredInstance, spiffe::Name};

/// All groups share one map, because even a persistent map with one entry allocates a whole tree node.
#[derive(Clone, Debug)]
pub(super) struct InstanceIndex<K: Ord + Clone> {
    /// A stored key is always `Some`. `None` sorts first, so it is the lower bound of a group.
    entries: OrdMap<(Name, Option<K>), Arc<StoredInstance>>,
    counts: TenantCounts<Name>,
}

impl<K: Ord + Clone> Default for InstanceIndex<K> {
    fn default() -> Self {
        Self { entries: OrdMap::new(), counts: TenantCounts::default() }
    }
}

impl<K: Ord + Clone> InstanceIndex<K> {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn count(&self, group: &Name) -> usize {
        self.counts.get(group)
    }

    pub(super) fn get(&self, group: &Name, key: K) -> Option<&StoredInstance> {
        self.entries.get(&(group.clone(), Some(key))).map(Arc::as_ref)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<StoredInstance>> {
        self.entries.values()
    }

    pub(super) fn group<'a>(&'a self, group: &Name) -> impl Iterator<Item = &'a StoredInstance> + use<'a, K> {
        self.starting_at(group).take(self.count(group))
    }

    /// Returns the instances of this group and of all groups that sort after it.
    pub(super) fn starting_at<'a>(&'a self, group: &Name) -> impl Iterator<Item = &'a StoredInstance> + use<'a, K> {
        self.entries.range((group.clone(), None)..).map(|(_, stored)| stored.as_ref())
    }

    pub(super) fn insert(&mut self, group: &Name, key: K, stored: Arc<StoredInstance>) {
        if self.entries.insert((group.clone(), Some(key)), stored).is_none() {
            self.counts.increment(group.clone());
        }
    }

    pub(super) fn remove(&mut self, group: &Name, key: K) -> Option<Arc<StoredInstance>> {
        let stored = self.entries.remove(&(group.clone(), Some(key)))?;
        self.counts.decrement(group.clone());
        Some(stored)
    }
}
