//! Parses intentions and config entries from request bodies. Errors never echo a value, because it could be a secret
//! that was pasted by mistake.

pub mod entries;
pub mod warnings;
mod weakly_typed;

use std::collections::BTreeMap;

use carrack_authority::{
    access::intention::{BadIntention, EntryDraft, Intention, Party, SourceDraft},
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_base::json_body::{self, BodyError};
use carrack_client::intention::{IntentionRequest, SERVICE_INTENTIONS};
use serde::Deserialize;
use serde_json::Value;
use uuid::Uuid;

use self::weakly_typed::{coerce, coerce_field};
use super::{ServiceError, parse_id};

/// An intention as submitted by a client, before validation.
#[derive(Debug)]
pub struct IntentionDraft {
    /// The ID that Consul's deprecated ID-based API assigns.
    pub id: Option<Uuid>,
    /// The destination service.
    pub destination: Option<String>,
    pub destination_namespace: Option<String>,
    /// The source, the action or L7 permissions, and the description.
    pub row: SourceDraft,
    /// Arbitrary client-defined metadata.
    pub meta: BTreeMap<String, String>,
}

impl IntentionDraft {
    pub fn new(request: IntentionRequest) -> Result<Self, ServiceError> {
        let id = request.id.map(|id| parse_id("intention's ID", &id)).transpose()?;
        let permissions =
            json_body::from_value("Permissions", coerce_field("Permissions", coerce(request.permissions.into())));
        let row = SourceDraft {
            name: request.source_name,
            namespace: request.source_namespace,
            action: request.action,
            kind: request.source_type,
            description: request.description,
            permissions: permissions.map_err(|error| BodyError::Malformed(error.to_string()))?,
            ..SourceDraft::default()
        };

        let meta = match request.meta {
            Value::Null => BTreeMap::new(),
            meta => json_body::from_value("Meta", coerce_field("Meta", meta))?,
        };

        let destination = request.destination_name;
        let destination_namespace = request.destination_namespace;
        Ok(Self { id, destination, destination_namespace, row, meta })
    }

    /// Validates the draft against the limits and formats of an intention, and returns the intention.
    pub fn verify(&self, destination: &str, meta: &BTreeMap<String, String>) -> Result<Intention, ServiceError> {
        self.row.verify_for(destination, None, meta).map_err(ServiceError::from)
    }
}

/// Parses a config entry. The error for an unsupported kind names that kind.
pub fn parse_entry(value: Value) -> Result<EntryDraft, ServiceError> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Header {
        kind: Option<String>,
    }

    let Header { kind } = json_body::Object::new("", value.clone())?.take()?;
    if let Some(kind) = kind.as_deref().filter(|kind| *kind != SERVICE_INTENTIONS) {
        return Err(ServiceError::Unsupported(format!(
            "config entries of the kind `{}` are not supported; only `{SERVICE_INTENTIONS}` is",
            Redacted::new(kind)
        )));
    }

    let draft = json_body::from_value("", coerce(value))?;
    let missing = || BodyError::Malformed(format!("Kind is required: set it to `{SERVICE_INTENTIONS}`")).into();
    kind.and(Some(draft)).ok_or_else(missing)
}

impl From<BadIntention> for ServiceError {
    fn from(error: BadIntention) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl IntentionDraft {
    /// Checks that the body does not change the source or destination of an existing intention. The body may repeat or
    /// omit them.
    pub fn check_same(&self, source: &Party, destination: &Party) -> Result<(), ServiceError> {
        let name = self.destination.as_deref();
        let namespace = self.destination_namespace.as_deref();
        check_same("SourceName", &self.row.name, &self.row.namespace, source)?;
        check_same("DestinationName", name.unwrap_or_default(), namespace.unwrap_or_default(), destination)
    }

    /// Prefixes the destination's name with `namespace`, unless the submitted intention already names a namespace.
    pub fn qualify_destination(&mut self, namespace: &Name) {
        let namespace = self.destination_namespace.as_deref().unwrap_or(namespace.as_str());
        if let Some(name) = self.destination.as_mut().filter(|name| !name.contains('/')) {
            *name = format!("{namespace}/{name}");
        }
    }
}

fn check_same(field: &str, text: &str, namespace: &str, known: &Party) -> Result<(), ServiceError> {
    let (namespace, name) = match text.rsplit_once('/') {
        Some(_) if text.contains("://") => (namespace, text),
        Some((before, name)) => (before.rsplit('/').next().unwrap_or_default(), name),
        None => (namespace, text),
    };

    let is_same = |text: &str, known: &str| text.is_empty() || text == known;
    if is_same(name, known.name()) && is_same(&namespace.to_ascii_lowercase(), known.namespace()) {
        return Ok(());
    }
    Err(ServiceError::Invalid(format!(
        "cannot modify {field} for an intention once it exists (the current value is `{known}`); create a new \
         intention and delete this one"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(body: &[u8]) -> Result<EntryDraft, ServiceError> {
        parse_entry(json_body::parse(body)?)
    }

    fn intention(body: &[u8]) -> Result<IntentionDraft, ServiceError> {
        IntentionDraft::new(json_body::decode(body)?)
    }

    fn refused(result: Result<impl std::fmt::Debug, ServiceError>) -> String {
        result.unwrap_err().to_string()
    }

    #[test]
    fn errors_name_the_field_and_never_echo_its_value() {
        let secret = "2f1b0c5e-secret";
        let in_permission = format!(r#"{{"Permissions":[{{"HTTP":{{"Header":"{secret}"}}}}]}}"#);
        let in_meta = format!(r#"{{"Meta":"{secret}"}}"#);
        for body in [in_permission, in_meta, format!(r#"{{"Action":["{secret}"]}}"#)] {
            let error = refused(intention(body.as_bytes()));
            assert!(!error.contains(secret), "{error}");
        }

        let body = format!(r#"{{"Kind":"service-intentions","Name":"db","Sources":"{secret}"}}"#);
        let error = refused(entry(body.as_bytes()));
        assert!(!error.contains(secret) && error.contains("a list"), "{error}");

        let error = refused(entry(br#"{"Kind":"service-intentions","Name":"db","Sorces":[]}"#));
        assert!(error.contains("unknown field `Sorces`"), "{error}");
        let error = refused(intention(br#"{"Acton":"allow"}"#));
        assert!(error.contains("unknown field `Acton`"), "{error}");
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
    fn weakly_typed_values_are_accepted_as_in_consul() {
        let strict =
            br#"{"Kind":"service-intentions","Name":"db","Meta":{"a":"1"},"Sources":[{"Name":"web","Permissions":[
            {"Action":"allow","HTTP":{"Header":[{"Name":"x","Present":true}],"Methods":["GET"]}}]}]}"#;
        let weak = br#"{"Kind":"service-intentions","Name":"db","Meta":{"a":1},"Sources":{"Name":"web","LegacyID":"","Permissions":
            {"Action":"allow","HTTP":{"Header":{"Name":"x","Present":"true"},"Methods":"GET"}}}}"#;
        assert_eq!(entry(weak).unwrap(), entry(strict).unwrap());

        let wrong = br#"{"Kind":"service-intentions","Name":"db","Sources":[{"Name":"web","LegacyID":"5ec2e7"}]}"#;
        assert_eq!(refused(entry(wrong)), "the field `Sources.LegacyID` must be a formatted UUID string");
    }

    #[test]
    fn an_empty_string_does_not_drop_a_jwt_requirement() {
        let body = br#"{"Kind":"service-intentions","Name":"db","JWT":"","Sources":[{"Name":"web","Action":"allow"}]}"#;
        assert_eq!(refused(entry(body)), "the field `JWT` must be an object");
    }

    #[test]
    fn unsupported_or_missing_kind_is_rejected() {
        assert!(refused(entry(br#"{"Kind":"proxy-defaults"}"#)).contains("`proxy-defaults` are not supported"));
        assert!(refused(entry(b"{}")).contains("Kind is required"));
        assert!(refused(entry(b"[1")).contains("not JSON"));
    }
}
