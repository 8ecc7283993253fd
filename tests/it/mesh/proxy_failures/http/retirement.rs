//! When the proxy makes a keep-alive client reconnect.

use rustix::process::Signal;

use super::*;

/// Sends requests until a response closes the connection, and returns that response.
#[track_caller]
fn wait_until_retired(mut client: Wire) -> Response {
    let last = wait::until("a response that closes the connection", || {
        let response = client.get("/", "");
        if response.closes_connection() {
            return Ok(response);
        }

        assert_eq!(response.status, 200);
        Err(response.head)
    });

    client.expect_close();
    last
}

#[test]
fn a_draining_proxy_finishes_each_request_and_closes_each_connection() {
    let application = Application::start();
    let mut mesh = Mesh::start(application.address, "--drain-timeout 1h --http-connection-age 0s");
    let (mut websocket, mut websocket_server) = upgrade(&mesh, &application, "/manual", "websocket");
    let mut idle = mesh.connect();
    assert!(!idle.get("/", "").closes_connection());

    let mut busy = mesh.connect();
    busy.send_get("/manual", "");
    let (_, mut server) = application.accept();

    mesh.web.proxy.signal(Signal::TERM);
    idle.expect_close();
    server.send("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
    assert!(busy.response().closes_connection());
    busy.expect_close();

    exchange_messages(&mut websocket, &mut websocket_server);
    drop((idle, busy, websocket, websocket_server));
    mesh.web.proxy.wait_for_successful_exit();
}

#[test]
fn a_connection_is_retired_at_its_maximum_age() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "--http-connection-age 500ms");

    assert_eq!(wait_until_retired(mesh.connect()).status, 200);
}

#[test]
fn an_old_connection_stays_while_the_proxy_can_accept_no_new_one() {
    let application = Application::start();
    let mut mesh = Mesh::start(application.address, "--http-connection-age 1ms");
    let mut client = mesh.connect();
    client.send_get("/manual", "");
    let (_, mut server) = application.accept();

    mesh.host.agent.kill();
    mesh.web.wait_for_health([200, 200, 503]);
    server.send("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
    assert!(!client.response().closes_connection());
}

#[test]
fn a_connection_is_retired_after_a_deregistration() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "--register --http-connection-age 0s");
    mesh.web.wait_for_health([200, 200, 200]);
    let mut client = mesh.connect();
    assert!(!client.get("/", "").closes_connection());

    mesh.host.run(&format!("proxy --deregister --socket {}", mesh.host.socket.display()));
    assert_eq!(wait_until_retired(client).status, 200);
}

#[test]
fn a_connection_is_retired_while_the_check_is_critical() {
    let application = Application::start();
    let check = format!("--register --check http://{}/manual --http-connection-age 0s", application.address);
    let mesh = Mesh::start(application.address, &check);
    let answer_check = |status| application.accept().1.send(&format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n"));

    answer_check("200 OK");
    mesh.web.wait_for_health([200, 200, 200]);
    let client = mesh.connect();

    answer_check("500 Internal Server Error");
    assert_eq!(wait_until_retired(client).status, 200);
}

#[test]
#[ignore = "run by .ci/full slow"]
fn the_last_rules_apply_for_a_while_without_the_agent() {
    let application = Application::start();
    let mut mesh = Mesh::start(application.address, "--http-connection-age 0s");
    mesh.allow_only(&["/manual"]);
    mesh.wait_for_status("/", 403);
    let [mut idle, mut busy] = [(); 2].map(|()| mesh.connect());
    assert_eq!([&mut idle, &mut busy].map(|client| client.get("/", "").status), [403, 403]);

    mesh.host.agent.kill();
    assert_eq!(busy.get("/", "").status, 403);
    busy.send_get("/manual", "");
    let (_, mut server) = application.accept();

    idle.expect_close();
    server.send("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
    assert!(busy.response().closes_connection());
    busy.expect_close();
}

#[test]
#[ignore = "run by .ci/full slow"]
fn incomplete_headers_time_out_but_an_idle_connection_does_not() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");
    let mut idle = mesh.connect();
    assert_eq!(idle.get("/", "").status, 200);

    let mut slow = mesh.connect();
    slow.send("GET / HTTP/1.1\r\n");
    slow.expect_reset();

    assert_eq!(idle.get("/", "").status, 200);
}
