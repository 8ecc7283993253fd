//! Invariant: a datacenter rejects a deleted token or a revoked leaf until its own rollback, and after the handbacks
//! every datacenter rejects it. A withdrawal is exempt once rollbacks have removed it from every datacenter. Only
//! after an undeclared rollback may the status ask the operator to repeat it.
//! Source: docs/internals/takeover.md, "Handback".

use super::{
    change_model::{ChangeModel, Effects},
    role_model::DatacenterStatus,
};
use crate::world::{datacenter_name, shared::Violation};

const NAME: &str = "withdrawal_survives";

/// Checks, at any time, that a datacenter still enforces the withdrawals that it enforced before.
pub(crate) fn check_kept(model: &ChangeModel, datacenter: usize, effects: &Effects) -> Result<(), Violation> {
    for (change, holders) in model.missing(effects) {
        if change.is_withdrawal() && holders.contains(&datacenter) {
            let text = format!("{} has undone {change:?} without a rollback of its own", datacenter_name(datacenter));
            return Err(Violation { invariant: NAME.into(), text });
        }
    }
    Ok(())
}

/// Checks that the status asks the operator to repeat a withdrawal only if no handback could have returned it.
pub(crate) fn check_report(status: &DatacenterStatus, has_undeclared_rollback: bool) -> Result<(), Violation> {
    let Some(problem) = status.problem("revocation_lost").filter(|_| !has_undeclared_rollback) else { return Ok(()) };

    let text = format!("every rollback was declared, but no handback has returned a withdrawal: {}", problem.message);
    Err(Violation { invariant: NAME.into(), text })
}

/// Checks, once no status reports a problem, that a datacenter enforces the withdrawals of all datacenters.
pub(crate) fn check_returned(model: &ChangeModel, datacenter: usize, effects: &Effects) -> Result<(), Violation> {
    let Some((change, holders)) = model.missing(effects).find(|(change, _)| change.is_withdrawal()) else {
        return Ok(());
    };

    let holders: Vec<_> = holders.iter().copied().map(datacenter_name).collect();
    let text = format!(
        "no status reports a problem, but {} lacks {change:?}, which {} had",
        datacenter_name(datacenter),
        holders.join(" and ")
    );
    Err(Violation { invariant: NAME.into(), text })
}
