//! Templated policies in the responses of the ACL routes.

use serde_json::{Value, json};

/// The templated policy that is equivalent to a service identity.
pub const SERVICE_TEMPLATE: &str = "builtin/service";
/// The templated policy that is equivalent to a node identity.
pub const NODE_TEMPLATE: &str = "builtin/node";

/// Replaces the templated policies of a token, role or binding rule with the equivalent identities. Also accepts a list
/// of such objects.
pub fn expand_templates(record: &Value) -> Value {
    let mut fields = match record {
        Value::Array(records) => return records.iter().map(expand_templates).collect(),
        Value::Object(fields) => fields.clone(),
        other => return other.clone(),
    };
    if let Some(variables) = fields.remove("BindVars") {
        fields.insert("BindType".into(), json!(if record["BindName"] == NODE_TEMPLATE { "node" } else { "service" }));
        fields.insert("BindName".into(), variables["Name"].clone());
    }
    let templates = fields.remove("TemplatedPolicies").unwrap_or_default();
    let mut add = |list: &str, identity: Value| {
        if let Value::Array(list) = fields.entry(list).or_insert_with(|| json!([])) {
            list.push(identity);
        }
    };
    for template in templates.as_array().into_iter().flatten() {
        let (name, datacenters) = (&template["TemplateVariables"]["Name"], &template["Datacenters"]);
        if template["TemplateName"] == NODE_TEMPLATE {
            for datacenter in datacenters.as_array().into_iter().flatten() {
                add("NodeIdentities", json!({ "NodeName": name, "Datacenter": datacenter }));
            }
        } else {
            add("ServiceIdentities", json!({ "ServiceName": name, "Datacenters": datacenters }));
        }
    }
    Value::Object(fields)
}
