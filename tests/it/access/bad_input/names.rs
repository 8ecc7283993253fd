//! Every route validates names with the same grammar, which rejects names that would need escaping (CVE-2021-41803).

use carrack_tests::raw;
use serde_json::json;

use super::{Target, assert_refused};

/// Each case is a name as written in the URL path, the expected status, and a substring of the expected error.
const IN_PATHS: &[(&str, u16, &str)] = &[
    ("we%22b", 400, "has the character '\"'"),
    ("we'b", 400, "has the character"),
    ("web%0aX-Injected:%20yes", 400, "has the character '\\n'"),
    ("web%0d%0a", 400, "has the character '\\r'"),
    ("web%00", 400, "has the character '\\0'"),
    ("we%2fb", 400, "has the character '/'"),
    ("we%5cb", 400, "has the character '\\\\'"),
    ("%2e%2e", 400, "must not be `.` or `..`"),
    ("..", 400, "must not be `.` or `..`"),
    (".", 400, "must not be `.` or `..`"),
    ("..%2fdb", 400, "has the character '/'"),
    ("w%D0%B5b", 400, "has the character"),
    ("we%EF%BC%8Fb", 400, "has the character"),
    ("web%E2%80%AEbd", 400, "has the character"),
    ("*", 400, "has the character '*'"),
    ("web%20or%201=1", 400, "has the character ' '"),
    ("$%7Bservice%7D", 400, "has the character '$'"),
    ("web;x=1", 400, "has the character ';'"),
    ("web:8080", 400, "has the character ':'"),
    ("%ff", 400, "the path cannot be decoded"),
    ("web/..", 501, "carrack does not offer"),
    ("web/../db", 501, "carrack does not offer"),
    ("web/", 501, "carrack does not offer"),
    ("", 501, "carrack does not offer"),
];

/// CVE-2021-41803 (Consul): names were interpolated into other strings without validation.
#[test]
fn names_that_need_escaping_are_refused_on_every_route() {
    let mut target = Target::new();
    let address = target.server().http;
    let token = target.cluster.token.clone();
    let headers = [("X-Consul-Token", &*token)];

    let long = "a".repeat(129);
    let in_paths = IN_PATHS.iter().copied().chain([(&*long, 400, "at most 128")]);
    for (name, status, words) in in_paths {
        let line = format!("GET /v1/agent/connect/ca/leaf/{name}");
        let (found, response) = raw::send_request(address, &line, &headers, &[]);
        assert_eq!(found, status, "{name}: {response}");
        assert!(response.contains(words), "{name}: {response}");
        assert!(!response.to_lowercase().contains("\nx-injected"), "{name}: {response}");
    }

    // Characters that are illegal in a URL path are rejected before routing.
    for line in ["GET /v1/agent/connect/ca/leaf/we\"b\u{1}", "GET /v1/agent/connect/ca/leaf/w\u{435}b"] {
        let (found, response) = raw::send_request(address, line, &headers, &[]);
        assert_eq!(found, 400, "{line}: {response}");
    }

    check_names_in_bodies(&target);
    for (path, status) in [
        ("/v1/acl/policy/name/..%2f", 404),
        ("/v1/acl/policy/name/%22", 404),
        ("/v1/acl/token/%00", 400),
        ("/v1/acl/tokens?policy=%22", 400),
        ("/v1/connect/ca/roots?dc=%22%0a", 500),
        ("/v1/connect/ca/roots?ns=%22%0a", 400),
        ("/v1/connect/ca/roots?index=x", 400),
        ("/v1/connect/ca/roots?index=-1", 400),
        ("/v1/connect/ca/roots?wait=%00", 400),
        ("/v1/connect/ca/roots?stale&consistent", 400),
    ] {
        let response = target.management().send("GET", path, None).expect("the HTTP request failed");
        assert_refused(path, &response, status, "");
    }

    let removed =
        target.management().send("DELETE", "/v1/carrack/members/%22%0a", None).expect("the HTTP request failed");
    assert_refused("an unknown member", &removed, 404, "no server has this name or id");
    target.assert_unharmed();
}

fn check_names_in_bodies(target: &Target) {
    for name in ["we\"b", "we\nb", "web\0", "..", "a/b", "w\u{435}b", "", " ", &"a".repeat(129)] {
        let bodies = [
            ("/v1/acl/token", json!({ "ServiceIdentities": [{ "ServiceName": name }] })),
            ("/v1/acl/token", json!({ "ServiceIdentities": [{ "ServiceName": "web", "Datacenters": [name] }] })),
            ("/v1/acl/policy", json!({ "Name": name, "Rules": "" })),
            ("/v1/carrack/join-token", json!({ "NodeName": name })),
        ];
        for (path, body) in bodies {
            let response = target.management().send("PUT", path, Some(&body)).expect("the HTTP request failed");
            assert_refused(&format!("{path} {name:?}"), &response, 400, "");
        }
    }

    let rules = r#"service "web" { policy = "write" } service "${name}" { policy = "write" "#;
    let response = target.management().send("PUT", "/v1/acl/policy", Some(&json!({ "Name": "cut", "Rules": rules })));
    assert_refused("truncated rules", &response.expect("the HTTP request failed"), 400, "Invalid Policy");
}
