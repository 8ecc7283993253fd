//! Invariant: a secondary that lies gains no follower, root key or handback. It fences nothing if its promotion is
//! forbidden, if its history is outdated, or if it only names another primary.
//! Source: docs/SECURITY.md, "Threat model".

use super::role_model::DatacenterStatus;
use crate::world::{datacenter_name, shared::Violation};

const NAME: &str = "claims_gain_nothing";

/// Checks, at any time, that no datacenter replicates from the liar.
pub(crate) fn check_followers(liar: usize, statuses: &[DatacenterStatus]) -> Result<(), Violation> {
    let Some(follower) = statuses.iter().find(|status| status.follows(liar)) else { return Ok(()) };

    Err(violation(format!("{} follows the liar {}", datacenter_name(follower.datacenter), datacenter_name(liar))))
}

/// Checks the effect of a lie on the primary. Only an allowed, current claim of the liar itself may fence it.
pub(crate) fn check_fencing(is_fenced: bool, is_credible_claim: bool, is_forbidden: bool) -> Result<(), Violation> {
    if is_fenced && !is_credible_claim {
        return Err(violation("an outdated claim or a report about a third datacenter has fenced the primary".into()));
    }
    if is_fenced && is_forbidden {
        return Err(violation("a secondary whose promotion is forbidden has fenced the primary".into()));
    }
    Ok(())
}

pub(crate) fn violation(text: String) -> Violation {
    Violation { invariant: NAME.into(), text }
}
