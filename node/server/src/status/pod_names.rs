//! Names the pods of the agents in a message, because `kubectl` cannot look up a pod by its UID.
//!
//! This works on the finished text, because many problems arrive as text from other servers.

use std::collections::BTreeSet;

use carrack_authority::{State, spiffe::Name};

/// Appends the pod of each pod agent that `message` mentions.
pub(crate) fn append_pod_names(state: &State, message: &mut String) {
    let words = message.split(|character: char| !character.is_ascii_alphanumeric() && character != '-');
    let notes = words.filter_map(|word| {
        let agent = Name::parse("node name", word).ok()?;
        let pod = state.cluster().pod_of_agent(&agent)?;
        Some(format!("{agent} runs in the pod {pod}"))
    });
    let notes: BTreeSet<_> = notes.collect();

    if !notes.is_empty() {
        message.push_str(&format!(" ({}; deleting a pod removes its agent)", Vec::from_iter(notes).join(", ")));
    }
}
