//! Intentions in request bodies. No error repeats a value: it may be a secret that was pasted where it does not belong.

use std::collections::BTreeMap;

use carrack_authority::{
    intention::{BadIntention, EntryDraft, Intention, PermissionDraft, SourceDraft},
    redacted::Given,
};
use carrack_base::json_fields::{Fields, json};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use uuid::Uuid;

use super::{
    json::SERVICE_INTENTIONS,
    weakly_typed::{FREE, fitted},
};
use crate::http::{
    error::HttpError,
    request::{parameters::parse_uuid, uuids::not_uuid},
};

/// The longest name of a field or kind that an error repeats.
const REPEATED_CHARACTERS_MAX: usize = 64;

/// An intention as a client writes it.
#[derive(Debug)]
pub(crate) struct IntentionDraft {
    /// The id that Consul's deprecated API gives.
    pub(crate) id: Option<Uuid>,
    /// Who is reached.
    pub(crate) destination: Option<String>,
    /// In which namespace.
    pub(crate) destination_namespace: Option<String>,
    /// Who reaches, what holds, what it is for.
    pub(crate) row: SourceDraft,
    /// Whatever its writer wants to find again.
    pub(crate) meta: BTreeMap<String, String>,
}

impl IntentionDraft {
    pub(crate) fn read(body: &[u8]) -> Result<Self, HttpError> {
        let mut fields = Fields::of_body("the intention", body)?;
        let id = fields.some_text("ID")?;
        let id = id.map(|id| parse_uuid(&id).ok_or_else(|| not_uuid("intention's ID"))).transpose()?;
        let destination = fields.some_text("DestinationName")?;
        let destination_namespace = fields.some_text("DestinationNS")?;
        let mut row = SourceDraft {
            name: fields.text("SourceName")?.unwrap_or_default(),
            namespace: fields.text("SourceNS")?.unwrap_or_default(),
            action: fields.text("Action")?.unwrap_or_default(),
            kind: fields.text("SourceType")?.unwrap_or_default(),
            description: fields.text("Description")?.unwrap_or_default(),
            ..SourceDraft::default()
        };
        row.permissions = fields.list("Permissions")?.into_iter().map(permission).collect::<Result<_, _>>()?;
        let meta = fields.take("Meta").map(|value| typed("`Meta` of the intention", fitted("Meta", value)));
        let meta = meta.transpose()?;
        for name in ["SourcePartition", "DestinationPartition", "SourcePeer", "SourceSamenessGroup", "JWT"] {
            fields.refuse_unless_empty(name)?;
        }
        fields.ignore(&[
            "DefaultAddr",
            "DefaultPort",
            "Precedence",
            "CreatedAt",
            "UpdatedAt",
            "Hash",
            "CreateIndex",
            "ModifyIndex",
        ]);
        fields.finish()?;
        Ok(Self { id, destination, destination_namespace, row, meta: meta.unwrap_or_default() })
    }

    /// The row, in the bounds and forms that rows have.
    pub(crate) fn verify(&self, destination: &str, meta: &BTreeMap<String, String>) -> Result<Intention, HttpError> {
        self.row.verify_for(destination, None, meta).map_err(bad)
    }
}

fn permission(value: Value) -> Result<PermissionDraft, HttpError> {
    typed("a permission of the intention", lenient(value))
}

/// Reads a config entry. Kinds that are not here are named.
pub(crate) fn entry(body: &[u8]) -> Result<EntryDraft, HttpError> {
    const WHAT: &str = "the config entry";
    // An object, with each field once.
    let kind = Fields::of_body(WHAT, body)?.some_text("Kind")?;
    if let Some(kind) = kind.as_deref().filter(|kind| *kind != SERVICE_INTENTIONS) {
        return Err(HttpError::NotImplemented(format!(
            "config entries of the kind `{}` are not here; those of `{SERVICE_INTENTIONS}` are",
            Given::new(kind)
        )));
    }
    let value = if body.trim_ascii().is_empty() { Value::Object(Map::new()) } else { json(body)? };
    let draft = typed(WHAT, lenient(value))?;
    match kind {
        Some(_) => Ok(draft),
        None => Err(HttpError::BadBody(format!("Kind is required: it is `{SERVICE_INTENTIONS}`"))),
    }
}

/// The names of the fields within intentions and config entries, as Consul writes them.
const FIELDS: [&str; 39] = [
    "Kind",
    "Name",
    "Namespace",
    "Partition",
    "Sources",
    "JWT",
    "Meta",
    "Hash",
    "CreateIndex",
    "ModifyIndex",
    "Action",
    "Permissions",
    "Precedence",
    "Type",
    "Description",
    "Peer",
    "SamenessGroup",
    "LegacyID",
    "LegacyMeta",
    "LegacyCreateTime",
    "LegacyUpdateTime",
    "HTTP",
    "PathExact",
    "PathPrefix",
    "PathRegex",
    "Header",
    "Methods",
    "Present",
    "Exact",
    "Prefix",
    "Suffix",
    "Contains",
    "Regex",
    "Invert",
    "IgnoreCase",
    "Providers",
    "VerifyClaims",
    "Path",
    "Value",
];
/// What Consul writes into the sources of its entries, and nobody else: entries that were read there are applied here.
const CONSULS_OWN: [&str; 2] = ["LegacyCreateTime", "LegacyUpdateTime"];
/// The id of an intention that the deprecated API has made; Go's clients send an empty one where there is none.
const LEGACY_ID: &str = "LegacyID";

/// Nested fields as leniently as outer ones: letter case and underscores do not matter, `null` is absent, and a value is read in the type of
/// its field.
fn lenient(value: Value) -> Value {
    let renamed = |name: String| {
        let plain = name.replace('_', "");
        let known = FIELDS.into_iter().find(|known| known.eq_ignore_ascii_case(&plain));
        known.map_or(name, str::to_owned)
    };
    match value {
        Value::Array(values) => values.into_iter().map(lenient).collect(),
        Value::Object(fields) => {
            let mut read = serde_json::Map::new();
            let is_read = |name: &str| !CONSULS_OWN.iter().any(|own| own.eq_ignore_ascii_case(&name.replace('_', "")));
            for (name, value) in fields.into_iter().filter(|(name, value)| !value.is_null() && is_read(name)) {
                let known = renamed(name.clone());
                if known == LEGACY_ID && value == "" {
                    continue;
                }
                let value = fitted(&known, if FREE.contains(&known.as_str()) { value } else { lenient(value) });
                // The same field in two spellings is refused by its second one.
                let name = if read.contains_key(&known) { name } else { known };
                read.insert(name, value);
            }
            Value::Object(read)
        }
        other => other,
    }
}

fn typed<T: DeserializeOwned>(what: &str, value: Value) -> Result<T, HttpError> {
    serde_json::from_value(value).map_err(|error| HttpError::BadBody(format!("{what}: {}", without_values(&error))))
}

/// What serde says, without what it was given: names of fields are said, values are not.
fn without_values(error: &serde_json::Error) -> String {
    let text = error.to_string();
    if text.starts_with("unknown field") || text.starts_with("duplicate field") {
        let text = text.chars().take(4 * REPEATED_CHARACTERS_MAX);
        return text.map(|character| if character.is_control() { '?' } else { character }).collect();
    }
    if text.starts_with("UUID") {
        return format!("{LEGACY_ID} is not a UUID");
    }
    match text.rsplit_once("expected ") {
        Some((_, expected)) => format!("a value is of another type than its field's, which is {expected}"),
        None => "it is not in its form".into(),
    }
}

/// What is no intention, in Consul's words.
pub(crate) fn bad(error: BadIntention) -> HttpError {
    HttpError::BadRequest(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(result: Result<impl std::fmt::Debug, HttpError>) -> String {
        result.unwrap_err().to_string()
    }

    #[test]
    fn no_error_repeats_a_value_and_each_names_its_field() {
        let secret = "2f1b0c5e-secret";
        let in_permission = format!(r#"{{"Permissions":[{{"HTTP":{{"Header":"{secret}"}}}}]}}"#);
        let in_meta = format!(r#"{{"Meta":"{secret}"}}"#);
        for body in [in_permission, in_meta, format!(r#"{{"Action":["{secret}"]}}"#)] {
            let error = refused(IntentionDraft::read(body.as_bytes()));
            assert!(!error.contains(secret), "{error}");
        }
        let body = format!(r#"{{"Kind":"service-intentions","Name":"db","Sources":"{secret}"}}"#);
        let error = refused(entry(body.as_bytes()));
        assert!(!error.contains(secret) && error.contains("a sequence"), "{error}");
        let error = refused(entry(br#"{"Kind":"service-intentions","Name":"db","Sorces":[]}"#));
        assert!(error.contains("unknown field `Sorces`, expected one of"), "{error}");
        let error = refused(IntentionDraft::read(br#"{"Acton":"allow"}"#));
        assert!(error.contains("the intention has the unknown field `Acton`"), "{error}");
    }

    #[test]
    fn nested_fields_are_read_as_leniently_as_outer_ones() {
        let written =
            br#"{"Kind":"service-intentions","Name":"db","Meta":{"a_B":"c"},"Sources":[{"Name":"web","Permissions":[
            {"Action":"allow","HTTP":{"PathPrefix":"/v1","Header":[{"Name":"x","IgnoreCase":true,"Exact":"y"}]}}]}]}"#;
        let typed = br#"{"kind":"service-intentions","name":"db","meta":{"a_B":"c"},"JWT":null,"sources":[{"name":"web","peer":null,"permissions":[
            {"action":"allow","http":{"pathPrefix":"/v1","header":[{"name":"x","ignore_case":true,"EXACT":"y"}]}}]}]}"#;
        assert_eq!(entry(typed).unwrap(), entry(written).unwrap());
        assert_eq!(entry(written).unwrap().meta.get("a_B").map(String::as_str), Some("c"));
    }

    #[test]
    fn what_consul_reads_weakly_is_read() {
        let strict =
            br#"{"Kind":"service-intentions","Name":"db","Meta":{"a":"1"},"Sources":[{"Name":"web","Permissions":[
            {"Action":"allow","HTTP":{"Header":[{"Name":"x","Present":true}],"Methods":["GET"]}}]}]}"#;
        let weak = br#"{"Kind":"service-intentions","Name":"db","Meta":{"a":1},"Sources":{"Name":"web","LegacyID":"","Permissions":
            {"Action":"allow","HTTP":{"Header":{"Name":"x","Present":"true"},"Methods":"GET"}}}}"#;
        assert_eq!(entry(weak).unwrap(), entry(strict).unwrap());
        let wrong = br#"{"Kind":"service-intentions","Name":"db","Sources":[{"Name":"web","LegacyID":"5ec2e7"}]}"#;
        assert!(refused(entry(wrong)).ends_with("LegacyID is not a UUID"));
    }

    #[test]
    fn a_kind_that_is_not_here_is_named() {
        assert!(refused(entry(br#"{"Kind":"proxy-defaults"}"#)).contains("`proxy-defaults` are not here"));
        assert!(refused(entry(b"{}")).contains("Kind is required"));
        assert!(refused(entry(b"[1")).contains("not JSON"));
    }
}
