//! Imports legacy intentions and `service-intentions` config entries, one source at a time.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use carrack_authority::{
    import::{ImportChange, ImportKey},
    intention::{Action, Effect, Intention, Party},
};
use carrack_daemon::consul::{list, text};
use serde_json::{Value, json};

use super::planner::{INTENTION, Planner, Refusal, is_default, label, remove, without_empty_fields};
use crate::http::intention::request_body::{bad, entry};

impl Planner<'_> {
    pub(super) fn intentions(&mut self) {
        let legacy = Vec::from_iter(self.export.legacy_intentions.iter().map(to_config_entry));
        let (mut wanted, mut spellings, mut orders) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for entry in legacy.iter().chain(&self.export.service_intentions) {
            let mut intentions = self.parse_sources(entry);
            let Some(first) = intentions.first().map(|intention| &intention.destination) else { continue };
            // Destinations are case-insensitive, and each is stored with one spelling.
            let destination =
                spellings.entry(first.to_lowercase()).or_insert_with(|| self.state.intentions().stored_spelling(first));
            intentions.iter_mut().for_each(|intention| intention.destination.clone_from(destination));
            let sources: Arc<[Party]> = intentions.iter().map(|intention| intention.source.clone()).collect();
            if sources.len() > 1 && *sources != *self.state.source_order(destination) {
                orders.push(ImportChange::SourceOrder(destination.clone(), sources));
            }
            wanted.extend(intentions.into_iter().map(|intention| (intention.key(), intention)));
        }
        let is_own = |it: &&Arc<Intention>| {
            !wanted.contains_key(&it.key()) && self.current.import_status(&ImportKey::Intention(it.key())).is_none()
        };
        let own = self.current.intentions().all().filter(is_own).count();
        if own > 0 {
            self.warn(format!(
                "the intentions that were created in carrack ({own}) stay, so some decisions can differ from Consul's"
            ));
        }
        // Writing from the highest precedence down gives each connection its old or its new decision at every step.
        let mut wanted = Vec::from_iter(wanted.into_values());
        wanted.sort_by_key(|intention| Reverse(intention.precedence()));
        for intention in wanted {
            let name = format!("{} => {}", intention.source, intention.destination);
            let can_restrict = intention.effect != Effect::Action(Action::Allow) || intention.jwt.is_some();
            if intention.jwt.is_some() || intention.permissions().iter().any(|permission| permission.jwt.is_some()) {
                self.lose(
                    INTENTION,
                    &name,
                    "its JWT requirement denies requests until you configure the JWT provider in Envoy",
                );
            }
            if let Err(refusal) =
                self.put(ImportKey::Intention(intention.key()), ImportChange::PutIntention(Arc::new(intention)))
            {
                self.refuse(INTENTION, &name, refusal.stop_if(can_restrict));
            }
        }
        self.changes.extend(orders);
    }

    /// Returns the intentions of a config entry, and reports the sources that carrack does not support.
    fn parse_sources(&mut self, whole: &Value) -> Vec<Intention> {
        let (mut single, mut parsed) = (without_empty_fields(whole), Vec::new());
        single["Kind"] = "service-intentions".into();
        remove(&mut single, "Hash");
        for source in list(whole, "Sources") {
            single["Sources"] = json!([without_empty_fields(source)]);
            match entry(single.to_string().as_bytes()).and_then(|draft| draft.verify().map_err(bad)) {
                Ok(intentions) => parsed.extend(intentions),
                Err(error) => {
                    let denies =
                        list(source, "Permissions").iter().chain([source]).any(|rule| rule["Action"] == "deny");
                    // A conditional allow also denies, because it takes precedence over a wildcard that allows.
                    let is_conditional = source["Action"] != "allow" || !whole["JWT"].is_null();
                    let is_local = text(source, "Peer").is_empty() && is_default(source, "Partition");
                    let can_restrict = is_default(whole, "Partition") && (denies || (is_local && is_conditional));
                    self.refuse(
                        INTENTION,
                        &format!("{} => {}", label(source), label(whole)),
                        Refusal::from(error).stop_if(can_restrict),
                    );
                }
            }
        }
        parsed
    }
}

fn to_config_entry(legacy: &Value) -> Value {
    let fields = [
        ("Name", "SourceName"),
        ("Namespace", "SourceNS"),
        ("Partition", "SourcePartition"),
        ("Peer", "SourcePeer"),
        ("SamenessGroup", "SourceSamenessGroup"),
        ("Action", "Action"),
        ("Permissions", "Permissions"),
        ("Description", "Description"),
        ("LegacyID", "ID"),
        ("LegacyMeta", "Meta"),
    ];
    json!({
        "Name": legacy["DestinationName"],
        "Namespace": legacy["DestinationNS"],
        "Partition": legacy["DestinationPartition"],
        "JWT": legacy["JWT"],
        "Sources": [Value::from_iter(fields.map(|(field, from)| (field, legacy[from].clone())))],
    })
}
