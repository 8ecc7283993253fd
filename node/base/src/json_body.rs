//! The deserializer for request bodies. Field names are matched ignoring case and underscores, as in Go and HCL.
//! Unknown fields are rejected, and `null` counts as absent. Errors never quote a value, because it may be a secret.
//!
//! Go clients send an empty string for an unset field, so it is `None` for an `Option`. HCL clients send strings for
//! `bool` and `u32`. The message of a custom error must name the expected form, as in "a duration such as 72h".

mod deserializer;

use std::collections::BTreeMap;

use carrack_authority::text::redacted::Redacted;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::deserializer::{Failure, FieldsDeserializer, ValueDeserializer};
use crate::input_file;

/// A request body does not have the expected form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The JSON is invalid, or a field has the wrong type.
    #[error("{0}")]
    Malformed(String),
    #[error("{message}")]
    UnknownField { name: String, message: String },
    /// The field belongs to a Consul feature that carrack does not have.
    #[error("{0}")]
    Unsupported(String),
}

/// Parses a request body as JSON. The body may be a file saved by an editor, in any encoding of [`input_file`].
pub fn parse(body: &[u8]) -> Result<Value, BodyError> {
    let text =
        input_file::decode(body).map_err(|error| BodyError::Malformed(format!("the body is not JSON: {error}")))?;

    serde_json::from_str(&text).map_err(|error| {
        let line = error.line();
        let column = error.column();
        BodyError::Malformed(format!("the body is not JSON (line {line}, column {column})"))
    })
}

/// Deserializes a request body. An empty body is treated as `{}`, as in Consul.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, BodyError> {
    from_value("", if body.trim_ascii().is_empty() { Value::Null } else { parse(body)? })
}

/// Deserializes the value of the field `name`, or a whole body if `name` is empty.
pub fn from_value<T: DeserializeOwned>(name: &str, value: Value) -> Result<T, BodyError> {
    T::deserialize(ValueDeserializer(value)).map_err(|failure| failure.into_error(name))
}

/// Like [`from_value`]. The error also has the names that lead to the invalid field, so that a file can show its line.
pub fn from_value_with_path<T: DeserializeOwned>(name: &str, value: Value) -> Result<T, (Vec<String>, BodyError)> {
    T::deserialize(ValueDeserializer(value)).map_err(|failure| (failure.path(), failure.into_error(name)))
}

/// A JSON object whose fields are divided among several structs, such as general and provider-specific settings.
#[derive(Debug)]
pub struct Object {
    name: &'static str,
    /// The original name and the value of each field that no struct has taken yet, by normalized name.
    remaining: BTreeMap<String, (String, Value)>,
    known: Vec<&'static str>,
}

impl Object {
    /// Wraps the value of the field `name`, which must be an object or `null`.
    pub fn new(name: &'static str, value: Value) -> Result<Self, BodyError> {
        Ok(Self { name, ..Self::from_json(value).map_err(|failure| failure.into_error(name))? })
    }

    fn from_json(value: Value) -> Result<Self, Failure> {
        let fields = match value {
            Value::Object(fields) => fields,
            Value::Null => serde_json::Map::new(),
            _ => return Err(Failure::expected("an object")),
        };

        let mut remaining = BTreeMap::new();
        for (name, value) in fields {
            if let Some((name, _)) = remaining.insert(normalize_name(&name), (name, value)) {
                return Err(Failure::duplicate(Redacted::new(&name).to_string()));
            }
        }

        Ok(Self { name: "", remaining, known: Vec::new() })
    }

    /// Returns whether a field that has not been taken is present and not `null`.
    pub fn has(&self, name: &str) -> bool {
        self.remaining.get(&normalize_name(name)).is_some_and(|(_, value)| !value.is_null())
    }

    /// Removes the fields of the struct `T`, and deserializes them.
    pub fn take<T: DeserializeOwned>(&mut self) -> Result<T, BodyError> {
        let name = self.name;
        T::deserialize(FieldsDeserializer(self)).map_err(|failure| failure.into_error(name))
    }

    /// Fails if a field has not been taken.
    pub fn finish(self) -> Result<(), BodyError> {
        let name = self.name;
        self.reject_remaining().map_err(|failure| failure.into_error(name))
    }

    fn reject_remaining(self) -> Result<(), Failure> {
        self.remaining.into_values().next().map_or(Ok(()), |(name, _)| Err(Failure::unknown(name, self.known)))
    }
}

/// Returns whether `text` is a spelling of the field `name`.
pub fn is_name(text: &str, name: &str) -> bool {
    normalize_name(text) == normalize_name(name)
}

fn normalize_name(name: &str) -> String {
    name.chars().filter(|character| *character != '_').flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests;
