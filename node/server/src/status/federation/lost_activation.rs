//! Status messages for a primary datacenter that was restored from backups and has lost a root that a secondary still
//! issues certificates under.

use carrack_authority::{State, federation::Datacenter, state::RefusedRoots};

/// Describes, in a secondary, why it rejects the primary's roots and how to fix that.
pub(super) fn refused_roots(refused: &RefusedRoots) -> String {
    let RefusedRoots { reason, is_forgotten } = refused;
    let advice = if *is_forgotten {
        "The primary has returned to a state that predates the root under which this datacenter issues \
             certificates. Run `carrack ca rotate` in the primary to create a root that both datacenters share. If \
             that rotation waits for this datacenter, run `carrack ca rotate --force-activate` in the primary"
    } else {
        "The log of the primary's leader may have more details"
    };

    format!(
        "this datacenter rejects the primary's roots, and applies only issuance halts and root taints (marks of \
         compromise) from the primary: {reason}. {advice}"
    )
}

/// Returns, in the primary, one problem for each datacenter that rejects the primary's roots.
pub(super) fn refusing_datacenter_problems(state: &State) -> impl Iterator<Item = String> {
    state.federation().datacenters().filter_map(|other| refusing_problem(state, other))
}

fn refusing_problem(state: &State, other: &Datacenter) -> Option<String> {
    let activation = state.roots().forgotten_activation(&other.name)?;
    let name = &other.name;
    Some(format!(
        "datacenter `{name}` rejects this datacenter's roots. `{name}` issues certificates under a root \
         (activation number {activation}) that this datacenter lost when it returned to an older state. Run \
         `carrack ca rotate` to create a root that both datacenters share"
    ))
}
