//! Invariant: a switchover never leaves two primaries, always leaves the root key in a datacenter, and loses no
//! acknowledged write.
//! Source: docs/internals/switchover.md.

use std::collections::BTreeMap;

use carrack_authority::State;

use crate::world::{datacenter_name, shared::RunContext};

pub(crate) const NAME: &str = "switchover_is_safe";

/// Checks the newest state of each datacenter. The operator's script checks the writes through the API.
pub(crate) fn check_states(shared: &RunContext, states: &BTreeMap<usize, State>) {
    let primaries = states.iter().filter(|(_, state)| acts_as_primary(state));
    let primaries: Vec<_> = primaries.map(|(datacenter, _)| datacenter_name(*datacenter)).collect();
    if primaries.len() > 1 {
        shared.violate(NAME, format!("{} are primaries at the same time", primaries.join(" and ")));
    }

    let active_roots: Vec<_> = states.values().filter_map(|state| state.roots().mesh().active()).collect();
    if !active_roots.is_empty() && active_roots.iter().all(|root| root.material.sealed_key.is_none()) {
        shared.violate(NAME, "no datacenter has the key of the active root".to_owned());
    }
}

fn acts_as_primary(state: &State) -> bool {
    let cluster = state.cluster();
    cluster.identity().is_some() && cluster.primary().is_none() && cluster.superseded_by().is_none()
}
