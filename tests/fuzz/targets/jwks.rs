//! JSON Web Key Sets. Whitespace does not change the result, and a set has no more usable keys than entries.

#![no_main]

use carrack_fuzz::accepted;
use carrack_integrations::auth::jwt::parsing::parse_key_set;
use libfuzzer_sys::fuzz_target;
use serde_json::Value;

fuzz_target!(|text: &str| {
    let Some(usable) = accepted(parse_key_set(text)) else { return };
    let Ok(set) = serde_json::from_str::<Value>(text) else { return };
    assert!(usable <= set["keys"].as_array().map_or(1, Vec::len));
    assert_eq!(parse_key_set(&set.to_string()), Ok(usable));
});
