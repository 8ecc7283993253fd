//! Invariant: after a minute without faults, at most one datacenter accepts global writes, or the status reports the
//! conflict. A report is enough only if the histories of the primaries may have diverged, a claim may be refused, or a
//! stale primary does not know its successor and so cannot authenticate it. A primary on hold accepts no ordinary
//! write, because it may have been replaced.
//! Source: docs/internals/takeover.md, "Fencing".

use std::{collections::BTreeSet, time::Duration};

use super::role_model::{DatacenterStatus, describe};
use crate::world::shared::Violation;

const NAME: &str = "one_primary_or_reported";
const FENCED_WITHIN: Duration = Duration::from_secs(60);
/// A primary reports a secondary as unreachable after 90 s.
const LOST_CONTACT_REPORTED_WITHIN: Duration = Duration::from_secs(100);

/// The problems that report a second primary.
pub(crate) const CONFLICTS: [&str; 2] = ["second_primary", "promotion_refused"];
/// The problems with which a primary reports a member that does not connect.
pub(crate) const LOST_CONTACT: [&str; 2] = ["handback_pending", "secondary_unreachable"];

/// Follows the operator's procedures to decide whether carrack can order any two primaries.
pub(crate) struct HistoryModel {
    /// The datacenters that certainly know the latest change of roles. `None` before the first change.
    informed: Option<BTreeSet<usize>>,
    /// The number of changes of roles so far.
    pub(crate) epochs: usize,
    is_ordered: bool,
    /// Whether a datacenter may run with server certificates or a server CA that the others no longer accept.
    pub(crate) may_fail_authentication: bool,
}

impl HistoryModel {
    pub(crate) const fn new() -> Self {
        Self { informed: None, epochs: 0, is_ordered: true, may_fail_authentication: false }
    }

    /// Records that a datacenter may have extended its history, by a promotion, a switchover or a federation token.
    pub(crate) fn extend(&mut self, datacenter: usize) {
        self.is_ordered &= self.is_informed(datacenter);
        self.informed = Some(BTreeSet::from([datacenter]));
        self.epochs += 1;
    }

    /// Returns how long a second primary may stay unfenced and unreported.
    pub(crate) const fn conflict_limit(&self) -> Duration {
        if self.may_fail_authentication { LOST_CONTACT_REPORTED_WITHIN } else { FENCED_WITHIN }
    }

    fn is_informed(&self, datacenter: usize) -> bool {
        self.informed.as_ref().is_none_or(|informed| informed.contains(&datacenter))
    }

    pub(crate) fn roll_back(&mut self, datacenter: usize) {
        if let Some(informed) = &mut self.informed {
            informed.remove(&datacenter);
        }
    }

    /// Records that all datacenters replicate from `primary`.
    pub(crate) fn converge(&mut self, primary: usize, datacenters: usize) {
        // A primary that has lost the latest change spreads an earlier history, and a backup may restore the later one.
        if let Some(informed) = self.informed.as_mut().filter(|informed| informed.contains(&primary)) {
            informed.extend(0..datacenters);
        }
    }

    /// Records the revocation of a server, or the return of servers that a recovery has replaced. Their datacenter's
    /// claims may then be refused.
    pub(crate) const fn distrust_servers(&mut self) {
        self.is_ordered = false;
        self.may_fail_authentication = true;
    }
}

/// A datacenter that has acknowledged a global write as a primary.
pub(crate) struct Writer {
    pub(crate) datacenter: usize,
    /// The datacenters that it lists as members.
    pub(crate) members: Vec<usize>,
}

pub(crate) fn check(
    history: &HistoryModel,
    writers: &[Writer],
    statuses: &[DatacenterStatus],
) -> Result<(), Violation> {
    if writers.len() <= 1 {
        return Ok(());
    }

    let conflict = |reason: &str| {
        Err(violation(format!("{} datacenters accept global writes, {reason}: {}", writers.len(), describe(statuses))))
    };

    let knows_all = |writer: &Writer| {
        writers.iter().all(|other| other.datacenter == writer.datacenter || writer.members.contains(&other.datacenter))
    };
    let mut stale = writers.iter().filter(|writer| !history.is_informed(writer.datacenter));
    if history.is_ordered && stale.all(knows_all) {
        return conflict("although one of them has succeeded the other");
    }

    if !is_conflict_reported(history, statuses) {
        return conflict("and none reports it");
    }
    Ok(())
}

fn is_conflict_reported(history: &HistoryModel, statuses: &[DatacenterStatus]) -> bool {
    // Datacenters that cannot authenticate each other can report only the missing contact.
    let is_reported = |status: &DatacenterStatus| {
        status.reports_any(&CONFLICTS) || (history.may_fail_authentication && status.reports_any(&LOST_CONTACT))
    };
    statuses.iter().any(|status| status.is_primary() && is_reported(status))
}

pub(crate) fn violation(text: String) -> Violation {
    Violation { invariant: NAME.into(), text }
}
