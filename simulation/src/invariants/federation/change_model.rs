//! The global changes that a composed run's datacenters have acknowledged, and the datacenters that still have each.

use std::collections::{BTreeMap, BTreeSet};

/// A change to global data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    TokenDeletion { accessor: String, secret: String },
    LeafRevocation { serial: String },
    PolicyCreation { name: String },
    TokenCreation { accessor: String, secret: String },
    PromotionBan { datacenter: String },
}

impl Change {
    pub(crate) const fn is_withdrawal(&self) -> bool {
        matches!(self, Self::TokenDeletion { .. } | Self::LeafRevocation { .. })
    }

    /// Returns whether a problem, or an entry of `GET /v1/carrack/lost-changes`, names this change.
    pub(crate) fn is_named_in(&self, text: &str) -> bool {
        match self {
            Self::PolicyCreation { name } => text.contains(&format!("policy `{name}`")),
            Self::PromotionBan { datacenter } => text.contains(&format!("promotion of `{datacenter}`")),
            Self::TokenCreation { accessor, .. } | Self::TokenDeletion { accessor, .. } => text.contains(accessor),
            Self::LeafRevocation { serial } => text.contains(serial),
        }
    }
}

/// Whether each change is in effect on one server. A change is absent if the server has not answered for it.
pub(crate) type Effects = BTreeMap<Change, bool>;

#[derive(Default)]
pub(crate) struct ChangeModel {
    are_writes_exempt: bool,
    /// The datacenters in which each change was seen, and which have not been rolled back to before it.
    holders: BTreeMap<Change, BTreeSet<usize>>,
}

impl ChangeModel {
    pub(crate) fn acknowledge(&mut self, change: Change) {
        if change.is_withdrawal() || !self.are_writes_exempt {
            self.holders.entry(change).or_default();
        }
    }

    /// Ignores new writes after an undeclared rollback. A stale primary then reuses revisions without knowing it, so no
    /// datacenter can tell its writes from those that its successor has inherited.
    pub(crate) const fn exempt_writes(&mut self) {
        self.are_writes_exempt = true;
    }

    pub(crate) const fn resume_writes(&mut self) {
        self.are_writes_exempt = false;
    }

    /// Exempts the writes whose loss a datacenter has reported, and returns whether there were any.
    pub(crate) fn forget_reported(&mut self, entries: &[String]) -> bool {
        let count = self.holders.len();

        // A withdrawal must return, so no report excuses its loss.
        self.holders
            .retain(|change, _| change.is_withdrawal() || !entries.iter().any(|entry| change.is_named_in(entry)));
        self.holders.len() < count
    }

    pub(crate) fn changes(&self) -> Vec<Change> {
        self.holders.keys().cloned().collect()
    }

    pub(crate) fn observe(&mut self, datacenter: usize, effects: &Effects) {
        for (change, holders) in &mut self.holders {
            if effects.get(change) == Some(&true) {
                holders.insert(datacenter);
            }
        }
    }

    /// Records that a datacenter returns to a state that had these effects. A change that no datacenter is known to
    /// have afterwards is lost, and no invariant applies to it. Returns the changes that only other datacenters kept.
    pub(crate) fn roll_back(&mut self, datacenter: usize, restored: &Effects) -> Vec<Change> {
        let mut kept_elsewhere = Vec::new();

        self.holders.retain(|change, holders| {
            let is_dropped = restored.get(change) != Some(&true) && holders.remove(&datacenter);
            if is_dropped && !holders.is_empty() {
                kept_elsewhere.push(change.clone());
            }
            !holders.is_empty()
        });

        kept_elsewhere
    }

    /// Returns the changes that a datacenter lacks although one has had them since its last rollback, with those
    /// datacenters.
    pub(crate) fn missing<'a>(
        &'a self,
        effects: &'a Effects,
    ) -> impl Iterator<Item = (&'a Change, &'a BTreeSet<usize>)> {
        self.holders.iter().filter(|(change, holders)| !holders.is_empty() && effects.get(change) == Some(&false))
    }
}
