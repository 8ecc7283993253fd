//! Counts the records of each tenant, so that checking a share does not scan the table.

use imbl::OrdMap;

/// Cloning is cheap: the map is persistent.
#[derive(Clone, Debug)]
pub(crate) struct TenantCounts<T: Ord + Clone>(OrdMap<T, usize>);

impl<T: Ord + Clone> Default for TenantCounts<T> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<T: Ord + Clone> TenantCounts<T> {
    pub(crate) fn get(&self, tenant: &T) -> usize {
        self.0.get(tenant).copied().unwrap_or_default()
    }

    /// Returns the tenants that have records.
    pub(crate) fn tenants(&self) -> impl Iterator<Item = &T> {
        self.0.keys()
    }

    pub(crate) fn increment(&mut self, tenant: T) {
        *self.0.entry(tenant).or_default() += 1;
    }

    pub(crate) fn decrement(&mut self, tenant: T) {
        match self.get(&tenant) {
            0 | 1 => self.0.remove(&tenant),
            count => self.0.insert(tenant, count - 1),
        };
    }
}
