//! Checks that the OpenAPI description only adds to the released one, so that existing clients keep working.
//!
//! A request may accept more than before, and a response may have more fields. Prose can change. Every other difference
//! is reported, including one in a keyword that has no rule here. Operation IDs, tags and schema names must stay,
//! because generated clients derive their identifiers from them.

use std::collections::BTreeSet;

use carrack_api::http::openapi;
use flate2::read::GzDecoder;
use serde_json::{Value, json};

/// The response of release 0.6.0 to `GET /v1/carrack/openapi.json`.
const RELEASED: &[u8] = include_bytes!("../../stored/openapi-6.json.gz");

fn released_description() -> Value {
    serde_json::from_reader(GzDecoder::new(RELEASED)).expect("the released description is not compressed JSON")
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Request,
    Response,
}

/// The values at one location of both descriptions. A missing value is `null`.
struct ValuePair<'a> {
    location: String,
    released: &'a Value,
    current: &'a Value,
}

impl<'a> ValuePair<'a> {
    fn field(&self, name: &str) -> Self {
        self.child(name, &self.released[name], &self.current[name])
    }

    fn child(&self, name: &str, released: &'a Value, current: &'a Value) -> Self {
        Self { location: format!("{}/{}", self.location, name.trim_start_matches('/')), released, current }
    }
}

fn keys(object: &Value) -> impl Iterator<Item = &str> {
    object.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
}

/// Returns the items of a list. A single value counts as a list of one, as in JSON Schema's `type`.
fn items(list: &Value) -> &[Value] {
    match list {
        Value::Array(items) => items,
        Value::Null => &[],
        single => std::slice::from_ref(single),
    }
}

fn is_subset(part: &Value, whole: &Value) -> bool {
    items(part).iter().all(|item| items(whole).contains(item))
}

fn find_parameter<'a>(parameters: &'a Value, target: &Value) -> Option<&'a Value> {
    items(parameters).iter().find(|parameter| parameter["name"] == target["name"] && parameter["in"] == target["in"])
}

struct Comparison<'a> {
    schemas: ValuePair<'a>,
    /// The named schemas that have been compared. A schema can refer to itself.
    visited: BTreeSet<(&'a str, Direction)>,
    breaking_changes: Vec<String>,
}

impl<'a> Comparison<'a> {
    fn require(&mut self, is_compatible: bool, pair: &ValuePair<'a>) {
        if !is_compatible {
            self.breaking_changes.push(format!("{} changed from {} to {}", pair.location, pair.released, pair.current));
        }
    }

    /// Compares an object whose keys are keywords, such as an operation, a parameter or a schema.
    fn compare_object(&mut self, pair: &ValuePair<'a>, direction: Direction) {
        if !pair.released.is_object() || !pair.current.is_object() {
            return self.require(pair.released == pair.current, pair);
        }

        let keywords: BTreeSet<_> = keys(pair.released).chain(keys(pair.current)).collect();
        for keyword in keywords {
            self.compare_keyword(keyword, &pair.field(keyword), direction);
        }
    }

    /// Compares an object whose keys are names, such as the fields of a schema. It may gain entries.
    fn compare_map(&mut self, pair: &ValuePair<'a>, direction: Direction) {
        for name in keys(pair.released) {
            self.compare_object(&pair.field(name), direction);
        }
    }

    fn compare_keyword(&mut self, keyword: &str, pair: &ValuePair<'a>, direction: Direction) {
        // The client follows the released description, and the server follows the current one.
        let (sender, receiver) = match direction {
            Direction::Request => (pair.released, pair.current),
            Direction::Response => (pair.current, pair.released),
        };

        match keyword {
            "description" | "summary" | "examples" => {}
            "requestBody" | "schema" | "items" | "additionalProperties" => self.compare_object(pair, direction),
            "content" | "properties" => self.compare_map(pair, direction),
            "responses" => self.compare_map(pair, Direction::Response),
            "parameters" => self.compare_parameters(pair),
            "$ref" => self.compare_reference(pair, direction),
            // A schema has a list of field names here. A parameter or a body has a boolean.
            "required" => self.require(*receiver == false || is_subset(receiver, sender), pair),
            // Without the keyword, every value is allowed.
            "type" | "enum" => {
                self.require(receiver.is_null() || (!sender.is_null() && is_subset(sender, receiver)), pair)
            }
            "anyOf" | "oneOf" => {
                self.require(!sender.is_null() && items(sender).len() <= items(receiver).len(), pair);
                for (index, released) in items(pair.released).iter().enumerate() {
                    self.compare_object(&pair.child(&index.to_string(), released, &pair.current[index]), direction);
                }
            }
            _ => self.require(pair.released == pair.current, pair),
        }
    }

    fn compare_parameters(&mut self, pair: &ValuePair<'a>) {
        let name_of = |parameter: &'a Value| parameter["name"].as_str().expect("a parameter has no name");

        for released in items(pair.released) {
            let current = find_parameter(pair.current, released).unwrap_or(&Value::Null);
            self.compare_object(&pair.child(name_of(released), released, current), Direction::Request);
        }

        for added in items(pair.current).iter().filter(|current| find_parameter(pair.released, current).is_none()) {
            self.require(added["required"] != true, &pair.child(name_of(added), &Value::Null, added));
        }
    }

    fn compare_reference(&mut self, pair: &ValuePair<'a>, direction: Direction) {
        self.require(pair.released == pair.current, pair);

        let Some(reference) = pair.released.as_str() else { return };
        let name = reference.strip_prefix("#/components/schemas/").expect("the reference does not name a schema");
        if self.visited.insert((name, direction)) {
            self.compare_object(&self.schemas.field(name), direction);
        }
    }
}

fn breaking_changes(released: &Value, current: &Value) -> Vec<String> {
    let document = ValuePair { location: String::new(), released, current };
    let components = document.field("components");
    let mut comparison =
        Comparison { schemas: components.field("schemas"), visited: BTreeSet::new(), breaking_changes: Vec::new() };

    comparison.compare_object(&document.field("security"), Direction::Request);
    comparison.compare_map(&components.field("securitySchemes"), Direction::Request);

    let paths = document.field("paths");
    for path in keys(paths.released) {
        comparison.compare_map(&paths.field(path), Direction::Request);
    }

    // The description of an operation with an optional response body names its schema only in prose.
    for name in keys(comparison.schemas.released) {
        if comparison.visited.iter().all(|(visited, _)| *visited != name) {
            comparison.compare_object(&comparison.schemas.field(name), Direction::Response);
        }
    }

    comparison.breaking_changes
}

#[test]
fn the_description_only_adds_to_the_released_one() {
    let changes = breaking_changes(&released_description(), &openapi::document());
    assert!(changes.is_empty(), "these changes break clients of release 0.6.0:\n{}", changes.join("\n"));
}

const OPERATION: &str = "/paths/~1v1~1carrack~1sign/put";
const PARAMETER: &str = "/paths/~1v1~1carrack~1sign/put/parameters/0";
const REQUEST: &str = "/components/schemas/SignRequest";
const REQUEST_FIELDS: &str = "/components/schemas/SignRequest/properties";
const RESPONSE: &str = "/components/schemas/JoinToken";
const RESPONSE_FIELDS: &str = "/components/schemas/JoinToken/properties";

/// Sets one key of the object at a JSON pointer, and returns the breaking changes of that edit.
fn breaking_changes_of_edit(released: &Value, pointer: &str, key: &str, value: Value) -> Vec<String> {
    let mut current = released.clone();
    current.pointer_mut(pointer).expect("the description lacks the edited object")[key] = value;
    breaking_changes(released, &current)
}

#[test]
fn breaking_changes_are_reported() {
    let released = released_description();
    let parameter = released.pointer(PARAMETER).unwrap();

    for (pointer, key, value) in [
        ("/paths", "/v1/carrack/sign", Value::Null),
        (OPERATION, "operationId", json!("renamed")),
        (OPERATION, "x-carrack-permissions", json!(["operator:write"])),
        (OPERATION, "responses", json!({ "204": {} })),
        (OPERATION, "parameters", json!([])),
        (OPERATION, "parameters", json!([parameter, { "name": "new", "in": "query", "required": true }])),
        (PARAMETER, "required", json!(true)),
        (REQUEST, "required", json!(["Slot"])),
        (REQUEST_FIELDS, "Slot", Value::Null),
        (REQUEST_FIELDS, "Slot", json!({ "type": "string" })),
        (REQUEST_FIELDS, "Slot", json!({ "type": ["string", "null"], "maxLength": 8 })),
        (REQUEST_FIELDS, "Slot", json!({ "type": ["string", "null"], "enum": ["a"] })),
        (RESPONSE, "required", json!(["Token"])),
        (RESPONSE_FIELDS, "Warning", Value::Null),
        (RESPONSE_FIELDS, "Token", json!({ "type": ["string", "null"] })),
        ("/components/schemas/CaConfigPlan", "properties", json!({})),
    ] {
        let changes = breaking_changes_of_edit(&released, pointer, key, value.clone());
        assert!(!changes.is_empty(), "{pointer}/{key} = {value} is not reported");
    }
}

#[test]
fn additions_and_new_prose_are_accepted() {
    let released = released_description();
    let parameter = released.pointer(PARAMETER).unwrap();

    for (pointer, key, value) in [
        ("/paths", "/v1/carrack/new", json!({ "get": {} })),
        (OPERATION, "description", json!("Reworded.")),
        (OPERATION, "parameters", json!([{ "name": "new", "in": "query", "required": false }, parameter])),
        (REQUEST_FIELDS, "New", json!({ "type": "string" })),
        (REQUEST_FIELDS, "Slot", json!({ "type": ["string", "integer", "null"] })),
        (RESPONSE_FIELDS, "New", json!({ "type": "string" })),
        (RESPONSE_FIELDS, "Warning", json!({ "type": "string" })),
    ] {
        assert_eq!(breaking_changes_of_edit(&released, pointer, key, value), Vec::<String>::new());
    }
}
