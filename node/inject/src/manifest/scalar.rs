//! Resolves the type of a YAML scalar as kubectl does, which mostly follows YAML 1.1.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::Value;
use serde_saphyr::granit_parser::Tag;

use super::error::ManifestProblem;

/// The expansion of the tag handle `!!`.
const STANDARD_TAG_PREFIX: &str = "tag:yaml.org,2002:";

#[derive(Clone)]
pub(super) enum Scalar {
    String(String),
    /// A null, Boolean or number in its original spelling, such as `~`, `no` or `0440`.
    Literal(String),
    /// Base64 text with the tag `!!binary`. The bytes need not be UTF-8.
    Binary(String),
}

impl Scalar {
    /// `is_plain` means that the scalar is neither quoted nor a block.
    pub(super) fn resolve(text: &str, is_plain: bool, tag: Option<&Tag>) -> Result<Self, ManifestProblem> {
        let Some(tag) = tag else {
            let is_literal = is_plain && literal_value(text).is_some();
            return Ok(if is_literal { Self::Literal(text.into()) } else { Self::String(text.into()) });
        };

        let type_name = tag.suffix_in_namespace(STANDARD_TAG_PREFIX).unwrap_or_default();
        let mismatch = || ManifestProblem::TagMismatch(type_name.to_string());

        match (&*type_name, literal_value(text)) {
            ("null", Some(Value::Null)) => Ok(Self::Literal("null".into())),
            ("bool", Some(Value::Bool(_))) | ("int", Some(Value::Number(_))) => Ok(Self::Literal(text.into())),
            ("float", Some(Value::Number(number))) => Ok(Self::Literal(Value::from(number.as_f64()).to_string())),
            ("null" | "bool" | "int" | "float", _) => Err(mismatch()),
            ("binary", _) => {
                let encoded = text.replace(['\r', '\n'], "");
                let bytes = STANDARD.decode(&encoded).map_err(|_| mismatch())?;
                Ok(String::from_utf8(bytes).map_or(Self::Binary(encoded), Self::String))
            }
            _ => Ok(Self::String(text.into())),
        }
    }

    pub(super) fn text(&self) -> &str {
        let (Self::String(text) | Self::Literal(text) | Self::Binary(text)) = self;
        text
    }

    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::String(text) | Self::Binary(text) => text.as_str().into(),
            Self::Literal(text) => literal_value(text).unwrap_or_default(),
        }
    }

    /// Returns the name of this key in JSON. For example, the key `on` is named `true`.
    pub(super) fn to_key_name(&self) -> String {
        match self.to_json() {
            Value::String(name) => name,
            other => other.to_string(),
        }
    }
}

/// Returns the value of unquoted text, or `None` if it is a string. kubectl keeps dates and `1:30` as strings.
pub(super) fn literal_value(text: &str) -> Option<Value> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Some(Value::Null),
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => Some(true.into()),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => Some(false.into()),
        // JSON has no such numbers. They stay unquoted, so kubectl still refuses them.
        ".nan" | ".NaN" | ".NAN" | ".inf" | ".Inf" | ".INF" => Some(text.into()),
        "+.inf" | "+.Inf" | "+.INF" | "-.inf" | "-.Inf" | "-.INF" => Some(text.into()),
        _ => number(text),
    }
}

fn number(text: &str) -> Option<Value> {
    let may_be_number = match text.bytes().next()? {
        b'0'..=b'9' | b'+' | b'-' => true,
        b'.' => has_underscores_only_between_digits(text),
        _ => false,
    };
    if !may_be_number {
        return None;
    }

    let digits = text.replace('_', "");
    integer(&digits).or_else(|| float(&digits))
}

fn has_underscores_only_between_digits(text: &str) -> bool {
    let is_digit = |character: char| character.is_ascii_digit();
    text.match_indices('_')
        .all(|(index, _)| text[..index].ends_with(is_digit) && text[index + 1..].starts_with(is_digit))
}

fn integer(text: &str) -> Option<Value> {
    // kubectl also accepts a sign after this prefix.
    if let Some(Ok(value)) = text.strip_prefix("0b").map(|digits| i64::from_str_radix(digits, 2)) {
        return Some(value.into());
    }

    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ if unsigned.starts_with('0') => (8, unsigned),
        _ => (10, unsigned),
    };
    if digits.starts_with('+') {
        return None;
    }

    let magnitude = u64::from_str_radix(digits, radix).ok()?;
    match text.bytes().next()? {
        b'-' => 0_i64.checked_sub_unsigned(magnitude).map(Value::from),
        b'+' => i64::try_from(magnitude).ok().map(Value::from),
        _ => Some(magnitude.into()),
    }
}

fn float(text: &str) -> Option<Value> {
    let value = text.parse::<f64>().ok().filter(|value| value.is_finite())?;

    // kubectl sends a whole number as an integer, so `8e3` is a valid port.
    Some(value.to_string().parse::<i64>().map_or(value.into(), Value::from))
}
