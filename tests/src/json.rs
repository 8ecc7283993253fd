//! Reads values from JSON responses. Tests name the fields themselves, because the server's own types would hide a
//! renamed field.

use serde_json::Value;

/// Returns the contents of a JSON string.
///
/// # Panics
/// Panics if the value is not a string.
#[track_caller]
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("expected a JSON string, found {value}"))
}

/// Returns the elements of a JSON array. The API omits some empty arrays, so a missing field has no elements.
///
/// # Panics
/// Panics if the value is neither an array nor null.
#[track_caller]
pub fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Array(elements) => elements,
        Value::Null => &[],
        _ => panic!("expected a JSON array, found {value}"),
    }
}
