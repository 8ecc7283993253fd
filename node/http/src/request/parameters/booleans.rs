//! Parses boolean query parameters. All of them honor an explicit true or false. They differ in how they read a missing
//! or an invalid value.

use super::Parameters;
use crate::error::HttpError;

/// The parameters that are true with any value that is not false. Consul only tests for the presence of such parameters,
/// so its clients send arbitrary values.
const LENIENT: [&str; 6] = ["api", "consistent", "expanded", "leader", "pretty", "stale"];

impl Parameters {
    /// Parses a boolean query parameter. An absent parameter is false.
    pub fn flag(&self, name: &str) -> Result<bool, HttpError> {
        let Some(value) = self.texts(name).next() else { return Ok(false) };

        parse(name, value)
            .ok_or_else(|| HttpError::BadRequest(format!("The {name} query parameter must be a boolean value")))
    }
}

/// Accepts the same spellings as Go's `strconv.ParseBool`.
fn parse(name: &str, value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        "" => Some(LENIENT.contains(&name)),
        _ => LENIENT.contains(&name).then_some(true),
    }
}
