//! The OpenAPI description, and the tables of `docs/reference/carrack-api.md` that are generated from it.

use std::{collections::BTreeSet, fmt::Write as _};

use carrack_api::http::openapi;
use serde_json::Value;

use crate::manual_tables::{expect_tables, prose};

/// The page's sections, in order. A type is described in the first section that uses it.
const TAGS: [&str; 12] = [
    "status",
    "servers",
    "datacenters",
    "certificates",
    "revocation",
    "rotation",
    "trust",
    "intentions",
    "access",
    "logins",
    "backups",
    "audit",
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

/// Formats the type of a schema, and adds the schemas that it refers to to `used`.
fn type_name(schema: &Value, used: &mut Vec<String>) -> String {
    if let Some((_, name)) = text(&schema["$ref"]).rsplit_once('/') {
        used.push(name.into());
        return format!("[{name}](#{})", name.to_lowercase());
    }

    let names: Vec<String> = match &schema["type"] {
        Value::Null => items(&schema["anyOf"])
            .iter()
            .map(|variant| if variant["type"] == "null" { "null".into() } else { type_name(variant, used) })
            .collect(),
        kinds => {
            let kinds = kinds.as_array().map_or(std::slice::from_ref(kinds), Vec::as_slice);
            let name = |kind| match text(kind) {
                "array" => format!("list of {}", type_name(&schema["items"], used)),
                "object" if schema["additionalProperties"].is_object() => {
                    format!("map of {}", type_name(&schema["additionalProperties"], used))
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

fn route_row(route: &str, operation: &Value, used: &mut Vec<String>) -> String {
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
            .map(|schema| type_name(schema, used))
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

fn type_table(name: &str, schema: &Value, is_request: bool, used: &mut Vec<String>) -> String {
    let mut table = format!("\n### {name}\n\n");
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
        let kind = type_name(property, used);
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

fn section(document: &Value, tag: &str, described: &mut BTreeSet<String>) -> String {
    let mut routes = String::from("| route | permission | request | response | description |\n|---|---|---|---|---|\n");
    let mut parameters = String::new();
    let mut used = Vec::new();

    for (route, operation) in
        operations(document).filter(|(route, operation)| route.contains(" /v1/carrack/") && operation["tags"][0] == tag)
    {
        routes += &route_row(&route, operation, &mut used);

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

    while !used.is_empty() {
        let name = used.remove(0);
        if described.insert(name.clone()) {
            let is_request = ["Request", "Options", "Input"].iter().any(|end| name.ends_with(end));
            routes += &type_table(&name, &document["components"]["schemas"][&name], is_request, &mut used);
        }
    }

    routes
}

#[test]
fn the_api_reference_matches_the_description() {
    let document = openapi::document();
    let mut described = BTreeSet::new();
    for (route, operation) in operations(&document).filter(|(route, _)| route.contains(" /v1/carrack/")) {
        assert!(TAGS.contains(&text(&operation["tags"][0])), "the page has no section for {route}");
    }

    expect_tables("reference/carrack-api.md", &TAGS.map(|tag| (tag, section(&document, tag, &mut described))));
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
