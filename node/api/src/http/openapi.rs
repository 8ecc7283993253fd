//! Generates the OpenAPI 3.1 description from the route table and from the types in `carrack_client`.

use std::sync::LazyLock;

use carrack_client::{
    Operation, Parameter, ParameterType, endpoints,
    oidc::{DevicePending, SignInToken},
};
use carrack_http::response::{Reply, ResponseBuilder};
use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

use super::{
    request::{authorization::RoutePermission, context::RequestContext},
    routes::{NamespaceUse, ROUTES, Route},
};

const INTRODUCTION: &str = "The HTTP API of carrack's servers and agents. In a request, field names are matched \
     ignoring case and underscores, and an unknown field is an error. Later releases may add fields to any response.";

/// The media types that responses can have in addition to that of their Rust type.
static OTHER_MEDIA_TYPES: [(&Operation, &str); 7] = [
    (&endpoints::LIST_ROOTS.operation, "application/pem-certificate-chain"),
    (&endpoints::LIST_AGENT_ROOTS.operation, "application/pem-certificate-chain"),
    (&endpoints::VAULT_READ_CA_PEM.operation, "application/pem-certificate-chain"),
    (&endpoints::VAULT_READ_CA_CHAIN.operation, "application/pem-certificate-chain"),
    (&endpoints::READ_AGENT_METRICS.operation, "application/openmetrics-text"),
    (&endpoints::READ_METRICS.operation, "application/openmetrics-text"),
    (&endpoints::SAVE_BACKUP.operation, "application/x-gzip"),
];

/// `GET /v1/carrack/openapi.json`
pub(crate) async fn read(_: RequestContext) -> Reply<Value> {
    // The route is public, so a request must not cost more than a copy.
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| format!("{:#}\n", document()));
    Ok(ResponseBuilder::new("application/json", DOCUMENT.as_str()))
}

pub fn document() -> Value {
    let settings =
        SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut generators = Generators {
        requests: settings.clone().for_deserialize().into_generator(),
        responses: settings.for_serialize().into_generator(),
    };

    let mut paths = json!({});
    for route in ROUTES.iter() {
        paths[route.path][route.method.as_str().to_lowercase()] = generators.describe_route(route);
    }
    let agent_cache = &endpoints::READ_AGENT_CACHE.operation;
    paths[agent_cache.path]["get"] = generators.describe_operation(agent_cache, Vec::new(), "text/plain");
    paths[agent_cache.path]["get"]["x-carrack-permissions"] = json!(["agent:read"]);

    let mut document = json!({
        "openapi": "3.1.0",
        "info": { "title": "carrack", "version": env!("CARGO_PKG_VERSION"), "description": INTRODUCTION },
        "security": [{ "token": [] }],
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer", "description": "An ACL token's secret." } },
        },
    });

    let mut schemas = generators.responses.take_definitions(true);
    let requests = generators.requests.take_definitions(true);

    // A type that is used in both directions needs a second name.
    let shared = Vec::from_iter(requests.keys().filter(|name| schemas.contains_key(*name)).cloned());
    let request_name = |name: &str| {
        if shared.iter().any(|shared_name| shared_name == name) { format!("{name}Input") } else { name.into() }
    };
    let rename = |schema: &mut Map<String, Value>| {
        if let Some((prefix, name)) = schema.get("$ref").and_then(|reference| reference.as_str()?.rsplit_once('/')) {
            schema["$ref"] = format!("{prefix}/{}", request_name(name)).into();
        }
    };

    for (name, mut schema) in requests {
        visit_objects(&mut schema, &rename);
        schemas.insert(request_name(&name), schema);
    }
    let operations = paths.as_object_mut().into_iter().flat_map(Map::values_mut).filter_map(Value::as_object_mut);
    for body in operations.flat_map(Map::values_mut).filter_map(|operation| operation.get_mut("requestBody")) {
        visit_objects(body, &rename);
    }

    let mut schemas = Value::Object(schemas);
    visit_objects(&mut schemas, &|schema| {
        // These are the defaults of the Rust types. The descriptions give the defaults of the API.
        schema.remove("default");
        if let Some(Value::String(description)) = schema.get_mut("description") {
            *description = description.replace('\n', " ");
        }
    });
    document["paths"] = paths;
    document["components"]["schemas"] = schemas;
    document
}

fn visit_objects(value: &mut Value, visit: &impl Fn(&mut Map<String, Value>)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit_objects(item, visit)),
        Value::Object(fields) => {
            visit(fields);
            fields.values_mut().for_each(|field| visit_objects(field, visit));
        }
        _ => {}
    }
}

/// A field that a request may omit can be required in a response, so each direction has its own schemas.
struct Generators {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl Generators {
    fn describe_route(&mut self, route: &Route) -> Value {
        let common = [
            (route.is_forwardable, endpoints::DATACENTER),
            (route.is_per_server, endpoints::SERVER),
            (route.namespace_use == NamespaceUse::Scoped, endpoints::NAMESPACE),
            (route.method == "GET" && route.is_forwardable, endpoints::STALE),
            (!route.rows.is_empty(), endpoints::FILTER),
        ];
        let common = common.into_iter().filter_map(|(applies, parameter)| applies.then_some(parameter)).collect();

        let error_type = if route.is_vault_api { "application/json" } else { "text/plain" };
        let mut described = self.describe_operation(route.operation, common, error_type);
        if route.method != route.operation.method {
            described["operationId"] = format!("{}_with_{}", route.operation.name, route.method).to_lowercase().into();
        }
        if route.permission == RoutePermission::Public {
            described["security"] = json!([]);
        }

        described["x-carrack-permissions"] = json!(route.permissions());

        // A client cannot rely on a forwarded logout, because a secondary forwards only that of a person.
        let is_forwarded = route.falls_back_to_primary && route.path != endpoints::LOG_OUT.operation.path;
        described["x-carrack-forwarded-to-primary"] = is_forwarded.into();
        described
    }

    fn describe_operation(&mut self, operation: &Operation, common: Vec<Parameter>, error_type: &str) -> Value {
        let variables = operation.path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
        let variables = variables
            .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }));
        let query = operation.parameters.iter().copied().chain(common).map(describe_parameter);

        let description = operation.description.trim();
        let mut described = json!({
            "operationId": operation.name.to_lowercase(),
            "tags": [operation.tag],
            "summary": description.split_inclusive(". ").next().map(str::trim_end),
            "description": description,
            "parameters": Vec::from_iter(variables.chain(query)),
            "responses": {
                "200": { "description": "Success." },
                "default": {
                    "description": "An error. The header `X-Carrack-Error-Code` has its stable code.",
                    "content": { error_type: { "schema": if error_type == "text/plain" { json!({ "type": "string" }) } else { json!({}) } } },
                },
            },
        });

        if let Some(content) = content((operation.request_schema)(&mut self.requests).into()) {
            described["requestBody"] = json!({ "required": true, "content": content });
        }

        let responses = &mut described["responses"];
        match content((operation.response_schema)(&mut self.responses).into()) {
            Some(content) => responses["200"]["content"] = content,
            None => *responses = json!({ "204": responses["200"], "default": responses["default"] }),
        }
        if let Some((_, media_type)) = OTHER_MEDIA_TYPES.iter().find(|(other, _)| other.name == operation.name) {
            responses["200"]["content"][media_type] = json!({ "schema": { "type": "string" } });
        }

        if operation.name == endpoints::WRITE_CA_CONFIG.operation.name {
            // OpenAPI cannot declare an optional body. With `content`, generated clients fail to parse the empty one.
            responses["200"] = json!({ "description": "Success. With `plan`, the body is a `CaConfigPlan` in JSON." });
        }
        if operation.name == endpoints::POLL_OIDC_DEVICE.operation.name {
            // The status selects the variant. Generated clients cannot distinguish the two by their fields.
            let token = content(self.responses.subschema_for::<SignInToken>().into());
            let pending = content(self.responses.subschema_for::<DevicePending>().into());
            responses["200"]["content"] = json!(token);
            responses["202"] = json!({ "description": "The approval is pending.", "content": pending });
        }
        if operation.name == endpoints::REMOVE_MEMBER.operation.name {
            responses["202"] = json!({ "description": "The reason why the removal is pending.", "content": content(json!({ "type": "string" })) });
        }

        described
    }
}

fn describe_parameter(Parameter { name, kind, description }: Parameter) -> Value {
    let schema = match kind {
        ParameterType::Boolean => json!({ "type": "boolean" }),
        ParameterType::Integer => json!({ "type": "integer", "minimum": 0 }),
        ParameterType::String => json!({ "type": "string" }),
    };
    let is_required = description.starts_with("Required");
    json!({ "name": name, "in": "query", "required": is_required, "description": description, "schema": schema })
}

/// Returns the `content` of a body with this schema, or `None` if there is no body.
fn content(schema: Value) -> Option<Value> {
    let media_type = schema["contentMediaType"].as_str().unwrap_or("application/json");
    let schema = if schema == true { &json!({}) } else { &schema };
    (schema["type"] != "null").then(|| json!({ media_type: { "schema": schema } }))
}
