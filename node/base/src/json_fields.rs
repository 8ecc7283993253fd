//! Parses the JSON objects in request bodies field by field. Field names are matched ignoring case and underscores, as
//! in Go and HCL. Unknown fields are rejected. Errors never quote a value, because it may be a secret.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::redacted::Redacted;
use serde_json::{Map, Value};

use crate::{
    config::{duration, key::closest_name, rate},
    input_file,
};

/// A JSON object does not have the expected fields.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    /// The JSON is invalid, or a field has the wrong type.
    #[error("{0}")]
    Malformed(String),
    #[error("{what} has the unknown field `{field}`; valid fields are {known}")]
    Unknown {
        what: &'static str,
        /// The name for display, which is redacted if it looks like a secret.
        field: String,
        name: String,
        known: String,
    },
    /// The field belongs to a Consul feature that carrack does not have.
    #[error("{0}")]
    Unsupported(String),
}

/// The fields of a JSON object that have not been consumed yet.
#[derive(Debug)]
pub struct Fields {
    what: &'static str,
    left: BTreeMap<String, (String, Value)>,
    known: Vec<&'static str>,
}

/// Parses a request body as JSON. The body may be a file saved by an editor, with a byte order mark or in UTF-16.
pub fn json(body: &[u8]) -> Result<Value, FieldError> {
    let text = input_file::decode(body).ok();
    serde_json::from_slice(text.as_ref().map_or(body, |text| text.as_bytes())).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        FieldError::Malformed(format!("the body is not JSON (line {line}, column {column})"))
    })
}

impl Fields {
    /// Parses a request body. An empty body is treated as `{}`, as in Consul.
    pub fn from_body(what: &'static str, body: &[u8]) -> Result<Self, FieldError> {
        if body.trim_ascii().is_empty() {
            return Self::from_map(what, Map::new());
        }
        let value = json(body)?;
        Self::from_value(what, value)
    }

    /// Wraps a JSON value, which must be an object or `null`.
    pub fn from_value(what: &'static str, value: Value) -> Result<Self, FieldError> {
        match value {
            Value::Object(map) => Self::from_map(what, map),
            Value::Null => Self::from_map(what, Map::new()),
            _ => Err(FieldError::Malformed(format!("{what} must be an object"))),
        }
    }

    fn from_map(what: &'static str, map: Map<String, Value>) -> Result<Self, FieldError> {
        let mut left = BTreeMap::new();
        for (name, value) in map {
            if left.insert(normalize_name(&name), (name.clone(), value)).is_some() {
                let name = Redacted::new(&name);
                return Err(FieldError::Malformed(format!("{what} has the duplicate field `{name}`")));
            }
        }
        Ok(Self { what, left, known: Vec::new() })
    }

    /// Removes and returns a field. `null` is treated as absent.
    pub fn take(&mut self, name: &'static str) -> Option<Value> {
        self.known.push(name);
        self.left.remove(&normalize_name(name)).map(|(_, value)| value).filter(|value| !value.is_null())
    }

    /// Returns whether the field is present, is not `null`, and has not been consumed yet.
    pub fn has(&self, name: &str) -> bool {
        self.peek(name).is_some_and(|value| !value.is_null())
    }

    /// Returns a field without consuming it.
    pub fn peek(&self, name: &str) -> Option<&Value> {
        self.left.get(&normalize_name(name)).map(|(_, value)| value)
    }

    /// Consumes a string field.
    pub fn text(&mut self, name: &'static str) -> Result<Option<String>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(self.type_error(name, "a string")),
        }
    }

    /// Consumes a string field. An empty string is treated as absent, because Go clients send it for an unset field.
    pub fn non_empty_text(&mut self, name: &'static str) -> Result<Option<String>, FieldError> {
        Ok(self.text(name)?.filter(|text| !text.is_empty()))
    }

    /// Consumes a boolean field. Also accepts the strings `"true"` and `"false"`, which HCL clients send.
    pub fn flag(&mut self, name: &'static str) -> Result<Option<bool>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::Bool(flag)) => Ok(Some(flag)),
            Some(Value::String(text)) if text.is_empty() => Ok(None),
            Some(Value::String(text)) => text.parse().map(Some).map_err(|_| self.type_error(name, "true or false")),
            Some(_) => Err(self.type_error(name, "true or false")),
        }
    }

    /// Consumes a non-negative integer field. Also accepts a string of digits, which HCL clients send.
    pub fn number(&mut self, name: &'static str) -> Result<Option<u32>, FieldError> {
        let number = match self.take(name) {
            None => return Ok(None),
            Some(Value::Number(number)) => to_integer(&number),
            Some(Value::String(text)) => text.parse().ok(),
            Some(_) => None,
        };
        number.map(Some).ok_or_else(|| self.type_error(name, "an integer from 0 to 4294967295"))
    }

    /// Consumes a rate field. A fractional rate is rounded up, so that a small rate does not become zero.
    pub fn rate(&mut self, name: &'static str) -> Result<Option<u32>, FieldError> {
        let rate = match self.take(name) {
            None => return Ok(None),
            Some(Value::Number(number)) => rate::parse(&number.to_string()),
            Some(Value::String(text)) => rate::parse(&text),
            Some(_) => None,
        };
        rate.map(Some).ok_or_else(|| self.type_error(name, "a number from 0 to 4294967295"))
    }

    /// Consumes a Raft index field. Zero is treated as absent, because Go clients send it for an unset field.
    pub fn index(&mut self, name: &'static str) -> Result<Option<u64>, FieldError> {
        let index = match self.take(name) {
            None => return Ok(None),
            Some(Value::Number(number)) => number.as_u64(),
            Some(_) => None,
        };
        let index = index.ok_or_else(|| self.type_error(name, "an index returned by an earlier read"))?;
        Ok((index > 0).then_some(index))
    }

    /// Consumes a duration field: a string such as `72h`, or a number of nanoseconds as Go encodes it. An empty string
    /// and zero are treated as absent.
    pub fn duration(&mut self, name: &'static str) -> Result<Option<Duration>, FieldError> {
        Ok(self.duration_or_zero(name)?.filter(|span| !span.is_zero()))
    }

    /// Consumes a duration field for which zero is a meaningful value. An empty string is treated as absent.
    pub fn duration_or_zero(&mut self, name: &'static str) -> Result<Option<Duration>, FieldError> {
        let span = match self.take(name) {
            None => return Ok(None),
            Some(Value::String(text)) if text.is_empty() => return Ok(None),
            Some(Value::String(text)) => duration::parse_request(&text),
            Some(Value::Number(number)) => number.as_u64().map(Duration::from_nanos),
            Some(_) => None,
        };
        span.map(Some).ok_or_else(|| self.type_error(name, "a duration such as 72h or 1h30m"))
    }

    /// Consumes an array field. Returns an empty list if the field is absent.
    pub fn list(&mut self, name: &'static str) -> Result<Vec<Value>, FieldError> {
        match self.take(name) {
            None => Ok(Vec::new()),
            Some(Value::Array(list)) => Ok(list),
            Some(_) => Err(self.type_error(name, "a list")),
        }
    }

    /// Consumes a field that is an array of strings.
    pub fn texts(&mut self, name: &'static str) -> Result<Vec<String>, FieldError> {
        let texts = self.list(name)?.into_iter().map(|value| match value {
            Value::String(text) => Some(text),
            _ => None,
        });
        texts.collect::<Option<_>>().ok_or_else(|| self.type_error(name, "a list of strings"))
    }

    /// Consumes a field of any type. Returns `null` if the field is absent.
    pub fn value(&mut self, name: &'static str) -> Value {
        self.take(name).unwrap_or_default()
    }

    /// Discards fields that clients echo back from an earlier response.
    pub fn ignore(&mut self, names: &[&'static str]) {
        for name in names {
            self.take(name);
        }
    }

    /// Rejects a Consul field that carrack does not support, unless its value is empty, `false` or `"default"`.
    pub fn refuse_unless_empty(&mut self, name: &'static str) -> Result<(), FieldError> {
        let says_nothing = match self.take(name) {
            None | Some(Value::Bool(false)) => true,
            Some(Value::String(text)) => text.is_empty() || text == "default",
            Some(Value::Array(list)) => list.is_empty(),
            Some(Value::Object(map)) => map.is_empty(),
            Some(_) => false,
        };
        let text = || format!("{} has the field `{name}`, which carrack does not support; remove it", self.what);
        if says_nothing { Ok(()) } else { Err(FieldError::Unsupported(text())) }
    }

    /// Fails if any field has not been consumed, and reports that field as unknown.
    pub fn finish(self) -> Result<(), FieldError> {
        let Some((name, _)) = self.left.into_values().next() else { return Ok(()) };
        let mut known = self.known.join(", ");
        // A misspelled name in mixed case looks like a secret, but one that is close to a known name is not.
        let field = match closest_name(&name, self.known.iter().copied()) {
            Some(closest) => {
                known.push_str(&format!("; did you mean {closest}?"));
                name.escape_debug().to_string()
            }
            None => Redacted::new(&name).to_string(),
        };
        Err(FieldError::Unknown { what: self.what, field, name, known })
    }

    fn type_error(&self, name: &str, form: &str) -> FieldError {
        FieldError::Malformed(format!("the field `{name}` of {} must be {form}", self.what))
    }
}

fn normalize_name(name: &str) -> String {
    name.chars().filter(|character| *character != '_').flat_map(char::to_lowercase).collect()
}

/// Converts a JSON number to an integer. Go clients and HCL write integers as `256` or `256.0`.
fn to_integer(number: &serde_json::Number) -> Option<u32> {
    if let Some(number) = number.as_u64() {
        return u32::try_from(number).ok();
    }
    let text = number.as_f64()?.to_string();
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(body: &str) -> Fields {
        Fields::from_body("a token", body.as_bytes()).unwrap()
    }

    #[test]
    fn names_are_read_without_case_and_underscores() {
        let mut fields = fields(r#"{"leaf_cert_ttl":"72h","PRIVATEKEYBITS":"256","name":"a","Local":true}"#);
        assert_eq!(fields.duration("LeafCertTTL"), Ok(Some(Duration::from_secs(259_200))));
        assert_eq!(fields.number("PrivateKeyBits"), Ok(Some(256)));
        assert_eq!(fields.text("Name"), Ok(Some("a".into())));
        assert_eq!(fields.flag("Local"), Ok(Some(true)));
        assert_eq!(fields.finish(), Ok(()));
    }

    #[test]
    fn a_body_is_read_as_an_editor_saves_it() {
        let wide: Vec<u8> = r#"{"Name":"a"}"#.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for body in [b"\xef\xbb\xbf{\"Name\":\"a\"}".to_vec(), [&[0xff, 0xfe], &wide[..]].concat(), wide.clone()] {
            let name = Fields::from_body("a token", &body).and_then(|mut fields| fields.text("Name"));
            assert_eq!(name, Ok(Some("a".into())), "{body:?}");
        }
    }

    #[test]
    fn an_unknown_field_is_refused_with_the_known_ones() {
        let mut fields = fields(r#"{"Description":"","Polices":[]}"#);
        fields.text("Description").unwrap();
        fields.ignore(&["Hash"]);
        let refusal = fields.finish().unwrap_err().to_string();
        assert_eq!(refusal, "a token has the unknown field `Polices`; valid fields are Description, Hash");
    }

    #[test]
    fn numbers_are_whole_and_in_bounds() {
        for (body, number) in [
            ("256", Some(256)),
            ("256.0", Some(256)),
            ("0", Some(0)),
            ("-1", None),
            ("1.5", None),
            ("1e30", None),
            ("4294967296", None),
        ] {
            let read = fields(&format!(r#"{{"A":{body}}}"#)).number("A");
            assert_eq!(read.ok(), number.map(Some), "{body}");
        }
    }

    #[test]
    fn a_rate_may_have_a_fraction() {
        for (body, rate) in [("0.5", Some(1)), ("50", Some(50)), ("\"1.5\"", Some(2)), ("-1", None), ("[]", None)] {
            assert_eq!(fields(&format!(r#"{{"A":{body}}}"#)).rate("A").ok(), rate.map(Some), "{body}");
        }
    }

    #[test]
    fn no_error_repeats_a_value() {
        let secret = "2f1b0c5e-secret";
        for body in [
            format!(r#"{{"SecretID":["{secret}"]}}"#),
            format!(r#"{{"SecretID":"{secret}"#),
            format!(r#"["{secret}"]"#),
        ] {
            let error = Fields::from_body("a token", body.as_bytes()).and_then(|mut fields| fields.text("SecretID"));
            assert!(!error.unwrap_err().to_string().contains(secret), "{body}");
        }
    }

    #[test]
    fn a_field_given_twice_in_two_spellings_is_refused() {
        assert!(Fields::from_body("a token", br#"{"SecretID":"a","secret_id":"b"}"#).is_err());
    }

    #[test]
    fn what_this_version_does_not_have_is_refused_unless_it_is_empty() {
        for body in [r#"{"Roles":null}"#, r#"{"Roles":[]}"#, r#"{"Roles":""}"#, "{}"] {
            assert_eq!(fields(body).refuse_unless_empty("Roles"), Ok(()), "{body}");
        }
        let refused = fields(r#"{"Roles":[{"Name":"a"}]}"#).refuse_unless_empty("Roles");
        assert!(matches!(refused, Err(FieldError::Unsupported(_))));
    }

    #[test]
    fn deep_bodies_are_refused() {
        let deep = "[".repeat(100_000);
        assert!(Fields::from_body("a token", deep.as_bytes()).is_err());
    }
}
