//! Merges intention destinations whose names differ only in case, which older releases could create. Conflicts for one
//! source are resolved as they were before the merge: deny wins.

use crate::{
    State,
    access::intention::{Action, Effect, Intention, Party},
    id::Revision,
};

/// A plan to merge intention destinations whose names differ only in case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DestinationMerge {
    /// The destination name to keep, in the letter case that the oldest intention uses.
    pub name: Party,
    /// The other case variants of the destination, which are deleted. Each has its revision, so that a concurrent write
    /// is not lost.
    pub others: Vec<(Revision, Party)>,
    /// The intentions to write under the kept destination name, each with its expected revision. They are written
    /// before the deletions, so that no denied source is allowed in between.
    pub put: Vec<(Revision, Intention)>,
    /// The sources for which the destination's case variants had conflicting intentions.
    pub contradictions: Vec<Party>,
}

/// Returns the next destination to merge. Returns `None` in a secondary, which replicates its intentions from the
/// primary.
pub fn plan(state: &State) -> Option<DestinationMerge> {
    if state.cluster().primary().is_some() {
        return None;
    }

    let names = state.access().intentions().with_several_spellings().next()?;
    let first_revision =
        |name: &&Party| state.access().intentions().for_destination(name).map(|intention| intention.created).min();
    let name = names.iter().min_by_key(first_revision)?.clone();
    let others: Vec<Party> = names.into_iter().filter(|other| *other != name).collect();

    let own = state.access().intentions().for_destination(&name);
    let mut merged: Vec<(Revision, Intention)> =
        own.map(|intention| (intention.modified, Intention::clone(intention))).collect();
    let jwt = merged.first().and_then(|(_, intention)| intention.jwt.clone());

    let mut changed = Vec::new();
    let mut contradictions = Vec::new();
    for intention in others.iter().flat_map(|other| state.access().intentions().for_destination(other)) {
        // The JWT requirement belongs to the destination. If the spellings have different requirements, one could allow
        // what the other denies, so deny.
        let effect = if intention.jwt == jwt { intention.effect.clone() } else { Effect::Action(Action::Deny) };

        let position = merged.iter().position(|(_, own)| own.source == intention.source);
        let position = position.unwrap_or_else(|| {
            // The legacy ID from Consul's deprecated API stays with the intention that is being deleted.
            let moved = Intention {
                destination: name.clone(),
                jwt: jwt.clone(),
                effect: effect.clone(),
                legacy_id: None,
                ..Intention::clone(intention)
            };
            merged.push((Revision::default(), moved));
            changed.push(merged.len() - 1);
            merged.len() - 1
        });

        let own = &mut merged[position].1;
        if own.effect != effect {
            own.effect = stricter(&own.effect, &effect);
            changed.push(position);
            contradictions.push(intention.source.clone());
        } else if intention.jwt != jwt {
            contradictions.push(intention.source.clone());
        }
    }

    changed.sort_unstable();
    changed.dedup();
    contradictions.dedup();

    let others = others.into_iter().map(|other| (state.destination_revision(&other), other)).collect();
    let put = changed.into_iter().map(|position| merged[position].clone()).collect();
    Some(DestinationMerge { name, others, put, contradictions })
}

/// Returns an effect that allows only what both effects allow. Two different permission lists cannot be intersected, so
/// the result for them is deny.
fn stricter(one: &Effect, other: &Effect) -> Effect {
    match (one, other) {
        (Effect::Action(Action::Allow), effect) | (effect, Effect::Action(Action::Allow)) => effect.clone(),
        (one, other) if one == other => one.clone(),
        _ => Effect::Action(Action::Deny),
    }
}
