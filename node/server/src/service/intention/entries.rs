//! Consul's JSON formats for intentions: a single intention, and a config entry with all intentions of a destination.

use std::{cmp::Reverse, collections::BTreeMap};

use carrack_authority::{
    State,
    access::intention::{EntryDraft, Intention, JwtDraft, Party, SourceDraft},
    spiffe::DEFAULT_NAMESPACE,
};
use carrack_client::intention::{IntentionEntry, SERVICE_INTENTIONS};

pub fn intention_entry(intention: &Intention) -> IntentionEntry {
    let source = SourceDraft::from_intention(intention);
    IntentionEntry {
        id: intention.legacy_id.map(|id| id.to_string()),
        description: source.description,
        source_namespace: intention.source.namespace().into(),
        source_name: source.name,
        destination_namespace: intention.destination.namespace().into(),
        destination_name: intention.destination.name().into(),
        source_type: "consul".into(),
        action: Some(source.action).filter(|action| !action.is_empty()),
        permissions: source.permissions,
        jwt: intention.jwt.as_ref().map(JwtDraft::from_requirement),
        meta: intention.meta.clone(),
        precedence: source.precedence,
        created_at: intention.created_at.to_string(),
        updated_at: intention.updated_at.to_string(),
        create_index: intention.created.0,
        modify_index: intention.modified.0,
    }
}

/// Builds the config entry with a destination's intentions, using the stored spelling of its name. Returns `None` if
/// the destination has no intentions.
pub fn config_entry(state: &State, destination: &Party) -> Option<EntryDraft> {
    let mut rows = state.access().intentions().for_config_entry(destination);
    let destination = &state.access().intentions().stored_spelling(destination);
    let order: BTreeMap<&Party, usize> = state.access().source_order(destination).iter().zip(0..).collect();
    if !order.is_empty() {
        // Intentions that were added individually sort last among those of equal precedence.
        rows.sort_by_key(|row| (Reverse(row.precedence()), order.get(&row.source).copied().unwrap_or(order.len())));
    }

    let first = rows.first()?;
    Some(EntryDraft {
        kind: SERVICE_INTENTIONS.into(),
        name: destination.name().into(),
        namespace: Some(destination.namespace()).filter(|name| *name != DEFAULT_NAMESPACE).unwrap_or_default().into(),
        sources: rows.iter().map(|row| SourceDraft::from_intention(row)).collect(),
        jwt: first.jwt.as_ref().map(JwtDraft::from_requirement),
        meta: entry_meta(state, destination),
        create_index: rows.iter().map(|row| row.created.0).min().unwrap_or_default(),
        modify_index: state.destination_revision(destination).0,
        ..EntryDraft::default()
    })
}

/// Returns the `Meta` of a destination's config entry. It is stored in every intention that has no legacy `Meta` of its
/// own.
pub fn entry_meta(state: &State, destination: &Party) -> BTreeMap<String, String> {
    let mut rows = state.access().intentions().for_destination(destination).filter(|row| row.legacy_id.is_none());
    rows.next().map(|row| row.meta.clone()).unwrap_or_default()
}
