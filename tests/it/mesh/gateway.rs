//! `carrack gateway` with raw TCP clients and destinations: routing, refusals, reloads and shutdown.

use std::{
    fs,
    io::{self, ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use carrack_tests::{
    command::Carrack,
    http::Http,
    ports::free_address,
    proxy::{Proxy, client_hello},
    wait,
};
use rustix::process::Signal;
use tempfile::TempDir;

const UNRECOGNIZED_NAME: &[u8] = &[21, 3, 3, 0, 2, 2, 112];

struct Gateway {
    process: Proxy,
    address: SocketAddr,
    monitoring: Http,
    directory: TempDir,
}

impl Gateway {
    fn start(address: SocketAddr, routes: &str) -> Self {
        let directory = tempfile::tempdir().expect("failed to create a directory");
        let metrics = free_address();
        let file = directory.path().join("routes.toml");
        fs::write(&file, format!("\u{feff}[routes]\r\n{routes}\r\n")).expect("failed to write the routes");

        let process = Proxy::start_gateway(address, &file, &["--listen-metrics", &metrics.to_string()]);
        Self { process, address, monitoring: Http::new(metrics), directory }
    }

    fn write_routes(&self, text: &str) {
        fs::write(self.directory.path().join("routes.toml"), text).expect("failed to write the routes");
    }

    fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).expect("failed to connect to the gateway");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("failed to set the read timeout");
        stream.set_nodelay(true).expect("failed to set TCP_NODELAY");
        stream.write_all(bytes).expect("failed to write to the gateway");
        stream
    }

    /// Returns the first byte of the response to a ClientHello, which identifies a [`destination`].
    fn reach(&self, name: &str) -> Result<u8, ErrorKind> {
        read_byte(&self.send(&client_hello(name)))
    }

    #[track_caller]
    fn wait_for_metric(&self, line: &str) {
        wait::until(line, || {
            let text = self.monitoring.send("GET", "/metrics", None)?.body;
            wait::holds(text.lines().any(|sample| sample.strip_prefix("carrack_gateway_") == Some(line)), || {
                text.clone()
            })
        });
    }
}

fn read_byte(mut stream: &TcpStream) -> Result<u8, ErrorKind> {
    let mut byte = [0];
    stream.read_exact(&mut byte).map(|()| byte[0]).map_err(|error| error.kind())
}

/// Starts a server that sends `id`, and then echoes everything. After a half-close, it sends `id` again.
fn destination(id: u8) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind a port");
    let address = listener.local_addr().expect("the listener has no address");

    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || {
                (&stream).write_all(&[id])?;
                io::copy(&mut &stream, &mut &stream)?;
                (&stream).write_all(&[id])
            });
        }
    });
    address
}

/// Reads a [`destination`]'s response to `hello`, and exchanges one more byte, as a TLS client would.
fn continue_handshake(stream: &mut TcpStream, hello: &[u8]) {
    stream.read_exact(&mut vec![0; 1 + hello.len()]).expect("the destination did not respond");
    stream.write_all(b"f").expect("failed to write to the gateway");
    assert_eq!(read_byte(stream), Ok(b'f'));
}

#[test]
fn a_hello_in_pieces_is_routed_unchanged_and_a_half_close_is_forwarded() {
    let routes = format!("'web.dc1.test' = '{}'\n'*.dc1.test' = ['{}']", destination(1), destination(2));
    let gateway = Gateway::start(free_address(), &routes);
    assert_eq!(["WEB.dc1.test", "db.team.dc1.test"].map(|name| gateway.reach(name)), [Ok(1), Ok(2)]);

    let hello = client_hello("web.dc1.test");
    let record = |part: &[u8]| [&[22, 3, 1, 0, u8::try_from(part.len()).unwrap()], part].concat();
    let sent = [hello[5..].chunks(50).flat_map(record).collect(), b"\x17\x03\x03\0\x05early".to_vec()].concat();

    let mut stream = gateway.send(&[]);
    let mut received = Vec::new();
    sent.chunks(23).for_each(|piece| stream.write_all(piece).unwrap());
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_end(&mut received).unwrap();

    assert_eq!(received, [&[1], &sent[..], &[1]].concat());
    gateway.wait_for_metric(r#"connections_total{route="web.dc1.test"} 2"#);
    gateway.wait_for_metric(r#"open_connections{route="web.dc1.test"} 0"#);
}

#[test]
fn unknown_names_other_protocols_and_slow_clients_are_refused_and_counted() {
    let gateway = Gateway::start(
        free_address(),
        &format!("'up.test' = '{}'\n'down.test' = '{}'", destination(1), free_address()),
    );
    let slow = gateway.send(&client_hello("up.test")[..100]);

    for name in ["localhost", "127.0.0.1"] {
        let mut response = Vec::new();
        gateway.send(&client_hello(name)).read_to_end(&mut response).unwrap();
        assert_eq!(response, UNRECOGNIZED_NAME, "{name}");
    }

    drop(gateway.send(&[]));
    let results = [read_byte(&gateway.send(b"GET / HTTP/1.1\r\n\r\n")), gateway.reach("down.test"), read_byte(&slow)];
    assert_eq!(results, [Err(ErrorKind::ConnectionReset); 3]);

    for reason in ["unknown_name", "missing_name", "closed", "not_tls", "unreachable", "slow"] {
        gateway.wait_for_metric(&format!(r#"refused_connections_total{{reason="{reason}"}} 1"#));
    }
    gateway.process.wait_for_log("no route for localhost");
    assert_eq!(gateway.reach("up.test"), Ok(1));
}

#[test]
fn a_routing_loop_passes_through_each_gateway_once() {
    let addresses = [(); 4].map(|()| free_address());
    let routes = format!("'*.test' = {:?}", addresses.map(|address| address.to_string()));
    let gateways = addresses.map(|address| Gateway::start(address, &routes));

    assert_eq!(gateways[0].reach("web.test"), Err(ErrorKind::ConnectionReset));
    for gateway in &gateways {
        gateway.wait_for_metric(r#"refused_connections_total{reason="unreachable"} 1"#);
        gateway.process.wait_for_log("for a loop");
    }
}

#[test]
fn a_gateway_that_is_dead_hung_or_lacks_the_route_is_skipped() {
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    let without_route = Gateway::start(free_address(), "");
    let addresses = [free_address(), hung.local_addr().unwrap(), without_route.address, destination(1)];
    let gateway =
        Gateway::start(free_address(), &format!("'*.test' = {:?}", addresses.map(|address| address.to_string())));

    assert_eq!([(); 8].map(|()| gateway.reach("web.test")), [Ok(1); 8]);
    assert!(!gateway.process.log().contains(&without_route.address.to_string()), "one name marked a gateway as down");
}

#[test]
fn routes_are_reloaded_and_open_connections_outlast_a_reload_and_a_stop() {
    let gateway = Gateway::start(free_address(), &format!("'a.test' = '{}'", destination(1)));
    let hello = client_hello("a.test");
    let mut open = gateway.send(&hello);
    continue_handshake(&mut open, &hello);

    gateway.write_routes("[routes]\n'a.test' = 'no port'");
    gateway.wait_for_metric("routes_outdated 1");
    assert_eq!(gateway.reach("a.test"), Ok(1));

    let file = gateway.directory.path().join("routes.toml").display().to_string();
    let validated = Carrack::new(["gateway", "--validate", "--routes", &file]).run();
    assert!(validated.code == Some(1) && validated.errors.contains("`a.test`"), "{}", validated.errors);

    gateway.write_routes(&format!("[routes]\n'b.test' = '{}'", destination(2)));
    gateway.process.signal(Signal::HUP);
    gateway.wait_for_metric("routes_outdated 0");

    // The gateway updates the metric before it replaces the routes.
    wait::until("the new routes to apply", || {
        let reached = ["a.test", "b.test"].map(|name| gateway.reach(name));
        wait::holds(reached == [Ok(UNRECOGNIZED_NAME[0]), Ok(2)], || format!("{reached:?}"))
    });

    let readiness = || gateway.monitoring.send("GET", "/readyz", None).map(|response| response.status);
    assert_eq!(readiness(), Ok(200));
    gateway.process.signal(Signal::TERM);
    wait::until("the listener to close", || wait::holds(TcpStream::connect(gateway.address).is_err(), String::new));
    assert_eq!(readiness(), Ok(503));

    open.write_all(b"x").unwrap();
    assert_eq!(read_byte(&open), Ok(b'x'));

    drop(open);
    wait::until("the gateway to exit", || wait::holds(readiness().is_err(), String::new));
}

#[test]
fn an_empty_route_refuses_only_its_own_name() {
    let gateway = Gateway::start(free_address(), &format!("'web.test' = []\n'*.test' = '{}'", destination(1)));

    assert_eq!(gateway.reach("web.test"), Err(ErrorKind::ConnectionReset));
    assert_eq!(gateway.reach("db.test"), Ok(1));
    gateway.process.wait_for_log("the route for web.test has no addresses");
}

#[test]
fn stalled_clients_and_dead_half_closed_peers_are_dropped_but_live_peers_stay() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let gateway = Gateway::start(free_address(), &format!("'a.test' = '{}'", listener.local_addr().unwrap()));
    let open = |second_flight: &[u8]| {
        let mut hello = client_hello("a.test");
        let mut client = gateway.send(&hello);
        let (mut server, _) = listener.accept().unwrap();
        server.read_exact(&mut hello).unwrap();
        server.write_all(b"s").unwrap();

        assert_eq!(read_byte(&client), Ok(b's'));
        client.write_all(second_flight).unwrap();
        (client, server)
    };

    let (idle_client, idle_server) = open(b"f");
    let (half_closed_client, half_closed_server) = open(b"f");
    half_closed_client.shutdown(Shutdown::Write).unwrap();

    // Closing a socket that has unread data sends a reset, which here follows the half-close.
    let (abandoned_client, dead_server) = open(b"f");
    dead_server.peek(&mut [0]).unwrap();
    dead_server.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_byte(&abandoned_client), Err(ErrorKind::UnexpectedEof));
    drop(dead_server);

    let (stalled_client, _stalled_server) = open(b"");
    assert_eq!(read_byte(&stalled_client), Err(ErrorKind::ConnectionReset));
    gateway.wait_for_metric(r#"refused_connections_total{reason="stalled"} 1"#);
    gateway.wait_for_metric(r#"open_connections{route="a.test"} 2"#);

    for (client, mut server) in [(idle_client, idle_server), (half_closed_client, half_closed_server)] {
        server.write_all(b"x").unwrap();
        assert_eq!(read_byte(&client), Ok(b'x'));
    }
}
