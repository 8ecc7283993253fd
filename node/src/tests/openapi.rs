//! The OpenAPI description, and the parts of the manual that are generated from it: the route tables of
//! `docs/reference/carrack-api.md`, and the pages in `docs/reference/schemas/`.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Write as _,
    path::Path,
};

use carrack_api::http::openapi;
use serde_json::{Value, json};

use crate::manual_tables::{expect_tables, prose};

/// The tag and the heading of each section of the API reference, in order. Each section has a schema page.
const SECTIONS: [(&str, &str); 13] = [
    ("status", "Status"),
    ("servers", "Servers and agents"),
    ("datacenters", "Datacenters"),
    ("certificates", "Certificates"),
    ("revocation", "Revocation"),
    ("rotation", "Roots and rotation"),
    ("trust", "JWT-SVIDs and trust bundles"),
    ("intentions", "Intentions"),
    ("catalog", "Service catalog"),
    ("access", "Access control"),
    ("logins", "Logins"),
    ("backups", "Backups and imports"),
    ("audit", "Audit log"),
];
/// The parameters that the page describes once, under its conventions.
const COMMON_PARAMETERS: [&str; 7] = ["dc", "stale", "ns", "filter", "index", "wait", "server"];

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns each operation with its method and path.
fn operations(document: &Value) -> impl Iterator<Item = (String, &Value)> {
    entries(&document["paths"]).flat_map(|(path, item)| {
        entries(item).map(move |(method, operation)| (format!("{} {path}", method.to_uppercase()), operation))
    })
}

/// Assigns each named type to the schema page of the first section that links to it.
#[derive(Default)]
struct TypeIndex {
    /// The tag of the section that is being generated.
    current_tag: &'static str,
    tags_by_type: BTreeMap<String, &'static str>,
    /// The types that the current section's schema page has yet to describe.
    pending: VecDeque<String>,
}

impl TypeIndex {
    /// Returns a link to a type. `directory` is the path from the linking page to the schema pages.
    fn link(&mut self, name: &str, directory: &str) -> String {
        let tag = self.tags_by_type.entry(name.to_owned()).or_insert_with(|| {
            self.pending.push_back(name.to_owned());
            self.current_tag
        });
        format!("[{name}]({directory}{tag}.md#{})", name.to_lowercase())
    }
}

/// Formats the type of a schema, with links to the schema pages in `directory`.
fn type_name(schema: &Value, directory: &str, types: &mut TypeIndex) -> String {
    if let Some((_, name)) = text(&schema["$ref"]).rsplit_once('/') {
        return types.link(name, directory);
    }

    let names: Vec<String> = match &schema["type"] {
        Value::Null => items(&schema["anyOf"])
            .iter()
            .map(|variant| if variant["type"] == "null" { "null".into() } else { type_name(variant, directory, types) })
            .collect(),
        kinds => {
            let kinds = kinds.as_array().map_or(std::slice::from_ref(kinds), Vec::as_slice);
            let name = |kind| match text(kind) {
                "array" => format!("list of {}", type_name(&schema["items"], directory, types)),
                "object" if schema["additionalProperties"].is_object() => {
                    format!("map of {}", type_name(&schema["additionalProperties"], directory, types))
                }
                "string" if schema["format"] == "binary" => "file".into(),
                kind => kind.into(),
            };
            kinds.iter().map(name).collect()
        }
    };

    let (null, names): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| name == "null");
    let name = match names.join(" or ").as_str() {
        "" => "JSON".to_owned(),
        "string or integer" => "duration".to_owned(),
        name => name.to_owned(),
    };
    name + if null.is_empty() { "" } else { "?" }
}

fn route_row(route: &str, operation: &Value, types: &mut TypeIndex) -> String {
    let permissions = Vec::from_iter(
        items(&operation["x-carrack-permissions"]).iter().map(|permission| format!("`{}`", text(permission))),
    );
    let permissions = match permissions.join(", ") {
        _ if operation["security"].is_array() => "none".into(),
        names if names.is_empty() => "any token".into(),
        names => names,
    };

    let [request, response] = [&operation["requestBody"], &operation["responses"]["200"]].map(|body| {
        let schema = entries(&body["content"]).next().map(|(_, content)| &content["schema"]);
        schema
            .filter(|schema| !text(&schema["$ref"]).ends_with("/EmptyRequest"))
            .map(|schema| type_name(schema, "schemas/", types))
            .unwrap_or_default()
    });

    let has_parameter = |name| {
        items(&operation["parameters"]).iter().any(|parameter| parameter["name"] == name && parameter["in"] == "query")
    };
    let marks = [
        (has_parameter("index"), " Blocking."),
        (has_parameter("server"), " Per server."),
        (operation["x-carrack-forwarded-to-primary"] == true, " Forwarded."),
    ];
    let marks: String = marks.into_iter().filter_map(|(applies, mark)| applies.then_some(mark)).collect();

    format!(
        "| `{route}` | {permissions} | {request} | {response} | {}{marks} |\n",
        prose(text(&operation["description"]))
    )
}

fn type_table(name: &str, schema: &Value, is_request: bool, types: &mut TypeIndex) -> String {
    let mut table = format!("\n## {name}\n\n");
    if let Some(description) = schema["description"].as_str() {
        writeln!(table, "{description}\n").unwrap();
    }

    if !schema["properties"].is_object() {
        let variants = items(&schema["oneOf"]).iter().chain([schema]);
        let values = variants.flat_map(|variant| {
            items(&variant["enum"]).iter().chain(items(&variant["examples"])).chain(variant.get("const"))
        });
        return format!(
            "{table}Values: {}.\n",
            Vec::from_iter(values.map(|value| format!("`{}`", text(value)))).join(", ")
        );
    }

    table.push_str("| field | type | description |\n|---|---|---|\n");
    // The list of required fields has the order of their declaration.
    let position = |field: &String| items(&schema["required"]).iter().position(|required| required == field);
    let mut fields = Vec::from_iter(entries(&schema["properties"]));
    fields.sort_by_key(|(field, _)| position(field).unwrap_or(usize::MAX));

    let rows = fields.into_iter().map(|(field, property)| {
        let kind = type_name(property, "", types);
        let is_optional = !is_request && (position(field).is_none() || kind.ends_with('?'));
        (
            format!("`{field}`"),
            kind.trim_end_matches('?').to_owned() + if is_optional { "?" } else { "" },
            text(&property["description"]),
        )
    });

    for group in Vec::from_iter(rows).chunk_by(|one, next| (&one.1, one.2) == (&next.1, next.2)) {
        let names = Vec::from_iter(group.iter().map(|(name, ..)| name.as_str())).join(", ");
        writeln!(table, "| {names} | {} | {} |", group[0].1, prose(group[0].2)).unwrap();
    }
    table
}

fn route_tables(document: &Value, tag: &str, types: &mut TypeIndex) -> String {
    let mut routes = String::from("| route | permission | request | response | description |\n|---|---|---|---|---|\n");
    let mut parameters = String::new();

    for (route, operation) in
        operations(document).filter(|(route, operation)| route.contains(" /v1/carrack/") && operation["tags"][0] == tag)
    {
        routes += &route_row(&route, operation, types);

        let is_own =
            |parameter: &&Value| parameter["in"] == "query" && !COMMON_PARAMETERS.contains(&text(&parameter["name"]));
        for parameter in items(&operation["parameters"]).iter().filter(is_own).filter(|_| !route.contains("/remote/")) {
            writeln!(
                parameters,
                "| `{route}` | `{}` | {} |",
                text(&parameter["name"]),
                prose(text(&parameter["description"]))
            )
            .unwrap();
        }
    }

    if !parameters.is_empty() {
        write!(routes, "\n| route | query parameter | description |\n|---|---|---|\n{parameters}").unwrap();
    }

    routes
}

/// Describes the pending types, and the types that they are the first to use.
fn schema_page(document: &Value, heading: &str, types: &mut TypeIndex) -> String {
    assert!(!types.pending.is_empty(), "the schema page for {heading} would be empty");

    let anchor = heading.to_lowercase().replace(' ', "-");
    let mut page = format!(
        "# API schemas: {heading}\n\n\
         This page is generated from the OpenAPI description. It lists the types of the routes under \
         [{heading}](../carrack-api.md#{anchor}).\n\
         A type followed by `?` can be `null` or omitted. The [conventions](../carrack-api.md#conventions) give the \
         formats of times, durations and IDs.\n"
    );

    while let Some(name) = types.pending.pop_front() {
        let is_request = ["Request", "Options", "Input"].iter().any(|end| name.ends_with(end));
        page += &type_table(&name, &document["components"]["schemas"][&name], is_request, types);
    }
    page
}

/// Returns the locations of the properties and named schemas that have no description, at any depth of `value`.
fn missing_descriptions(value: &Value, location: &str) -> Vec<String> {
    let needs_descriptions = location.ends_with("/properties") || location == "/components/schemas";
    let mut missing = Vec::new();

    for (name, child) in entries(value) {
        let child_location = format!("{location}/{name}");
        missing.extend(missing_descriptions(child, &child_location));
        if needs_descriptions && text(&child["description"]).trim().is_empty() {
            missing.push(child_location);
        }
    }

    for (index, item) in items(value).iter().enumerate() {
        missing.extend(missing_descriptions(item, &format!("{location}/{index}")));
    }
    missing
}

#[test]
fn the_api_reference_matches_the_description() {
    let document = openapi::document();
    for (route, operation) in operations(&document).filter(|(route, _)| route.contains(" /v1/carrack/")) {
        assert!(SECTIONS.iter().any(|(tag, _)| operation["tags"][0] == *tag), "the page has no section for {route}");
    }

    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/schemas");
    let mut types = TypeIndex::default();
    let mut tables = Vec::new();
    for (tag, heading) in SECTIONS {
        types.current_tag = tag;
        tables.push((tag, route_tables(&document, tag, &mut types)));

        let path = directory.join(format!("{tag}.md"));
        expect_test::expect_file![path].assert_eq(&schema_page(&document, heading, &mut types));
    }

    expect_tables("reference/carrack-api.md", &tables);
}

#[test]
fn every_property_and_named_schema_has_a_description() {
    let missing = missing_descriptions(&openapi::document(), "");
    assert!(missing.is_empty(), "add a doc comment to the Rust field or type of:\n{}", missing.join("\n"));
}

#[test]
fn missing_descriptions_are_found_in_nested_schemas() {
    let variant = json!({ "properties": { "ID": { "description": "A UUID." }, "Meta": true } });
    let document = json!({ "components": { "schemas": { "Token": { "anyOf": [variant] } } } });

    assert_eq!(
        missing_descriptions(&document, ""),
        ["/components/schemas/Token/anyOf/0/properties/Meta", "/components/schemas/Token"]
    );
}

#[test]
fn operation_ids_are_unique_and_every_reference_resolves() {
    let document = openapi::document();
    let mut ids = BTreeSet::new();
    for (route, operation) in operations(&document) {
        assert!(ids.insert(text(&operation["operationId"])), "{route} reuses an ID");
    }

    let printed = document.to_string();
    let references = Vec::from_iter(printed.split(r##""$ref":"#"##).skip(1).filter_map(|rest| rest.split('"').next()));
    assert!(references.contains(&"/components/schemas/LinkInput") && references.contains(&"/components/schemas/Link"));
    for reference in references {
        assert!(document.pointer(reference).is_some(), "{reference} is missing");
    }
}
