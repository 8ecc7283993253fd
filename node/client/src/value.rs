//! Field and body types whose wire format has no standard Rust type.

use std::{borrow::Cow, fmt, time::Duration};

use carrack_authority::text::duration;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, de::Error};
use serde_json::Value;
use zeroize::Zeroizing;

/// A duration in a request. The default value is an absent field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GoDuration(String);

impl GoDuration {
    /// Returns the duration, or `None` if the field is absent.
    pub fn get(&self) -> Option<Duration> {
        duration::parse(&self.0).ok()
    }

    /// Like [`Self::get`], but also treats zero as absent, because Go clients send it for an unset field.
    pub fn non_zero(&self) -> Option<Duration> {
        self.get().filter(|duration| !duration.is_zero())
    }
}

/// The text is not validated here, so that the server reports an invalid duration.
impl<T: ToString> From<Option<T>> for GoDuration {
    fn from(text: Option<T>) -> Self {
        Self(text.as_ref().map(T::to_string).unwrap_or_default())
    }
}

impl<'de> Deserialize<'de> for GoDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = match Value::deserialize(deserializer)? {
            Value::String(text) if text.is_empty() || duration::parse_request(&text).is_some() => Some(text),
            Value::Number(number) => number.as_u64().map(|nanoseconds| format!("{nanoseconds}ns")),
            _ => None,
        };
        text.map(Self).ok_or_else(|| D::Error::custom("a duration such as 72h or 1h30m"))
    }
}

/// A token or a key. It is zeroized when dropped, and never appears in `Debug` output.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl<T: Into<Zeroizing<String>>> From<T> for Secret {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(...)")
    }
}

/// A request field that clients copy from an earlier response. The server accepts any value, and discards it.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Ignored;

/// A request field of a Consul feature that carrack does not have. The server accepts only an empty value.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Unsupported;

/// A body that is a backup file.
pub struct Archive;

/// A body that is plain text.
pub struct Text;

macro_rules! inline_schemas {
    ($($name:ty: $schema:tt,)*) => {$(
        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn inline_schema() -> bool {
                true
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        }
    )*};
}

inline_schemas! {
    GoDuration: { "type": ["string", "integer"], "minimum": 0, "examples": ["72h"], "description": "A duration such as `1h30m`, or a number of nanoseconds." },
    Secret: { "type": "string" },
    Ignored: { "description": "Accepted and ignored, so that a response can be sent back." },
    Unsupported: { "description": "A Consul feature that carrack does not have. The value must be empty." },
    Archive: { "type": "string", "format": "binary", "contentMediaType": "application/octet-stream" },
    Text: { "type": "string", "contentMediaType": "text/plain" },
}

/// Deserializes an optional string for which the empty string differs from an absent field.
pub fn keep_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    String::deserialize(deserializer).map(Some)
}

/// Deserializes a field that accepts every empty value, as an [`Unsupported`] one does.
pub fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    #[derive(Deserialize)]
    struct OrEmpty<T>(Option<T>);

    Ok(OrEmpty::deserialize(deserializer)?.0.unwrap_or_default())
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Turns the values of an enum's schema into examples, so that generated clients accept the values of later releases.
pub(crate) fn open_enum(schema: &mut Schema) {
    if let Some(values) = schema.remove("enum") {
        schema.insert("examples".into(), values);
    }
}
