//! Malformed request bodies. Every route that takes a body explains the error and enforces a size limit.

use carrack_api::http::routes::{ROUTES, Route};
use carrack_tests::{http::HttpResponse, raw};
use serde_json::{Value, json};

use super::{Target, assert_refused};

/// Exceeds the body size limit of every JSON route except the Consul import.
const TOO_LONG: usize = 300 * 1024;

/// CVE-2025-11374, CVE-2025-11375 (Consul): request bodies were read without a size limit.
#[test]
fn every_route_refuses_a_malformed_body() {
    let mut target = Target::new();
    let accessor = target.token_of("db")["AccessorID"].as_str().expect("the token has no AccessorID").to_owned();

    let mut tried = 0;
    // The body of the snapshot routes is an archive, which `backups::files` tests.
    let takes_json =
        |route: &&Route| ["PUT", "POST"].contains(&route.method.as_str()) && !route.path.contains("/snapshot");
    for route in ROUTES.iter().filter(takes_json) {
        let path = route.path.replace("{accessor}", &accessor).replace("{id}", &accessor);
        let path = path.replace("{mount}", "pki").replace("{service}", "web");
        let path = path.replace("{trust_domain}", "example.org");
        let path = path.replace("{name}", "web").replace("/exact", "/exact?source=web&destination=db");
        let line = format!("{} {path}", route.method);
        let send = |body: &[u8]| {
            let length = body.len().to_string();
            let headers = [("X-Consul-Token", &*target.cluster.token), ("Content-Length", &length)];
            raw::send_request(target.server().http, &line, &headers, body)
        };

        let deep = "[".repeat(30_000);
        let deep_objects = r#"{"a":"#.repeat(10_000);
        for (what, body, words) in [
            ("an unknown field", &br#"{"Nonsense": 1}"#[..], "unknown field `Nonsense`"),
            ("an unknown field that needs escaping", br#"{"a\"\n\u0000": 1}"#, "unknown field"),
            ("a truncated object", br#"{"Description": "a"#, "the body is not JSON"),
            ("a list", b"[1]", "must be an object"),
            ("a string", br#""text""#, "must be an object"),
            ("two objects", b"{}{}", "the body is not JSON"),
            ("a field twice", br#"{"Name": "a", "name": "b"}"#, "duplicate field"),
            ("XML", b"<a/>", "the body is not JSON"),
            ("NUL", b"\0\0\0\0", "the body is not JSON"),
            ("invalid UTF-8", b"{\"Name\": \"\xff\xfe\"}", "the body is not JSON"),
            ("deeply nested lists", deep.as_bytes(), "the body is not JSON"),
            ("deeply nested objects", deep_objects.as_bytes(), "the body is not JSON"),
        ] {
            // The body of `/acl/authorize` is a list.
            let words = match (route.path.ends_with("/acl/authorize"), body) {
                (true, [b'{' | b'"', ..]) if !words.contains("JSON") => "must be a list",
                (true, b"[1]") => "each item is an object",
                // The import's error is generic, because the JSON parser's messages could quote a token secret.
                _ if route.path.contains("/import/consul") => "not a Consul export",
                _ => words,
            };
            let (status, response) = send(body);
            assert_eq!(status, 400, "{line}, {what}: {response}");
            assert!(response.contains(words), "{line}, {what}: {response}");
            tried += 1;
        }

        // Skip the Consul import, whose body limit is 256 MiB.
        if !route.path.contains("/import/consul") {
            check_oversized_body(&target, route, &line);
        }
    }

    assert!(tried > 100, "{tried}");
    check_invalid_fields(&target);
    target.assert_unharmed();
}

/// Checks that an oversized body is refused, both with `Content-Length` and with chunked encoding.
fn check_oversized_body(target: &Target, route: &Route, line: &str) {
    assert!(route.body_bytes_max < TOO_LONG);
    let body = vec![b' '; TOO_LONG];
    let head = |length: &str| {
        let token = &target.cluster.token;
        format!("{line} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX-Consul-Token: {token}\r\n{length}\r\n\r\n")
    };

    let announced =
        raw::Raw::connect(target.server().http).write(head(&format!("Content-Length: {TOO_LONG}"))).read_to_end();
    assert_eq!(raw::status(&announced), 413, "{line}: {announced}");
    assert!(announced.contains(&format!("max size: {} bytes", route.body_bytes_max)), "{announced}");

    let mut connection = raw::Raw::connect(target.server().http);
    connection.write(head("Transfer-Encoding: chunked"));
    for part in body.chunks(1024) {
        connection.write("400\r\n").write(part).write("\r\n");
    }
    let streamed = connection.write("0\r\n\r\n").read_to_end();
    // A client that keeps sending may get a connection reset before it can read the 413 response.
    assert!(streamed.is_empty() || raw::status(&streamed) == 413, "{line}: {streamed}");

    let truncated =
        raw::Raw::connect(target.server().http).write(head("Content-Length: 50")).write("{").finish().read_to_end();
    assert!(truncated.is_empty() || raw::status(&truncated) == 400, "{line}: {truncated}");
}

fn check_invalid_fields(target: &Target) {
    let long = "a".repeat(40_000);
    let both_expirations = json!({ "ExpirationTTL": "1h", "ExpirationTime": "2040-01-01T00:00:00Z" });
    let configuration = |config: Value| json!({ "Provider": "consul", "Config": config });
    for (path, body, words) in [
        ("/v1/carrack/sign", json!({ "Csr": 7 }), "the field `Csr` must be a string"),
        ("/v1/carrack/sign", json!({ "Csr": ["a"] }), "must be a string"),
        ("/v1/carrack/sign", json!({ "Csr": "a", "TTL": "soon" }), "a duration"),
        ("/v1/carrack/sign", json!({ "Csr": "a", "TTL": "-5h" }), "a duration"),
        ("/v1/carrack/halt", json!({}), "Halted is missing"),
        ("/v1/carrack/halt", json!({ "Halted": "yes" }), "true or false"),
        ("/v1/carrack/join-token", json!({ "NodeName": "d", "TTL": "99999h" }), ""),
        ("/v1/acl/token", json!({ "SecretID": "secret" }), "SecretID is not a UUID"),
        ("/v1/acl/token", json!({ "SecretID": "<hidden>" }), "SecretID is not a UUID"),
        ("/v1/acl/token", json!({ "AccessorID": "00000000-0000-0000-0000-000000000005" }), "reserved"),
        ("/v1/acl/token", json!({ "Policies": [{ "Name": "no-such" }] }), "No such ACL policy"),
        ("/v1/acl/token", json!({ "Policies": [7] }), "each item is an object"),
        ("/v1/acl/token", json!({ "ExpirationTTL": "1s" }), "less than 1m"),
        ("/v1/acl/token", both_expirations, "cannot both be set"),
        ("/v1/acl/token", json!({ "Description": &long }), ""),
        ("/v1/acl/policy", json!({ "Name": "a", "Rules": "service {" }), "Invalid Policy"),
        ("/v1/acl/policy", json!({ "Name": "a", "Rules": "acl = \"nonsense\"" }), "Invalid Policy"),
        ("/v1/connect/ca/configuration", configuration(json!({ "LeafCertTTL": "1m" })), "greater or equal than 1h0m0s"),
        ("/v1/connect/ca/configuration", configuration(json!({ "LeafCertTTL": "9000h" })), "less than 8760h"),
        ("/v1/connect/ca/configuration", configuration(json!({ "IntermediateCertTTL": "4h" })), "3 * LeafCertTTL"),
        ("/v1/connect/ca/configuration", configuration(json!({ "CSRMaxPerSecond": -1 })), "a number from 0"),
        ("/v1/connect/ca/configuration", configuration(json!({ "PrivateKeyBits": 224 })), "ec"),
        ("/v1/connect/ca/configuration", json!({ "Provider": "nobody", "Config": {} }), "unknown CA provider"),
        ("/v1/connect/ca/configuration", json!({ "Config": {} }), "Provider is missing"),
        ("/v1/config", json!({ "Kind": "service-intentions", "Name": "db", "Sources": 7 }), "must be a list"),
        (
            "/v1/connect/intentions/exact?source=web&destination=db",
            json!({ "Permissions": [7] }),
            "each item is an object",
        ),
        ("/v1/connect/intentions/exact?source=web&destination=db", json!({ "Action": 7 }), "must be a string"),
        ("/v1/connect/intentions/exact?source=web&destination=db", json!({ "Description": long }), "512"),
    ] {
        let response = target.management().send("PUT", path, Some(&body)).expect("the HTTP request failed");
        assert_refused(&format!("{path} {body}"), &response, 400, words);
    }
}

#[test]
fn a_wrong_method_gets_405_with_the_allowed_methods() {
    let mut target = Target::new();
    let send = |method: &str, path: &str| -> HttpResponse {
        target.management().send(method, path, None).expect("the HTTP request failed")
    };

    for path in ROUTES.iter().map(|route| route.path) {
        let allowed: Vec<&str> =
            ROUTES.iter().filter(|route| route.path == path).map(|route| route.method.as_str()).collect();
        for method in ["GET", "PUT", "POST", "PATCH", "DELETE", "OPTIONS", "BREW"] {
            if allowed.contains(&method) {
                continue;
            }
            let response = send(method, path);
            assert_refused(&format!("{method} {path}"), &response, 405, "not allowed");
            assert_eq!(response.header("allow"), Some(&*allowed.join(", ")), "{method} {path}");
        }
    }

    for (path, words) in [("/v1/kv/a", "the key/value store"), ("/v1/catalog/register", "the service catalog")] {
        assert_refused(path, &send("GET", path), 501, words);
    }
    assert_refused("an unknown path", &send("GET", "/v2/nothing"), 404, "Invalid URL path");
    target.assert_unharmed();
}
