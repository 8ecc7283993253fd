//! Parses intentions and config entries from request bodies. Errors never echo a value, because it could be a secret
//! that was pasted by mistake.

use std::collections::BTreeMap;

use carrack_authority::{
    intention::{BadIntention, EntryDraft, Intention, PermissionDraft, SourceDraft},
    redacted::Redacted,
};
use carrack_base::json_fields::{Fields, json};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use uuid::Uuid;

use super::{
    json::SERVICE_INTENTIONS,
    weakly_typed::{STRING_MAPS, coerce_field},
};
use crate::http::{
    error::HttpError,
    request::{parameters::parse_uuid, uuids::not_uuid},
};

/// Maximum length of a field or kind name that an error echoes.
const ECHOED_CHARACTERS_MAX: usize = 64;

/// An intention as submitted by a client, before validation.
#[derive(Debug)]
pub(crate) struct IntentionDraft {
    /// The ID that Consul's deprecated ID-based API assigns.
    pub(crate) id: Option<Uuid>,
    /// The destination service.
    pub(crate) destination: Option<String>,
    pub(crate) destination_namespace: Option<String>,
    /// The source, the action or L7 permissions, and the description.
    pub(crate) row: SourceDraft,
    /// Arbitrary client-defined metadata.
    pub(crate) meta: BTreeMap<String, String>,
}

impl IntentionDraft {
    pub(crate) fn read(body: &[u8]) -> Result<Self, HttpError> {
        let mut fields = Fields::from_body("the intention", body)?;
        let id = fields.non_empty_text("ID")?;
        let id = id.map(|id| parse_uuid(&id).ok_or_else(|| not_uuid("intention's ID"))).transpose()?;
        let destination = fields.non_empty_text("DestinationName")?;
        let destination_namespace = fields.non_empty_text("DestinationNS")?;
        let mut row = SourceDraft {
            name: fields.text("SourceName")?.unwrap_or_default(),
            namespace: fields.text("SourceNS")?.unwrap_or_default(),
            action: fields.text("Action")?.unwrap_or_default(),
            kind: fields.text("SourceType")?.unwrap_or_default(),
            description: fields.text("Description")?.unwrap_or_default(),
            ..SourceDraft::default()
        };
        row.permissions = fields.list("Permissions")?.into_iter().map(permission).collect::<Result<_, _>>()?;
        let meta = fields.take("Meta").map(|value| typed("`Meta` of the intention", coerce_field("Meta", value)));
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

    /// Validates the draft against the limits and formats of an intention, and returns the intention.
    pub(crate) fn verify(&self, destination: &str, meta: &BTreeMap<String, String>) -> Result<Intention, HttpError> {
        self.row.verify_for(destination, None, meta).map_err(bad)
    }
}

fn permission(value: Value) -> Result<PermissionDraft, HttpError> {
    typed("a permission of the intention", normalize(value))
}

/// Parses a config entry. The error for an unsupported kind names that kind.
pub(crate) fn entry(body: &[u8]) -> Result<EntryDraft, HttpError> {
    const WHAT: &str = "the config entry";
    // This also checks that the body is an object without duplicate fields.
    let kind = Fields::from_body(WHAT, body)?.non_empty_text("Kind")?;
    if let Some(kind) = kind.as_deref().filter(|kind| *kind != SERVICE_INTENTIONS) {
        return Err(HttpError::NotImplemented(format!(
            "config entries of the kind `{}` are not supported; only `{SERVICE_INTENTIONS}` is",
            Redacted::new(kind)
        )));
    }
    let value = if body.trim_ascii().is_empty() { Value::Object(Map::new()) } else { json(body)? };
    let draft = typed(WHAT, normalize(value))?;
    match kind {
        Some(_) => Ok(draft),
        None => Err(HttpError::BadBody(format!("Kind is required: set it to `{SERVICE_INTENTIONS}`"))),
    }
}

/// The field names in intentions and config entries, in Consul's spelling.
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
/// Fields that only Consul itself writes into an entry's sources. They are ignored, so that entries exported from
/// Consul can be applied.
const CONSUL_INTERNAL_FIELDS: [&str; 2] = ["LegacyCreateTime", "LegacyUpdateTime"];
/// The field with the ID of an intention that the deprecated API created. Go clients send an empty string if there is
/// none.
const LEGACY_ID: &str = "LegacyID";

/// Normalizes nested fields as leniently as top-level ones. Letter case and underscores in names are ignored, `null`
/// counts as absent, and values are coerced to their field's type.
fn normalize(value: Value) -> Value {
    let renamed = |name: String| {
        let plain = name.replace('_', "");
        let known = FIELDS.into_iter().find(|known| known.eq_ignore_ascii_case(&plain));
        known.map_or(name, str::to_owned)
    };
    match value {
        Value::Array(values) => values.into_iter().map(normalize).collect(),
        Value::Object(fields) => {
            let mut read = serde_json::Map::new();
            let is_read =
                |name: &str| !CONSUL_INTERNAL_FIELDS.iter().any(|own| own.eq_ignore_ascii_case(&name.replace('_', "")));
            for (name, value) in fields.into_iter().filter(|(name, value)| !value.is_null() && is_read(name)) {
                let known = renamed(name.clone());
                if known == LEGACY_ID && value == "" {
                    continue;
                }
                let value =
                    coerce_field(&known, if STRING_MAPS.contains(&known.as_str()) { value } else { normalize(value) });
                // If a field appears in two spellings, keep the second one as written, so that deserialization rejects
                // it.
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

/// Returns the name of the unknown field for which [`entry`] has failed, if that was the cause.
pub(crate) fn unknown_field(error: &HttpError) -> Option<&str> {
    let HttpError::BadBody(message) = error else { return None };
    Some(message.split_once(": unknown field `")?.1.split_once("`, expected")?.0)
}

/// Formats a serde error so that it includes field names but no input values.
fn without_values(error: &serde_json::Error) -> String {
    let text = error.to_string();
    if text.starts_with("unknown field") || text.starts_with("duplicate field") {
        let text = text.chars().take(4 * ECHOED_CHARACTERS_MAX);
        return text.map(|character| if character.is_control() { '?' } else { character }).collect();
    }
    if text.starts_with("UUID") {
        return format!("{LEGACY_ID} is not a UUID");
    }
    match text.rsplit_once("expected ") {
        Some((_, expected)) => format!("a value has the wrong type for its field; expected {expected}"),
        None => "the JSON value has an invalid format".into(),
    }
}

/// Converts an intention validation error, which uses Consul's wording, to a 400 response.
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
        assert!(refused(entry(br#"{"Kind":"proxy-defaults"}"#)).contains("`proxy-defaults` are not supported"));
        assert!(refused(entry(b"{}")).contains("Kind is required"));
        assert!(refused(entry(b"[1")).contains("not JSON"));
    }
}
