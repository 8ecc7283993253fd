//! HTTP, gRPC and WebSockets between two Envoys, with an authorization decision for each request.

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
};

use carrack_tests::{foreign::Python, http::Http, ports::free_address, steady::SteadyLoad, wait};
use serde_json::json;

use super::{Mesh, get, http_program, serve, wait_for_status};
use crate::identities::{Killed, rotate};

#[test]
fn requests_succeed_during_a_rotation_and_intentions_apply_to_each_request() {
    let mesh = Mesh::form();
    let (web, inbound) = mesh.web(&http_program(free_address(), "hello").to_string(), &[]);
    let (api, [outbound]) = mesh.api([("web", &inbound)]);
    wait_for_status(outbound, 403);

    let rules = json!([{ "Action": "deny", "HTTP": { "PathPrefix": "/admin" } }, { "Action": "allow", "HTTP": { "PathPrefix": "/" } }]);
    mesh.run(&["intention", "create", "--permissions", &mesh.write("rules.json", &rules.to_string()), "api", "web"]);
    wait_for_status(outbound, 200);
    assert_eq!(Http::new(outbound).send("GET", "/admin/", None).map(|response| response.status), Ok(403));

    let load = SteadyLoad::start(move || get(outbound).map(drop));
    load.wait_for(50);
    let updates = web.count("update_success").expect("Envoy did not respond");
    rotate(&mesh.cluster);
    web.wait_for_count("update_success", updates + 2);
    load.wait_for(50);
    load.expect_no_failure();
    for envoy in [&web, &api] {
        assert_eq!(envoy.count("update_rejected"), Ok(0));
        assert_eq!(envoy.count("ssl.fail_verify_error"), Ok(0));
    }

    mesh.run(&["intention", "create", "--deny", "api", "web"]);
    wait_for_status(outbound, 403);
    assert!(!mesh.agent.log().contains("panicked"), "{}", mesh.agent.log());
}

/// Returns the HTTP status of a request whose target and `Host` header are sent exactly as given.
fn status_of(address: SocketAddr, host: &str, target: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("failed to connect to Envoy");
    stream.set_read_timeout(Some(wait::DEFAULT_TIMEOUT)).expect("failed to set the read timeout");
    stream
        .write_all(format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes())
        .expect("failed to send the request to Envoy");

    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).expect("Envoy did not respond");
    line.split(' ').nth(1).unwrap_or_default().to_owned()
}

#[test]
fn host_rules_match_and_path_parameters_bypass_no_rule() {
    let mesh = Mesh::form();
    let rules = json!([
        { "Action": "deny", "HTTP": { "PathPrefix": "/admin" } },
        { "Action": "deny", "HTTP": { "PathExact": "/secret" } },
        { "Action": "deny", "HTTP": { "Header": [{ "Name": "Host", "Exact": "admin.internal" }] } },
        { "Action": "allow", "HTTP": { "PathPrefix": "/" } },
    ]);
    mesh.run(&["intention", "create", "--permissions", &mesh.write("rules.json", &rules.to_string()), "api", "web"]);
    let (_web, inbound) = mesh.web(&http_program(free_address(), "hello").to_string(), &[]);
    let (_api, [outbound]) = mesh.api([("web", &inbound)]);
    wait_for_status(outbound, 200);

    assert_eq!(status_of(outbound, "admin.internal", "/"), "403");
    assert_eq!(status_of(outbound, "web.internal", "http://admin.internal/"), "403");
    for target in ["/;/admin/x", "/;a=b/admin/x", "/admin;a/x", "/secret;x", "/public/..;/admin/x", "//admin/x"] {
        assert_eq!(status_of(outbound, "web.internal", target), "403", "{target}");
    }
    for target in ["/", "/cart;jsessionid=1", "/secrets"] {
        assert_eq!(status_of(outbound, "web.internal", target), "200", "{target}");
    }
    assert_eq!(status_of(outbound, "web.internal\r\nSCRIPT_NAME: /app", "/app/admin"), "403");
}

#[test]
fn envoy_passes_the_applications_port_in_both_modes() {
    let mesh = Mesh::form();
    let application = http_program(free_address(), "hello");
    let port = format!("web:{}", application.port());
    mesh.run(&["intention", "create", "--allow", "api", &port]);

    let webs = ["http", "tcp"].map(|protocol| mesh.web(&application.to_string(), &["--protocol", protocol]));
    let (_api, upstreams) = mesh.api([("web", &webs[0].1), ("web", &webs[1].1)]);
    upstreams.into_iter().for_each(|upstream| wait_for_status(upstream, 200));

    mesh.run(&["intention", "create", "--deny", "api", &port]);
    mesh.run(&["intention", "create", "--allow", "api", "web"]);
    wait_for_status(upstreams[0], 403);
    assert!(get(upstreams[1]).is_err());
}

#[test]
fn envoy_returns_503_while_the_agent_restarts() {
    let mut mesh = Mesh::form();
    mesh.run(&["intention", "create", "--allow", "api", "web"]);
    let (web, inbound) = mesh.web(&http_program(free_address(), "hello").to_string(), &[]);
    let (_api, [outbound]) = mesh.api([("web", &inbound)]);
    wait_for_status(outbound, 200);
    let status = || Http::new(outbound).send("GET", "/", None).expect("Envoy did not respond").status;
    let updates = web.count("update_success").expect("Envoy did not respond");

    assert!(mesh.agent.stop());
    assert_eq!(status(), 503);

    mesh.agent.start(None);
    wait::until("requests to pass again", || {
        let status = status();
        assert!(matches!(status, 200 | 503), "{status}");
        wait::holds(status == 200, || mesh.agent.log())
    });
    // After the agent restarts, Envoy opens new SDS streams for its certificate and its roots, and sends the nonces
    // from the old streams.
    web.wait_for_count("update_success", updates + 2);

    mesh.run(&["intention", "create", "--deny", "api", "web"]);
    wait_for_status(outbound, 403);
}

/// Accepts every connection as a WebSocket, and echoes each line.
fn websocket_program() -> SocketAddr {
    serve(free_address(), |mut stream| {
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        lines.by_ref().find(String::is_empty)?;
        let switched = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
        stream.write_all(switched.as_bytes()).ok()?;
        lines.try_for_each(|line| stream.write_all(format!("{line}\n").as_bytes())).ok()
    })
}

/// Opens a WebSocket and sends a message. Returns the response status and the reply.
fn websocket(address: SocketAddr) -> std::io::Result<(String, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(wait::DEFAULT_TIMEOUT))?;
    let request = "GET /chat HTTP/1.1\r\nhost: web\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(request.as_bytes())?;

    let mut lines = BufReader::new(stream.try_clone()?).lines();
    let status = lines.next().transpose()?.unwrap_or_default();
    let status = status.split(' ').nth(1).unwrap_or_default().to_owned();
    if status != "101" {
        return Ok((status, String::new()));
    }

    lines.by_ref().map_while(Result::ok).find(String::is_empty);
    stream.write_all(b"hello\n")?;
    Ok((status, lines.next().transpose()?.unwrap_or_default()))
}

#[test]
fn grpc_and_websockets_pass_two_envoys_where_an_intention_allows_it() {
    const SCRIPT: &str = include_str!("../grpc_echo.py");
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let mesh = Mesh::form();
    let grpc = free_address();
    let serving = python.command().args(["-c", SCRIPT, "serve", &grpc.to_string()]).spawn();
    let _serving = Killed(serving.expect("failed to start Python"));
    let webs = [grpc, websocket_program()].map(|program| mesh.web(&program.to_string(), &[]));
    // One service may have several upstreams.
    let (_api, [for_grpc, for_websockets]) = mesh.api([("web", &webs[0].1), ("web", &webs[1].1)]);

    let expect_both = |grpc: &str, websockets: (&str, &str)| {
        wait::until(&format!("{grpc} and {websockets:?}"), || {
            let grpc_reply =
                python.run(SCRIPT, &["ask", &for_grpc.to_string()]).map_err(|error| format!("{error:#}"))?;
            let (status, echoed) = websocket(for_websockets).map_err(|error| error.to_string())?;
            let is_expected = grpc_reply == grpc && (status.as_str(), echoed.as_str()) == websockets;
            wait::holds(is_expected, || format!("{grpc_reply}, {status} {echoed}\n{}", mesh.agent.log()))
        });
    };

    expect_both("PERMISSION_DENIED", ("403", ""));
    mesh.run(&["intention", "create", "--allow", "api", "web"]);
    expect_both("hello again", ("101", "hello"));
}
