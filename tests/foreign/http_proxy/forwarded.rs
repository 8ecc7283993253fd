//! A property test: a real server receives only the request that the rules allow. The rules allow one exact request, and
//! the clients send many spellings of it and of its neighbors.

use std::{cell::Cell, io::Read, net::Shutdown};

use proptest::{collection::vec, prelude::*, sample::select, test_runner::TestRunner};
use serde_json::json;

use super::*;

const CASES: u32 = 500;
const PATH: &str = "/public/report";

/// Text that a path may have in front of a segment. The first items cancel out.
const DETOURS: [&str; 22] = [
    "/",
    "/.",
    "/%2e",
    "/admin/..",
    "/admin/%2E%2e",
    "/admin/.%2e",
    "/admin//..",
    "/a/b/../..",
    "/..",
    "//admin",
    "/admin",
    "/admin/..;",
    "/;a",
    "/..%2f",
    "/admin%2f..",
    "/admin\\..",
    "/%5c",
    "/%252e%252e",
    "/%00",
    "/%",
    "/.../..",
    "/admin/..%00",
];
const ENDINGS: [&str; 9] = ["?a=/../admin", "?", "#/../../admin", "/", "/.", "/..", ";a", "%20", "/../report"];
const HEADERS: [&str; 22] = [
    "X-Role: admin",
    "X_Role: admin",
    "x.role: admin",
    "x-role: reader",
    "Connection: x-role",
    "Connection: keep-alive, X-Role",
    "Connection: x-forwarded-client-cert",
    "Connection: host",
    "Connection: close",
    "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk",
    "Connection: upgrade\r\nUpgrade: TLS/1.2",
    "Host: admin",
    "X-Forwarded-Client-Cert: URI=admin",
    "x_forwarded_client_cert: URI=admin",
    "Content-Length: 0",
    "Content_Length: 1",
    "Transfer-Encoding: identity",
    "Transfer-Encoding : chunked",
    "Transfer_Encoding: chunked",
    "Proxy-Connection: x-role",
    "Other: a\nX-Role: admin",
    " X-Role: admin",
];
/// A request that a client tries to hide in a body.
const HIDDEN: &str = "GET /admin HTTP/1.1\r\nHost: web\r\n\r\n";

/// Mostly produces the first argument, so that enough requests are allowed.
fn mostly(usual: &'static str, others: &[&'static str]) -> impl Strategy<Value = &'static str> + use<> {
    prop_oneof![3 => Just(usual), 1 => select(others.to_vec())]
}

fn target() -> impl Strategy<Value = String> {
    let parts = [
        mostly("", &["http://web", "http://admin", "http://web@admin", "HTTP://web"]).boxed(),
        mostly("", &DETOURS).boxed(),
        select(vec!["/public", "/%70ublic", "/publi%63"]).boxed(),
        mostly("", &DETOURS).boxed(),
        select(vec!["/report", "/rep%6frt", "/rep%6Frt"]).boxed(),
        mostly("", &ENDINGS).boxed(),
    ];
    parts.prop_map(|parts| parts.concat())
}

/// Returns the framing headers, the end of the head, and the body.
fn body() -> impl Strategy<Value = String> {
    let length = HIDDEN.len();
    let chunked = format!("Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n{HIDDEN}\r\n0\r\n\r\n");

    select(vec![
        "\r\n".to_owned(),
        format!("Content-Length: {length}\r\n\r\n{HIDDEN}"),
        format!("Content-Length: 4\r\n{chunked}"),
        format!("Content-Length: {}\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n{HIDDEN}", length + 5),
        format!("\r\n{HIDDEN}"),
        chunked,
    ])
}

fn request() -> impl Strategy<Value = String> {
    let method = prop_oneof![8 => Just("POST"), 1 => select(vec!["post", "GET", "CONNECT"])];

    (method, target(), vec(select(HEADERS.to_vec()), 0..3), body()).prop_map(|(method, target, headers, body)| {
        let headers = String::from_iter(headers.iter().map(|header| format!("{header}\r\n")));
        format!("{method} {target} HTTP/1.1\r\nHost: web\r\nX-Role: reader\r\n{headers}{body}")
    })
}

/// Returns the values that a CGI-style server would put into the variable `name`.
fn values_of<'a>(received: &'a Value, name: &str) -> Vec<&'a str> {
    let headers = Vec::from_iter(received["headers"].as_array().into_iter().flatten().filter_map(Value::as_str));
    let variable = |header: &str| header.to_uppercase().replace(['-', '.'], "_");

    headers.chunks(2).filter(|header| variable(header[0]) == name).map(|header| header[1]).collect()
}

fn check_is_allowed_request(received: &Value) -> Result<(), TestCaseError> {
    let target = received["target"].as_str().unwrap_or_default();
    prop_assert_eq!(&received["method"], "POST");
    prop_assert_eq!(target.split('?').next(), Some(PATH));
    prop_assert_eq!(&received["path"], PATH);

    prop_assert_eq!(values_of(received, "HOST"), ["web"]);
    prop_assert_eq!(values_of(received, "X_ROLE"), ["reader"]);
    prop_assert!(values_of(received, "UPGRADE").is_empty());

    let identities = values_of(received, "X_FORWARDED_CLIENT_CERT");
    prop_assert!(matches!(identities[..], [only] if only.ends_with("/svc/api")), "{identities:?}");
    Ok(())
}

#[test]
fn node_receives_only_the_request_that_the_rules_allow() {
    let mesh = Mesh::form();
    let headers = json!([{ "Name": "x-role", "Exact": "reader" }, { "Name": "host", "Exact": "web" }]);
    mesh.set_rules(
        &json!([{ "Action": "allow", "HTTP": { "PathExact": PATH, "Methods": ["POST"], "Header": headers } }]),
    );

    let node = Application::start_node("node");
    let route = mesh.route_to(node.address);
    let take_received = || Http::new(node.address).read("/received").expect("the application did not respond");
    wait_for_status(route.upstream, "/", 403);
    take_received();

    let allowed = Cell::new(0);
    let config = ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() };
    let result = TestRunner::new(config).run(&request(), |request| {
        // The connection ends once the application has handled every request that it will get, so a reset is fine too.
        let mut stream = send(route.upstream, &request);
        let _ = stream.shutdown(Shutdown::Write).and_then(|()| stream.read_to_end(&mut Vec::new()));

        let received = take_received();
        let received = received.as_array().expect("the application sent no list");
        prop_assert!(received.len() <= 1, "{received:?}");

        allowed.set(allowed.get() + received.len());
        received.iter().try_for_each(check_is_allowed_request)
    });

    result.unwrap();
    assert!(allowed.get() >= CASES as usize / 10, "only {} requests were allowed", allowed.get());
}
