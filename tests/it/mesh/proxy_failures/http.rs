//! A port that `--http-port` declares. The tests write the bytes of both the client and the application. This file has
//! the fixtures.

mod authorization;
mod http2;
mod retirement;
mod streaming;

use std::{sync::mpsc, thread};

use carrack_tests::http::Http;
use serde_json::{Value, json};

use super::*;

const API: &str = "spiffe://ours.test/ns/default/dc/dc1/svc/api";
/// The application leaves a connection to the test once a request's target contains this word.
const MANUAL: &str = "manual";

/// The proxy of `web` with a declared port, and the proxy through which `api` reaches it.
struct Mesh {
    host: Host,
    web: Instance,
    port: u16,
    upstream: SocketAddr,
    _api: Proxy,
}

impl Mesh {
    fn start(application: SocketAddr, flags: &str) -> Self {
        let host = Host::form();
        let port = application.port();
        let web = Instance::start(&host, application, &format!("--http-port {port} {flags}"));

        let upstream = free_address();
        let api = host.proxy("api", &format!("--upstream web={upstream}@{}", web.address));
        Self { host, web, port, upstream, _api: api }
    }

    fn connect(&self) -> Wire {
        Wire(BufReader::new(connect(self.upstream)))
    }

    /// Replaces the intention from `api` to `web`, and returns the command's warnings.
    #[track_caller]
    fn set_rules(&self, permissions: &Value) -> String {
        let file = self.host.directory.path().join("rules.json");
        std::fs::write(&file, permissions.to_string()).expect("failed to write the rules");

        let file = file.display().to_string();
        let result = self.host.cluster.carrack(&["intention", "create", "--permissions", &file, "api", "web"]);
        assert_eq!(result.code, Some(0), "{}", result.errors);
        result.errors
    }

    /// Allows only these path prefixes. The proxy applies them a moment later.
    #[track_caller]
    fn allow_only(&self, prefixes: &[&str]) {
        self.set_rules(
            &prefixes.iter().map(|prefix| json!({ "Action": "allow", "HTTP": { "PathPrefix": prefix } })).collect(),
        );
    }

    #[track_caller]
    fn wait_for_status(&self, target: &str, expected: u16) {
        wait::until(&format!("{target} to get the status {expected}"), || {
            let response = Http::new(self.upstream).send("GET", target, None)?;
            wait::holds(response.status == expected, || format!("{}\n{}", response.status, self.web.proxy.log()))
        });
    }

    /// Returns the number of requests from `api` with these labels.
    fn requests(&self, outcome: &str, status: u16, grpc_status: &str) -> u64 {
        let series = format!(
            r#"carrack_proxy_requests_total{{peer="{API}",port="{}",outcome="{outcome}",status="{status}",grpc_status="{grpc_status}"}} "#,
            self.port
        );

        let metrics = self.web.get("/metrics");
        let value = metrics.lines().find_map(|line| line.strip_prefix(&series)).unwrap_or("0");
        value.parse().expect("the counter is not a number")
    }
}

/// An HTTP/1 server that responds to each request with that request's line and headers.
struct Application {
    address: SocketAddr,
    manual_requests: mpsc::Receiver<(String, Wire)>,
}

impl Application {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind a free port");
        let address = listener.local_addr().expect("failed to get the listener's address");
        let (sender, manual_requests) = mpsc::sync_channel(16);

        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let sender = sender.clone();
                thread::spawn(move || Self::serve(stream, &sender));
            }
        });
        Self { address, manual_requests }
    }

    fn serve(stream: TcpStream, manual_requests: &mpsc::SyncSender<(String, Wire)>) -> Option<()> {
        stream.set_read_timeout(Some(READ_TIMEOUT)).ok()?;
        let mut wire = Wire(BufReader::new(stream));

        loop {
            let head = wire.try_head()?;
            if head.lines().next()?.contains(MANUAL) {
                return manual_requests.send((head, wire)).ok();
            }

            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{head}", head.len());
            wire.0.get_mut().write_all(response.as_bytes()).ok()?;
        }
    }

    /// Returns the head of the next request for [`MANUAL`], and its connection.
    #[track_caller]
    fn accept(&self) -> (String, Wire) {
        self.manual_requests.recv_timeout(READ_TIMEOUT).expect("the application received no request")
    }
}

/// One end of an HTTP/1 connection.
struct Wire(BufReader<TcpStream>);

#[derive(Debug)]
struct Response {
    status: u16,
    head: String,
    body: String,
}

impl Response {
    fn closes_connection(&self) -> bool {
        self.head.to_lowercase().contains("connection: close\r\n")
    }
}

impl Wire {
    #[track_caller]
    fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).expect("failed to send");
    }

    /// Each of the extra `headers` ends with CRLF.
    #[track_caller]
    fn send_get(&mut self, target: &str, headers: &str) {
        self.send(&format!("GET {target} HTTP/1.1\r\nHost: web\r\n{headers}\r\n"));
    }

    #[track_caller]
    fn get(&mut self, target: &str, headers: &str) -> Response {
        self.send_get(target, headers);
        self.response()
    }

    fn try_head(&mut self) -> Option<String> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            self.0.read_line(&mut head).ok().filter(|count| *count > 0)?;
        }
        Some(head)
    }

    /// Reads a response's head, and its body if that has a length.
    #[track_caller]
    fn response(&mut self) -> Response {
        let head = self.try_head().expect("the connection ended without a response");
        let status = head["HTTP/1.1 ".len()..][..3].parse().expect("the response has no status");
        let length = head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());

        let body = self.read_text(length.unwrap_or(0));
        Response { status, head, body }
    }

    #[track_caller]
    fn read_text(&mut self, length: usize) -> String {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).expect("failed to receive");
        String::from_utf8(bytes).expect("the data is not UTF-8")
    }

    #[track_caller]
    fn expect(&mut self, text: &str) {
        assert_eq!(self.read_text(text.len()), text);
    }

    #[track_caller]
    fn expect_close(&mut self) {
        assert_eq!(self.0.read(&mut [0]).map_err(|error| error.kind()), Ok(0));
    }

    #[track_caller]
    fn expect_reset(&mut self) {
        assert_reset(&mut self.0);
    }
}

/// Opens a connection whose request for `target` the application has upgraded to `protocol`. Returns both ends.
#[track_caller]
fn upgrade(mesh: &Mesh, application: &Application, target: &str, protocol: &str) -> (Wire, Wire) {
    let headers = format!("Connection: Upgrade\r\nUpgrade: {protocol}\r\n");
    let mut client = mesh.connect();
    client.send_get(target, &headers);

    // The first message shares a packet with the response, so the proxy must recover it from hyper's buffer.
    let (head, mut server) = application.accept();
    assert!(head.contains(&format!("Upgrade: {protocol}\r\n")), "{head}");
    server.send(&format!("HTTP/1.1 101 Switching Protocols\r\n{headers}\r\nfirst"));

    assert_eq!(client.response().status, 101);
    client.expect("first");
    exchange_messages(&mut client, &mut server);
    (client, server)
}

#[track_caller]
fn exchange_messages(client: &mut Wire, server: &mut Wire) {
    client.send("ping");
    server.expect("ping");
    server.send("pong");
    client.expect("pong");
}
