//! Requests with a pattern that carrack compares literally succeed, and their responses have a warning.

use carrack_client::header::WARNINGS;
use serde_json::json;

use super::{datacenter::Datacenter, namespaces::put_as_operator};

#[tokio::test(flavor = "multi_thread")]
async fn acl_objects_have_the_warning_in_the_body() {
    let datacenter = Datacenter::begin().await;

    let rules = r#"service "web-*" { policy = "write" }"#;
    let policy = put_as_operator(&datacenter, "/v1/acl/policy", json!({ "Name": "pattern", "Rules": rules })).await;
    assert!(policy["Warnings"].to_string().contains("service_prefix"), "{policy}");

    // The warning does not turn `*` into a wildcard.
    let token = datacenter.token_with_rules("web", rules).await;
    datacenter.get("/v1/agent/connect/ca/leaf/web-1").token(&token).expect(403).await;

    let namespace_rule = json!({ "Selector": r#"unix.user == "a*""#, "BindNamespace": "default" });
    let method = json!({ "Name": "hosts", "Type": "unix", "NamespaceRules": [namespace_rule] });
    let method = put_as_operator(&datacenter, "/v1/acl/auth-method", method).await;
    assert!(method["Warning"].to_string().contains("namespace rule 1"), "{method}");

    for (method, selector, name, expected) in [
        ("unix", "", "web", "has no Selector"),
        ("hosts", " ", "web", "has no Selector"),
        ("unix", r#"unix.user != "guest-*""#, "web", "not matches"),
        ("unix", "unix.uid == 1", "web-*", "BindName"),
        ("unix", "unix.uid == 1", "web-${unix.user}", "null"),
    ] {
        let rule = json!({ "AuthMethod": method, "Selector": selector, "BindType": "service", "BindName": name });
        let rule = put_as_operator(&datacenter, "/v1/acl/binding-rule", rule).await;
        assert!(rule["Warning"].to_string().contains(expected), "{rule}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn intentions_and_lists_have_the_warning_in_a_header() {
    let datacenter = Datacenter::begin().await;

    for (prefix, has_warning) in [("/admin/*", true), ("/admin/", false)] {
        let permissions = json!([{ "Action": "deny", "HTTP": { "PathPrefix": prefix } }]);
        let source = json!({ "Name": "*", "Permissions": permissions });

        for (path, body) in [
            ("/v1/connect/intentions/exact?source=*&destination=db", json!({ "Permissions": permissions })),
            ("/v1/config", json!({ "Kind": "service-intentions", "Name": "db", "Sources": [source] })),
        ] {
            let response = datacenter.put(path).managed().json(&body).expect(200).await;
            assert_eq!(response.json(), true);
            assert_eq!(response.header(WARNINGS).contains("literal_pattern"), has_warning, "{path} {prefix}");
        }
    }

    for (path, has_warning) in [
        ("/v1/carrack/leaves?service=web-*", true),
        ("/v1/carrack/leaves?node=%7F%0A*", true),
        ("/v1/acl/tokens?servicename=web-*", true),
        ("/v1/acl/binding-rules?authmethod=*", true),
        ("/v1/connect/intentions?filter=SourceName==%22web-*%22", true),
        ("/v1/connect/intentions?filter=SourceName==%22*%22", false),
        ("/v1/carrack/leaves?service=web&ns=*", false),
    ] {
        let response = datacenter.get(path).managed().expect(200).await;
        assert_eq!(response.header(WARNINGS).contains("literal_pattern"), has_warning, "{path}");
    }
}
