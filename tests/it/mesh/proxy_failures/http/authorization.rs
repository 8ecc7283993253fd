//! Which HTTP/1 requests reach the application, and in which form.

use super::*;

#[test]
fn each_request_is_authorized_and_counted_and_a_denial_keeps_the_connection() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");
    mesh.allow_only(&["/public/"]);
    mesh.wait_for_status("/admin", 403);
    let allowed_before = mesh.requests("allowed", 200, "");

    let mut client = mesh.connect();
    for (target, status) in [("/public/a", 200), ("/admin", 403), ("/public/../admin", 403), ("/public/b", 200)] {
        assert_eq!(client.get(target, "").status, status, "{target}");
    }

    // The body of a denied request must not become the next request.
    let hidden = "GET /public/hidden HTTP/1.1\r\nHost: web\r\n\r\n";
    client.send(&format!("POST /admin HTTP/1.1\r\nHost: web\r\nContent-Length: {}\r\n\r\n{hidden}", hidden.len()));
    assert_eq!(client.response().body, "access denied: no intention allows this request\n");
    assert!(client.get("/public/next", "").body.starts_with("GET /public/next "));

    assert_eq!(mesh.requests("allowed", 200, ""), allowed_before + 3);
    assert_eq!(mesh.requests("denied", 403, ""), 4);
    let metrics = mesh.web.get("/metrics");
    let latencies = format!(r#"response_seconds_count{{peer="{API}",port="{}"}} {}"#, mesh.port, allowed_before + 3);
    assert!(metrics.contains(&latencies) && !metrics.contains("public"), "{metrics}");

    wait::until("the denials to reach `carrack edges`", || {
        let edges = mesh.host.cluster.carrack(&["edges", "--format", "json"]).expect_json();
        wait::holds(edges[0]["Denied"] == 4, || edges.to_string())
    });
}

#[test]
fn the_application_receives_the_request_that_the_rules_have_seen() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");
    let forged = "X-Forwarded-Client-Cert: URI=admin\r\nX_Forwarded_Client_Cert: URI=admin\r\n";

    // Without rules, a signed URL must stay valid.
    let received = mesh.connect().get("/a/../b%2Fc//d?x=%7E", forged).body;
    assert!(received.starts_with("GET /a/../b%2Fc//d?x=%7E HTTP/1.1\r\nHost: web\r\n"), "{received}");
    assert!(received.contains(&format!(": URI={API}\r\n")) && !received.contains("admin"), "{received}");

    let role = json!([{ "Name": "x-role", "Exact": "reader" }]);
    mesh.set_rules(&json!([{ "Action": "allow", "HTTP": { "PathPrefix": "/public/", "Header": role } }]));
    mesh.wait_for_status("/public/", 403);

    let mut client = mesh.connect();
    let headers = "X-Role: reader\r\nX_Role: admin\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n";
    let received = client.get("/admin/..//public/%7Euser?next=/../%7E", headers).body;
    assert!(received.starts_with("GET /public/~user?next=/../%7E HTTP/1.1\r\n"), "{received}");
    assert!(received.contains("X-Role: reader\r\n"), "{received}");
    assert!(!received.contains("admin") && !received.contains("h2c"), "{received}");

    assert_eq!(client.get("/public/", "X-Role: reader\r\nConnection: X-Role\r\n").status, 403);
    assert_eq!(client.get("/public/admin", "X-Role: reader\r\nSCRIPT_NAME: /public\r\n").status, 403);
    client.send("CONNECT web:22 HTTP/1.1\r\nHost: web:22\r\nX-Role: reader\r\n\r\n");
    assert_eq!(client.response().status, 403);

    // The rules would not see the requests inside another protocol.
    let mut client = mesh.connect();
    client.send_get("/public/manual", "X-Role: reader\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n");
    application.accept().1.send("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n");
    client.expect_reset();
}

#[test]
fn malformed_and_oversized_requests_never_reach_the_application() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");

    let requests = [
        ("GET /manual HTTP/1.1\r\n\r\n".to_owned(), 400),
        ("GET /manual HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n".to_owned(), 400),
        ("GET /manual HTTP/1.1\r\nHost : a\r\n\r\n".to_owned(), 400),
        ("GET /manual HTTP/1.1\r\nHost: a\r\nFolded: a\r\n b\r\n\r\n".to_owned(), 400),
        ("POST /manual HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n".to_owned(), 400),
        ("POST /manual HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n".to_owned(), 400),
        ("\u{16}\u{3}\u{1}manual".to_owned(), 400),
        (format!("GET /manual HTTP/1.1\r\nHost: a\r\nLong: {}\r\n\r\n", "a".repeat(65 << 10)), 431),
        (format!("GET /manual HTTP/1.1\r\nHost: a\r\n{}\r\n", "Short: a\r\n".repeat(256)), 431),
    ];
    for (request, status) in &requests {
        let mut client = mesh.connect();
        client.send(request);

        assert_eq!(client.response().status, *status, "{request:.100}");
        client.expect_close();
    }

    assert_eq!(mesh.connect().get("/", &"Short: a\r\n".repeat(255)).status, 200);
    assert_eq!(mesh.connect().get("/", &format!("Long: {}\r\n", "a".repeat(63 << 10))).status, 200);
    assert!(application.manual_requests.try_recv().is_err());
    assert_eq!([400, 431].map(|status| mesh.requests("invalid", status, "")), [7, 2]);
}

#[test]
fn a_changed_rule_ends_only_the_streams_that_it_denies() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");
    let (mut kept, mut kept_server) = upgrade(&mesh, &application, "/kept/manual", "websocket");
    let (denied_websocket, denied_websocket_server) = upgrade(&mesh, &application, "/chat/manual", "websocket");
    let (other_protocol, other_protocol_server) = upgrade(&mesh, &application, "/kept/manual", "SPDY/3.1");

    let mut events = mesh.connect();
    events.send_get("/events/manual", "");
    let (_, mut events_server) = application.accept();
    events_server.send("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n");
    assert_eq!(events.response().status, 200);
    events.expect("5\r\nfirst\r\n");

    let mut idle = mesh.connect();
    assert_eq!(idle.get("/events/", "").status, 200);

    mesh.allow_only(&["/kept/"]);
    for mut end in
        [denied_websocket, denied_websocket_server, other_protocol, other_protocol_server, events, events_server]
    {
        end.expect_reset();
    }
    exchange_messages(&mut kept, &mut kept_server);
    assert_eq!(["/events/", "/kept/"].map(|target| idle.get(target, "").status), [403, 200]);

    mesh.host.run("intention create --deny api web");
    kept.expect_reset();
    idle.expect_reset();
}

#[test]
fn the_rules_of_a_port_replace_those_of_its_service() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");
    let rules = mesh.host.directory.path().join("rules.json");

    for (port, prefix) in [(mesh.port, "/metrics"), (1, "/")] {
        std::fs::write(&rules, json!([{ "Action": "allow", "HTTP": { "PathPrefix": prefix } }]).to_string()).unwrap();
        mesh.host.run(&format!("intention create --permissions {} * web:{port}", rules.display()));
    }
    mesh.wait_for_status("/", 403);
    mesh.wait_for_status("/metrics", 200);
}

#[test]
fn an_undeclared_port_and_a_jwt_requirement_fail_closed() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");
    let undeclared = Instance::start(&mesh.host, start_echo_server(), "");
    let mut open = mesh.host.credential("api").reach(undeclared.address).unwrap();

    let allow_all = json!({ "Action": "allow", "HTTP": { "PathPrefix": "/" } });
    assert!(mesh.set_rules(&json!([allow_all])).contains("--http-port"));
    assert_reset(&mut open);
    assert!(mesh.host.credential("api").reach(undeclared.address).is_err());
    undeclared.proxy.wait_for_log("--http-port");
    mesh.wait_for_status("/", 200);

    let guest = json!({ "Providers": [{ "Name": "okta", "VerifyClaims": [{ "Path": ["role"], "Value": "guest" }] }] });
    let deny_guests = json!({ "Action": "deny", "HTTP": { "PathPrefix": "/admin" }, "JWT": guest });
    assert!(mesh.set_rules(&json!([deny_guests, allow_all])).contains("verifies no JWTs"));
    mesh.wait_for_status("/", 403);
    mesh.web.proxy.wait_for_log("mentions a JWT");
}
