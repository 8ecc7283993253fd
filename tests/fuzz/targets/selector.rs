//! Selectors and filters. Any expression that is accepted on write also parses from storage, with the same result.

#![no_main]

use std::sync::LazyLock;

use carrack_base::expression::Expression;
use carrack_fuzz::accepted;
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};

static RECORD: LazyLock<Value> = LazyLock::new(|| {
    json!({
        "value": { "name": "pr-12", "empty": "", "é": "ü" },
        "list": { "groups": ["dev", "ops"] },
        "Port": 8080,
        "Local": true,
        "Meta": null,
        "Policies": [{ "Name": "web" }],
    })
});

fuzz_target!(|text: &str| {
    let stored = accepted(Expression::parse_stored(text)).map(|expression| expression.matches(&RECORD));
    let Some(expression) = accepted(Expression::parse(text)) else { return };
    assert_eq!(stored, Some(expression.matches(&RECORD)));
});
