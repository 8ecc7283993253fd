//! HTTP/1 bodies, and connections that close during a request. A client must observe what it would without a proxy.

use std::net::Shutdown;

use super::*;

#[test]
fn bodies_and_trailers_are_streamed_in_both_directions() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");
    let mut client = mesh.connect();

    let trailers = "Trailer: checksum, x-forwarded-client-cert\r\nTE: trailers\r\n";
    client.send(&format!("POST /manual HTTP/1.1\r\nHost: web\r\nTransfer-Encoding: chunked\r\n{trailers}\r\n"));
    let (_, mut server) = application.accept();
    server.send("HTTP/1.1 200 OK\r\nX-MiXed-Case: 1\r\nTrailer: total\r\nTransfer-Encoding: chunked\r\n\r\n");
    assert!(client.response().head.contains("X-MiXed-Case: 1\r\n"));

    for chunk in ["3\r\none\r\n", "3\r\ntwo\r\n"] {
        client.send(chunk);
        server.expect(chunk);
        server.send(chunk);
        client.expect(chunk);
    }

    client.send("0\r\nchecksum: 1\r\nx-forwarded-client-cert: URI=admin\r\n\r\n");
    server.expect("0\r\nchecksum: 1\r\n\r\n");
    server.send("0\r\ntotal: 2\r\n\r\n");
    client.expect("0\r\ntotal: 2\r\n\r\n");
}

#[test]
fn the_application_decides_whether_it_wants_an_upload() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");
    let too_large = "HTTP/1.1 413 Content Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

    let mut client = mesh.connect();
    client.send("PUT /manual HTTP/1.1\r\nHost: web\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n");
    let (_, mut server) = application.accept();
    server.send("HTTP/1.1 100 Continue\r\n\r\n");
    assert_eq!(client.response().status, 100);
    client.send("data");
    server.expect("data");

    // Closing a socket with unread data resets it, and the response must still arrive.
    let mut client = mesh.connect();
    client.send("PUT /manual HTTP/1.1\r\nHost: web\r\nContent-Length: 1000000000\r\n\r\n");
    let mut upload = client.0.get_ref().try_clone().unwrap();
    let uploading = thread::spawn(move || std::io::copy(&mut std::io::repeat(0).take(1_000_000_000), &mut upload));
    let (_, mut server) = application.accept();
    server.read_text(100_000);
    server.send(too_large);
    drop(server);

    assert_eq!(client.response().status, 413);
    uploading.join().unwrap().expect_err("the proxy accepted the rest of a rejected upload");
}

#[test]
fn the_end_of_either_connection_reaches_the_other_side() {
    let application = Application::start();
    let mesh = Mesh::start(application.address, "");
    let open = || {
        let mut client = mesh.connect();
        client.send_get("/manual", "");
        (client, application.accept().1)
    };

    // The proxy invents no status.
    let (mut client, server) = open();
    drop(server);
    client.expect_close();

    let (mut client, mut server) = open();
    server.send("HTTP/1.1 204 No Content\r\n\r\n");
    assert_eq!(client.response().status, 204);
    drop(server);
    client.expect_close();

    let (mut client, mut server) = open();
    server.send("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n");
    assert_eq!(client.response().status, 200);
    drop(server);
    client.expect("4\r\nhalf\r\n");
    client.expect_reset();

    let (mut client, mut server) = open();
    client.0.get_ref().shutdown(Shutdown::Write).unwrap();
    server.expect_close();
    server.send("HTTP/1.1 204 No Content\r\n\r\n");
    assert_eq!(client.response().status, 204);
    client.expect_close();
}
