//! The same requests through Envoy and through `carrack proxy`, to nginx, Node.js and Go.

use std::io::Read;

use serde_json::json;

use super::*;
use crate::{envoy::catalog::start_envoy, libraries::build_go_command};

const TARGETS: [&str; 36] = [
    "/public/a",
    "/public/a?next=/admin",
    "/public//a",
    "/public/./a",
    "/%70ublic/a",
    "/admin/../public/a",
    "//public/admin",
    "/public/a;jsessionid=1",
    "/public/a%20b",
    "http://web/public/a",
    "/",
    "/admin",
    "/public",
    "/PUBLIC/a",
    "/public/../admin",
    "/public/%2e%2e/admin",
    "/public/.%2E/admin",
    "/public/..;/admin",
    "/public/..%2fadmin",
    "/public%2f..%2fadmin",
    "/public/..%5cadmin",
    "/public/..\\admin",
    "/public//../admin",
    "/public/a//../../admin",
    "/public/%252e%252e/admin",
    "/public/secret",
    "/public/secret/",
    "/public/secret;a",
    "/public//secret",
    "/public/./secret",
    "/public/%73ecret",
    "/public/a/../secret",
    "/public/secret?a",
    "/public/secret#a",
    "http://admin/public/a",
    "*",
];
/// Each is a method, and headers for a request to an allowed path.
const VARIANTS: [(&str, &str); 12] = [
    ("POST", "Content-Length: 0\r\n"),
    ("DELETE", ""),
    ("get", ""),
    ("CONNECT", ""),
    ("GET", "X-Debug: 1\r\n"),
    ("GET", "x-debug: 1\r\nx-debug: 2\r\n"),
    ("GET", "X-Debug:\r\n"),
    ("GET", "X_Debug: 1\r\n"),
    ("GET", "Host: admin\r\n"),
    ("GET", "X-Forwarded-Client-Cert: URI=admin\r\n"),
    ("POST", "Content-Length: 0\r\nContent-Length: 1\r\n"),
    ("POST", "Transfer-Encoding: identity\r\n"),
];

fn start_nginx(directory: &Path) -> Application {
    let address = free_address();
    let config = directory.join("nginx.conf");
    let server = format!("server {{ listen {address}; return 200 $uri; }}");
    let text =
        format!("daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {server} }}");
    std::fs::write(&config, text).expect("failed to write nginx's configuration");

    Application::start(Command::new("nginx").args(["-e", "stderr", "-p"]).arg(directory).arg("-c").arg(config), address)
}

fn start_go() -> Application {
    let address = free_address();
    Application::start(Command::new(build_go_command("standard", "server")).arg(address.to_string()), address)
}

/// Returns the path that the application has seen, or `None` unless the status is 200.
fn path_seen(upstream: SocketAddr, request: &str) -> Option<String> {
    let mut response = String::new();
    // Envoy resets the connection after some rejections.
    let _ = send(upstream, request).read_to_string(&mut response);

    let (head, body) = response.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.1 200").then(|| body.to_owned())
}

#[test]
fn the_proxy_allows_nothing_that_envoy_denies() {
    let mesh = Mesh::form();
    mesh.set_rules(&json!([
        { "Action": "deny", "HTTP": { "PathPrefix": "/public/secret" } },
        { "Action": "deny", "HTTP": { "Header": [{ "Name": "x-debug", "Present": true }] } },
        { "Action": "deny", "HTTP": { "Header": [{ "Name": "host", "Exact": "admin" }] } },
        { "Action": "allow", "HTTP": { "PathPrefix": "/public/", "Methods": ["GET", "POST"] } },
    ]));

    let by_target = TARGETS.map(|target| ("GET", target, ""));
    let by_variant = VARIANTS.map(|(method, headers)| (method, "/public/a", headers));
    let requests = Vec::from_iter(by_target.iter().chain(&by_variant).map(|(method, target, headers)| {
        format!("{method} {target} HTTP/1.1\r\nHost: web\r\nConnection: close\r\n{headers}\r\n")
    }));

    for application in [start_nginx(mesh.host.directory.path()), Application::start_node("node"), start_go()] {
        let route = mesh.route_to(application.address);
        let inbound = free_address();
        let _envoy = start_envoy(&mesh.host, "web", &format!("--listen {inbound} --to {}", application.address));
        let (_api, through_envoy) = mesh.start_api(inbound);
        for upstream in [route.upstream, through_envoy] {
            wait_for_status(upstream, "/admin", 403);
        }

        let mut allowed = 0;
        for request in &requests {
            let Some(path) = path_seen(route.upstream, request) else { continue };
            allowed += 1;

            assert!(path.starts_with("/public/") && !path.contains("secret"), "{request:?} reached {path}");
            assert_eq!(path_seen(through_envoy, request), Some(path), "{request:?}");
        }
        assert!(allowed >= 12, "only {allowed} requests were allowed:\n{}", route.web.log());
    }
}
