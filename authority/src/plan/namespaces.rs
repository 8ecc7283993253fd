//! Frees the name of a deleted namespace once no valid leaf can contain it.

use crate::{Command, State, time::Timestamp};

/// Returns the next command for each deleted namespace that needs one, and the time at which to plan again if nothing
/// changes. A secondary has nothing to do, because it replicates the primary's namespaces.
pub fn plan(state: &State, now: Timestamp) -> (Vec<(&str, Command)>, Option<Timestamp>) {
    let (mut commands, mut look_again) = (Vec::new(), None::<Timestamp>);
    for role in state.access().namespaces().filter(|_| state.cluster().primary().is_none()) {
        let Some(deletion) = role.of_namespace.as_ref().and_then(|of_namespace| of_namespace.deletion.as_ref()) else {
            continue;
        };
        match deletion.free_at {
            Some(end) if end <= now => commands.push((role.namespace(), Command::DeleteRole { role: role.id })),
            Some(end) => look_again = Some(look_again.map_or(end, |other| other.min(end))),
            // A datacenter that has left the federation will never confirm the deletion.
            None if deletion
                .unconfirmed
                .iter()
                .any(|name| state.federation().datacenters().all(|other| other.name != *name)) =>
            {
                let command = Command::PutRole { expected: role.modified, role: Box::new((**role).clone()) };
                commands.push((role.namespace(), command));
            }
            None => {}
        }
    }
    (commands, look_again)
}
