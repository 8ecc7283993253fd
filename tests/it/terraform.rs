//! What Terraform's `consul` provider (2.23) asks to create, read and destroy each resource, and what it compares:
//! after an `apply`, a `plan` must find nothing to change.

use carrack_tests::{cluster::Cluster, http::Http};
use serde_json::{Value, json};

/// The provider's client: `consul/api` of Go, with each field that it sends for an absent value.
struct Provider(Http);

impl Provider {
    #[track_caller]
    fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Value {
        let answer = self.0.send(method, path, body).expect("an answer");
        assert_eq!(answer.status, 200, "{method} {path}: {}", answer.body);
        if answer.body.is_empty() { Value::Null } else { answer.json() }
    }

    #[track_caller]
    fn expect_gone(&self, path: &str) {
        let answer = self.0.send("GET", path, None).expect("an answer");
        assert_eq!(answer.status, 404, "{path}: {}", answer.body);
    }

    /// `getPolicyByIdOrName`: it tries the name as an id first, and takes the refusal for "not by id".
    fn policy_by_id_or_name(&self, name: &str) -> Value {
        let by_id = self.0.send("GET", &format!("/v1/acl/policy/{name}"), None).expect("an answer");
        assert_ne!(by_id.status, 200);
        self.send("GET", &format!("/v1/acl/policy/name/{name}"), None)
    }
}

fn id(record: &Value, field: &str) -> String {
    record[field].as_str().unwrap_or_else(|| panic!("no {field} in {record}")).to_owned()
}

#[test]
fn terraform_applies_plans_nothing_more_and_destroys() {
    let cluster = Cluster::form(1);
    let provider = Provider(cluster.any().client().with_token(&cluster.token));

    // resource "consul_acl_policy"
    let rules = "service_prefix \"\" {\n  policy = \"read\"\n}\n";
    let body = json!({
        "ID": "", "Name": "readers", "Description": "", "Rules": rules, "Datacenters": null, "Hash": null, "CreateIndex": 0, "ModifyIndex": 0,
    });
    let policy = provider.send("PUT", "/v1/acl/policy", Some(&body));
    let policy_path = format!("/v1/acl/policy/{}", id(&policy, "ID"));
    let read = provider.send("GET", &policy_path, None);
    assert_eq!((&read["Name"], &read["Rules"], &read["Datacenters"]), (&json!("readers"), &json!(rules), &Value::Null));

    // resource "consul_acl_role", its policy by name
    assert_eq!(provider.policy_by_id_or_name("readers")["ID"], policy["ID"]);
    let services = json!([{ "ServiceName": "web", "Datacenters": [] }]);
    let body = json!({
        "ID": "", "Name": "shop", "Description": "the shop", "Policies": [{ "ID": "", "Name": "readers" }],
        "ServiceIdentities": services, "NodeIdentities": [{ "NodeName": "n1", "Datacenter": "dc1" }], "Hash": null, "CreateIndex": 0,
        "ModifyIndex": 0,
    });
    let role = provider.send("PUT", "/v1/acl/role", Some(&body));
    let role_path = format!("/v1/acl/role/{}", id(&role, "ID"));
    let read = provider.send("GET", &role_path, None);
    assert_eq!((&read["Policies"][0]["Name"], &read["Description"]), (&json!("readers"), &json!("the shop")));
    assert_eq!(read["ServiceIdentities"], json!([{ "ServiceName": "web" }]));
    assert_eq!(read["NodeIdentities"], body["NodeIdentities"]);

    // resource "consul_acl_token", and data "consul_acl_token"
    let body = json!({
        "CreateIndex": 0, "ModifyIndex": 0, "AccessorID": "", "SecretID": "", "Description": "for the shop",
        "Policies": [{ "ID": "", "Name": "readers" }], "Roles": [{ "ID": "", "Name": "shop" }], "ServiceIdentities": [], "NodeIdentities": [],
        "Local": false, "CreateTime": "0001-01-01T00:00:00Z",
    });
    let token = provider.send("PUT", "/v1/acl/token", Some(&body));
    let token_path = format!("/v1/acl/token/{}", id(&token, "AccessorID"));
    let read = provider.send("GET", &token_path, None);
    let names = (&read["Policies"][0]["Name"], &read["Roles"][0]["Name"], &read["Local"]);
    assert_eq!(names, (&json!("readers"), &json!("shop"), &json!(false)));
    let mut changed = body;
    (changed["AccessorID"], changed["Description"]) = (token["AccessorID"].clone(), json!("changed"));
    provider.send("PUT", &token_path, Some(&changed));
    assert_eq!(provider.send("GET", &token_path, None)["Description"], "changed");

    // resource "consul_config_entry": what is read back decodes to what was written.
    let sources = json!([
        { "Name": "web", "Action": "allow", "Precedence": 9, "Type": "consul" },
        { "Name": "api", "Action": "deny", "Precedence": 9, "Type": "consul" },
    ]);
    let entry = json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources });
    assert_eq!(provider.send("PUT", "/v1/config", Some(&entry)), json!(true));
    let read = provider.send("GET", "/v1/config/service-intentions/db", None);
    let fields = ["Name", "Action", "Precedence", "Type"];
    let compared = read["Sources"].as_array().expect("the sources").iter();
    let compared = compared.map(|source| fields.iter().map(|field| (*field, source[field].clone())).collect::<Value>());
    assert_eq!(compared.collect::<Value>(), sources, "in the order in which they were written");

    // resource "consul_certificate_authority": exactly the keys and types that were written, or each plan replaces the
    // CA.
    let config = json!({ "LeafCertTTL": "24h", "IntermediateCertTTL": "8760h", "RotationPeriod": "2160h", "CSRMaxPerSecond": 50 });
    let body = json!({ "Provider": "consul", "Config": config, "State": null, "CreateIndex": 0, "ModifyIndex": 0 });
    provider.send("PUT", "/v1/connect/ca/configuration", Some(&body));
    let read = provider.send("GET", "/v1/connect/ca/configuration", None);
    assert_eq!((&read["Provider"], &read["Config"]), (&json!("consul"), &config));
    assert_eq!(read["Effective"]["RootCertTTL"], "87600h");

    for path in [&token_path, &role_path, &policy_path] {
        assert_eq!(provider.send("DELETE", path, None), json!(true));
        provider.expect_gone(path);
    }
    provider.send("DELETE", "/v1/config/service-intentions/db", None);
    provider.expect_gone("/v1/config/service-intentions/db");
}
