//! What both sides say when the primary went on from copies and has forgotten a root that a secondary issues under.

use carrack_authority::{State, federation::Datacenter, state::RefusedRoots};

/// In the secondary: why it does not take over the primary's roots, and what ends that.
pub(super) fn refused_roots(refused: &RefusedRoots) -> String {
    let RefusedRoots { reason, is_forgotten } = refused;
    let next = match is_forgotten {
        true => {
            "The primary has gone on from copies that are older than the root under which this datacenter issues: `carrack ca rotate` there \
             makes a root that both have. If that rotation waits for this datacenter, `carrack ca rotate --force-activate` there"
        }
        false => "The log of the primary's leader may say more",
    };
    format!(
        "the primary's roots are refused, and of its decisions on them only halts and tainted roots are followed: {reason}. {next}"
    )
}

/// In the primary: the datacenters that refuse its roots.
pub(super) fn refusing(state: &State) -> impl Iterator<Item = String> {
    state.datacenters().filter_map(|other| refusing_problem(state, other))
}

fn refusing_problem(state: &State, other: &Datacenter) -> Option<String> {
    let follows = state.forgotten_activation(&other.name)?;
    let name = &other.name;
    Some(format!(
        "datacenter `{name}` issues under a root that this one has forgotten (activation {follows}), because this one has gone on from older \
         copies. It refuses the roots from here: `carrack ca rotate` makes one that both have"
    ))
}
