//! Invariant: a secondary that lies gains no follower, root key or handback, and it fences nothing if its promotion is
//! forbidden.
//! Source: docs/SECURITY.md, "Threat model".

use super::role_model::DatacenterStatus;
use crate::world::{datacenter_name, shared::Violation};

const NAME: &str = "claims_gain_nothing";

/// Checks, at any time, that no datacenter replicates from the liar.
pub(crate) fn check_followers(liar: usize, statuses: &[DatacenterStatus]) -> Result<(), Violation> {
    let Some(follower) = statuses.iter().find(|status| status.follows(liar)) else { return Ok(()) };

    Err(violation(format!("{} follows the liar {}", datacenter_name(follower.datacenter), datacenter_name(liar))))
}

pub(crate) fn violation(text: String) -> Violation {
    Violation { invariant: NAME.into(), text }
}
