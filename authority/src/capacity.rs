//! The limits of the replicated tables. The gauges, the warnings and docs/reference/limits.md are derived from
//! [`TABLES`], so add a row for each new table.

mod counts;
mod tables;

pub(crate) use self::counts::TenantCounts;
pub use self::tables::TABLES;
use crate::State;

/// A table is nearly full from this percentage of its limit.
pub const NEARLY_FULL_PERCENT: usize = 75;

/// The limit of one replicated table.
#[derive(Clone, Copy, Debug)]
pub struct TableLimit {
    /// The `table` label of the gauges. A name never changes.
    pub name: &'static str,
    /// The records that count towards the limit, in plural.
    pub records: &'static str,
    pub limit: usize,
    /// The number of records that each kind of tenant may have. Empty if only operators and servers add records.
    pub shares: &'static [(usize, &'static str)],
    pub when_full: WhenFull,
    pub count: fn(&State) -> usize,
}

/// What happens at a table's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// Clients or emergency commands fail. `carrack status` reports a nearly full table, with this remedy.
    Fails { remedy: &'static str },
    /// An operator's routine command is refused. A healthy deployment can stay close to the limit.
    RefusesOperator,
    /// A new record replaces an old one.
    Evicts,
    /// `carrack status` reports the consequence under the problem with this code.
    Reports { problem: &'static str },
}

impl TableLimit {
    pub const fn is_nearly_full(&self, count: usize) -> bool {
        count as u64 * 100 >= self.limit as u64 * NEARLY_FULL_PERCENT as u64
    }
}
