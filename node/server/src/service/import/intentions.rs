//! Imports legacy intentions and `service-intentions` config entries, one source at a time.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::access::{
    import::{ImportChange, ImportKey},
    intention::{Action, Effect, Intention, IntentionKey, Party},
};
use serde_json::{Value, json};

use super::{
    planner::{INTENTION, Planner, Refusal, is_default, label, remove, without_empty_fields},
    re2,
};
use crate::{
    consul::{list, text},
    service::{ServiceError, intention::parse_entry, pattern_warnings},
};

impl Planner<'_> {
    pub(super) fn intentions(&mut self) {
        let legacy = Vec::from_iter(self.export.legacy_intentions.iter().map(to_config_entry));
        let mut imported = BTreeMap::new();
        let mut spellings = BTreeMap::new();
        let mut orders = Vec::new();

        for entry in legacy.iter().chain(&self.export.service_intentions) {
            let mut intentions = self.parse_sources(entry);
            let Some(first) = intentions.first().map(|intention| &intention.destination) else { continue };

            // Destinations are case-insensitive, and each is stored with one spelling.
            let destination = spellings
                .entry(first.to_lowercase())
                .or_insert_with(|| self.state.access().intentions().stored_spelling(first));
            intentions.iter_mut().for_each(|intention| intention.destination.clone_from(destination));

            let sources: Arc<[Party]> = intentions.iter().map(|intention| intention.source.clone()).collect();
            // The sources that were created in carrack have no place in Consul's order.
            let stored = self.state.access().source_order(destination).iter().filter(|source| sources.contains(source));
            if sources.len() > 1 && !stored.eq(sources.iter()) {
                orders.push(ImportChange::SourceOrder(destination.clone(), sources));
            }
            imported.extend(intentions.into_iter().map(|intention| (intention.key(), intention)));
        }

        let is_own = |intention: &&Arc<Intention>| {
            !imported.contains_key(&intention.key())
                && self.current.access().import_status(&ImportKey::Intention(intention.key())).is_none()
        };
        let own = self.current.access().intentions().all().filter(is_own).count();
        if own > 0 {
            self.warn(format!(
                "the intentions that were created in carrack ({own}) stay, so some decisions can differ from Consul's"
            ));
        }

        // Writing from the highest precedence down gives each connection its old or its new decision at every step.
        let mut imported = Vec::from_iter(imported.into_values());
        imported.sort_by_key(|intention| Reverse(intention.precedence()));
        for intention in imported {
            for warning in pattern_warnings::for_intentions([&intention]) {
                self.warn(warning.message);
            }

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
    fn parse_sources(&mut self, entry: &Value) -> Vec<Intention> {
        let mut single = without_empty_fields(entry);
        let mut parsed = Vec::new();
        let mut denies = Vec::new();
        single["Kind"] = "service-intentions".into();
        remove(&mut single, "Hash");

        for source in list(entry, "Sources") {
            let name = format!("{} => {}", label(source), label(entry));
            if is_foreign(entry, source) {
                let reason = "it is for a peer or another partition, whose services carrack never admits";
                self.refuse(INTENTION, &name, Refusal::Skip(reason.into()));
                continue;
            }

            single["Sources"] = json!([translate(without_empty_fields(source))]);
            let refusal =
                match self.without_unknown_fields(INTENTION, &name, single.clone(), |_, object| Ok(parse(&object)?)) {
                    Ok(intentions) => {
                        parsed.extend(intentions);
                        continue;
                    }
                    Err(refusal) => refusal,
                };

            // A conditional allow also denies, because it takes precedence over a wildcard that allows.
            let can_restrict = source["Action"] != "allow" || !entry["JWT"].is_null();
            match (refusal, to_deny(entry, source).filter(|_| can_restrict)) {
                (Refusal::Skip(reason), Some(deny)) if self.export.options.deny_unsupported_intentions => {
                    self.lose(INTENTION, &name, format!("it is imported as a deny: {reason}"));
                    denies.push(deny);
                }
                (Refusal::Skip(reason), Some(_)) => {
                    let reason = format!(
                        "{reason}; skipping it could widen access, so change it in Consul, or pass \
                         --deny-unsupported-intentions to import it as a deny"
                    );
                    self.refuse(INTENTION, &name, Refusal::Conflict(reason));
                }
                (refusal, _) => self.refuse(INTENTION, &name, refusal.stop_if(can_restrict)),
            }
        }

        // A source can be listed twice, directly and through a sameness group. The direct one takes precedence.
        let mut keys = BTreeSet::from_iter(parsed.iter().map(Intention::key));
        parsed.extend(denies.into_iter().filter(|deny| keys.insert(deny.key())));
        parsed
    }

    /// Returns the key of each of Consul's intentions between local services, or `None` if it cannot be read.
    pub(super) fn intention_keys(&self) -> Vec<Option<IntentionKey>> {
        let legacy = Vec::from_iter(self.export.legacy_intentions.iter().map(to_config_entry));
        let stored_key = |intention: Intention| {
            IntentionKey::new(
                &self.current.access().intentions().stored_spelling(&intention.destination),
                &intention.source,
            )
        };

        let mut keys = Vec::new();
        for entry in legacy.iter().chain(&self.export.service_intentions) {
            let sources = list(entry, "Sources");
            // Consul rejects an entry without sources, so they were not read.
            keys.extend(sources.is_empty().then_some(None));
            let local =
                sources.iter().filter(|source| !is_foreign(entry, source) && text(source, "SamenessGroup").is_empty());
            keys.extend(local.map(|source| to_deny(entry, source).map(stored_key)));
        }
        keys
    }
}

fn parse(single: &Value) -> Result<Vec<Intention>, ServiceError> {
    let intentions = parse_entry(single.clone())?.verify()?;

    // In Consul, `web:9090` is another service than `web`.
    if intentions.iter().any(|intention| intention.destination.port().is_some()) {
        return Err(ServiceError::Invalid("Name: the name of a service cannot contain `:`".into()));
    }
    Ok(intentions)
}

/// Returns whether a source or its destination has a SPIFFE ID that carrack does not accept as a local service.
fn is_foreign(entry: &Value, source: &Value) -> bool {
    !text(source, "Peer").is_empty() || !is_default(source, "Partition") || !is_default(entry, "Partition")
}

/// Returns an intention that denies everything between the same two services.
fn to_deny(entry: &Value, source: &Value) -> Option<Intention> {
    let source = json!({ "Name": source["Name"], "Namespace": source["Namespace"], "Action": "deny" });
    let single = json!({ "Kind": "service-intentions", "Name": entry["Name"], "Namespace": entry["Namespace"], "Sources": [source] });
    parse(&single).ok()?.pop()
}

/// Rewrites the HTTP conditions of a source that carrack spells differently.
fn translate(mut source: Value) -> Value {
    let translate_regex = |object: &mut Value, field: &str| {
        if let Some(Value::String(regex)) = object.get_mut(field) {
            *regex = re2::translate(regex);
        }
    };

    let permissions = source.get_mut("Permissions").and_then(Value::as_array_mut).into_iter().flatten();
    for http in permissions.filter_map(|permission| permission.get_mut("HTTP")) {
        translate_regex(http, "PathRegex");
        for header in http.get_mut("Header").and_then(Value::as_array_mut).into_iter().flatten() {
            translate_regex(header, "Regex");
            // carrack's rules for `Host` match both names.
            if text(header, "Name").eq_ignore_ascii_case(":authority") {
                header["Name"] = "Host".into();
            }
        }
    }
    source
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_with_a_colon_in_its_name_does_not_become_a_port() {
        let entry = |name| json!({ "Kind": "service-intentions", "Name": name, "Sources": [{ "Name": "api", "Action": "allow" }] });

        assert!(parse(&entry("web")).is_ok());
        assert!(parse(&entry("web:9090")).is_err());
    }
}
