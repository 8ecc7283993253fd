//! Coerces values in intentions and config entries to their field's type when the client sent an equivalent value of
//! another type, as Consul does (mapstructure's `WeaklyTypedInput`). Other values are left unchanged and fail
//! deserialization.

use carrack_base::json_body;
use serde_json::{Map, Value};
use uuid::Uuid;

/// Boolean fields.
const BOOLEANS: [&str; 3] = ["Present", "Invert", "IgnoreCase"];
/// Numeric fields.
const NUMBERS: [&str; 4] = ["Precedence", "CreateIndex", "ModifyIndex", "Hash"];
/// Fields that hold a list of objects.
const LISTS: [&str; 5] = ["Sources", "Permissions", "Header", "Providers", "VerifyClaims"];
/// Fields that hold a list of strings.
const STRING_LISTS: [&str; 2] = ["Methods", "Path"];
/// Fields that hold a single object.
const OBJECTS: [&str; 2] = ["HTTP", "JWT"];
/// Fields that hold a map of client-defined keys to strings.
const STRING_MAPS: [&str; 2] = ["Meta", "LegacyMeta"];
/// Fields that only Consul writes into an entry's sources. They are dropped, so that exported entries can be applied.
const CONSUL_INTERNAL_FIELDS: [&str; 2] = ["LegacyCreateTime", "LegacyUpdateTime"];

/// Replaces a value that must be rejected. No field that it replaces is a boolean.
const WRONG_TYPE: Value = Value::Bool(false);

fn is_any(field: &str, names: &[&str]) -> bool {
    names.iter().any(|name| json_body::is_name(field, name))
}

/// Coerces the fields of all objects in `value`.
pub(super) fn coerce(value: Value) -> Value {
    match value {
        Value::Array(values) => values.into_iter().map(coerce).collect(),
        Value::Object(mut fields) => {
            fields.retain(|name, value| !value.is_null() && !is_any(name, &CONSUL_INTERNAL_FIELDS));
            for (name, value) in &mut fields {
                *value =
                    coerce_field(name, if is_any(name, &STRING_MAPS) { value.take() } else { coerce(value.take()) });
            }
            Value::Object(fields)
        }
        other => other,
    }
}

/// Coerces `value` to the type of the field named `field`.
pub(super) fn coerce_field(field: &str, value: Value) -> Value {
    let is_field = |names: &[&str]| is_any(field, names);
    match value {
        value if is_field(&BOOLEANS) => coerce_bool(value),
        // The UUID parser's error quotes its input, so an invalid ID is reported as a wrong type instead.
        Value::String(text) if is_field(&["LegacyID"]) && !text.is_empty() && text.parse::<Uuid>().is_err() => {
            WRONG_TYPE
        }
        Value::String(text) if is_field(&NUMBERS) => text.parse::<u64>().map_or(Value::String(text), Value::from),
        value @ Value::Object(_) if is_field(&LISTS) => Value::Array(vec![value]),
        Value::Array(values) if is_field(&LISTS) && values.contains(&Value::Null) => WRONG_TYPE,
        Value::Array(values) if is_field(&STRING_LISTS) => values.into_iter().map(coerce_string).collect(),
        value if is_field(&STRING_LISTS) && !value.is_object() => Value::Array(vec![coerce_string(value)]),
        Value::Array(mut values) if is_field(&OBJECTS) && values.len() <= 1 => {
            coerce_object(values.pop().unwrap_or_else(|| Map::new().into()))
        }
        value if is_field(&OBJECTS) => coerce_object(value),
        value if is_field(&STRING_MAPS) => coerce_string_map(value),
        value if is_field(&LISTS) || is_field(&NUMBERS) || is_field(&STRING_LISTS) => value,
        value => coerce_string(value),
    }
}

/// Rejects an empty string, which would otherwise count as absent and silently drop a requirement.
fn coerce_object(value: Value) -> Value {
    if value == "" { WRONG_TYPE } else { value }
}

/// Coerces a value to a boolean, accepting the same spellings as Go.
fn coerce_bool(value: Value) -> Value {
    match &value {
        Value::Number(number) => Value::Bool(number.as_f64() != Some(0.0)),
        Value::String(text) => match text.as_str() {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Value::Bool(true),
            "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Value::Bool(false),
            _ => value,
        },
        _ => value,
    }
}

/// Coerces a number or boolean to a string. Go's decoder converts booleans to `1` and `0`.
fn coerce_string(value: Value) -> Value {
    match value {
        Value::Number(number) => Value::String(number.to_string()),
        Value::Bool(flag) => Value::String(u8::from(flag).to_string()),
        other => other,
    }
}

/// Coerces a value to a map of strings. HCL blocks arrive as a list of objects, which are merged.
fn coerce_string_map(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let texts = fields.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(texts.map(|(name, value)| (name, coerce_string(value))).collect())
        }
        Value::Array(values) if values.iter().all(Value::is_object) => {
            let fields = values.into_iter().filter_map(|value| match value {
                Value::Object(fields) => Some(fields),
                _ => None,
            });
            coerce_string_map(Value::Object(fields.flatten().collect::<Map<_, _>>()))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn equivalent_values_are_coerced_to_the_field_type() {
        for (field, input, expected) in [
            ("Meta", json!({ "a": 1, "b": true, "c": "d", "e": null }), json!({ "a": "1", "b": "1", "c": "d" })),
            ("Meta", json!([{ "a": 1.5 }, { "b": "c" }]), json!({ "a": "1.5", "b": "c" })),
            ("Meta", json!({ "a": ["b"] }), json!({ "a": ["b"] })),
            ("Present", json!("true"), json!(true)),
            ("Invert", json!(0), json!(false)),
            ("Invert", json!("maybe"), json!("maybe")),
            ("Precedence", json!("9"), json!(9)),
            ("Sources", json!({ "Name": "a" }), json!([{ "Name": "a" }])),
            ("Sources", json!("a"), json!("a")),
            ("HTTP", json!([{ "PathExact": "/" }]), json!({ "PathExact": "/" })),
            ("Methods", json!("GET"), json!(["GET"])),
            ("Path", json!(["a", 1]), json!(["a", "1"])),
            ("Exact", json!(7), json!("7")),
            ("Name", json!(["a"]), json!(["a"])),
        ] {
            assert_eq!(coerce_field(field, input.clone()), expected, "{field}: {input}");
        }
    }
}
