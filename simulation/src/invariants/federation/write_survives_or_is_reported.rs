//! Invariant: an acknowledged global write is readable in the primary, or `changes_lost` has reported it. A write is
//! exempt once rollbacks have removed it from every datacenter, or if it falls between an undeclared rollback and the
//! repair of the federation.
//! Source: docs/runbooks/lost-changes.md.

use super::change_model::{ChangeModel, Effects};
use crate::world::{datacenter_name, shared::Violation};

const NAME: &str = "write_survives_or_is_reported";

/// Checks the primary once no status reports a problem. The model has forgotten the writes that were reported.
pub(crate) fn check(model: &ChangeModel, primary: usize, effects: &Effects) -> Result<(), Violation> {
    let Some((change, holders)) = model.missing(effects).find(|(change, _)| !change.is_withdrawal()) else {
        return Ok(());
    };

    let holders: Vec<_> = holders.iter().copied().map(datacenter_name).collect();
    let text = format!(
        "the primary {} lacks {change:?}, which {} had, and no status has reported that",
        datacenter_name(primary),
        holders.join(" and ")
    );
    Err(Violation { invariant: NAME.into(), text })
}
