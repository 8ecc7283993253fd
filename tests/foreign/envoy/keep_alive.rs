//! When Envoy closes the connection of an HTTP client that wants to reuse it.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use carrack_tests::{ports::free_address, wait};

use super::{Mesh, serve, wait_for_status};

/// Serves HTTP with keep-alive, and responds with `name`. The path `/busy` gets status 503.
pub(crate) fn keep_alive_program(name: &'static str) -> SocketAddr {
    serve(free_address(), move |mut stream| {
        let mut reader = BufReader::new(stream);
        loop {
            let head = read_head(&mut reader).ok()?;
            let status = if head[0].contains("/busy") { "503 Service Unavailable" } else { "200 OK" };
            let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{name}", name.len());
            stream.write_all(response.as_bytes()).ok()?;
        }
    })
}

/// Reads the first line and the headers of a message, in lowercase.
fn read_head(reader: impl BufRead) -> io::Result<Vec<String>> {
    let mut head = Vec::new();
    for line in reader.lines() {
        let line = line?;
        if line.is_empty() && !head.is_empty() {
            return Ok(head);
        }
        head.push(line.to_lowercase());
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: String,
    closes_connection: bool,
}

/// An HTTP/1.1 client that reuses its connection until the server closes it or a request fails. It never retries.
pub(crate) struct PooledClient {
    address: SocketAddr,
    timeout: Duration,
    connection: Option<BufReader<TcpStream>>,
}

impl PooledClient {
    pub(crate) const fn new(address: SocketAddr, timeout: Duration) -> Self {
        Self { address, timeout, connection: None }
    }

    /// Each of the extra `headers` ends with CRLF.
    pub(crate) fn get(&mut self, path: &str, headers: &str) -> io::Result<Response> {
        let mut connection = match self.connection.take() {
            Some(open) => open,
            None => BufReader::new(TcpStream::connect(self.address)?),
        };
        connection.get_ref().set_read_timeout(Some(self.timeout))?;
        connection.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nhost: web\r\n{headers}\r\n").as_bytes())?;

        let head = read_head(&mut connection)?;
        let status = head[0].split(' ').nth(1).unwrap_or_default().parse().map_err(io::Error::other)?;
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
        let mut body = vec![0; length.parse().map_err(io::Error::other)?];
        connection.read_exact(&mut body)?;

        let closes_connection = head.iter().any(|line| line == "connection: close");
        if !closes_connection {
            self.connection = Some(connection);
        }
        Ok(Response { status, body: String::from_utf8_lossy(&body).into(), closes_connection })
    }
}

/// Sends a request on a new connection. Returns the status, and whether the response closes the connection.
fn outcome(address: SocketAddr, path: &str, headers: &str) -> (u16, bool) {
    let response = PooledClient::new(address, wait::DEFAULT_TIMEOUT).get(path, headers).expect("a request failed");
    (response.status, response.closes_connection)
}

#[test]
fn envoy_closes_a_connection_after_a_503_or_at_its_maximum_age() {
    const TLS_UPGRADE: &str = "connection: upgrade\r\nupgrade: TLS/1.2\r\n";

    let mut mesh = Mesh::form();
    mesh.run(&["intention", "create", "--allow", "api", "web"]);
    let program = keep_alive_program("web").to_string();
    let webs = [
        mesh.web(&program, &[]),
        mesh.web(&free_address().to_string(), &[]),
        mesh.web(&program, &["--http-connection-age=200ms", "--ignore-tls-upgrade"]),
    ];
    let (_api, [plain, dead, with_flags]) = mesh.api([("web", &webs[0].1), ("web", &webs[1].1), ("web", &webs[2].1)]);
    for (address, status) in [(plain, 200), (dead, 503), (with_flags, 200)] {
        wait_for_status(address, status);
    }

    assert_eq!(outcome(plain, "/", ""), (200, false));
    assert_eq!(outcome(plain, "/busy", ""), (503, true));
    assert_eq!(outcome(dead, "/", ""), (503, true));
    assert_eq!(outcome(dead, "/", "content-type: application/grpc\r\n"), (200, true));

    assert_eq!(outcome(plain, "/", TLS_UPGRADE).0, 403);
    assert_eq!(outcome(with_flags, "/", TLS_UPGRADE).0, 200);

    let mut client = PooledClient::new(with_flags, wait::DEFAULT_TIMEOUT);
    wait::until("the connection to reach its maximum age", || {
        let response = client.get("/", "").expect("Envoy closed a connection without notice");
        wait::holds(response.status == 200 && response.closes_connection, || format!("{response:?}"))
    });

    let mut client = PooledClient::new(plain, wait::DEFAULT_TIMEOUT);
    assert_eq!(client.get("/", "").unwrap().status, 200);
    let roots = mesh.cluster.client().read("/v1/connect/ca/roots").unwrap();
    let api_id = format!("spiffe://{}/ns/default/dc/dc1/svc/api", roots["TrustDomain"].as_str().unwrap());
    mesh.run(&["leaf", "revoke", "--spiffe-id", &api_id]);
    for status in [403, 200] {
        wait::until("a revoked client to reconnect with its new certificate", || {
            let response = client.get("/", "").map_err(|error| error.to_string())?;
            wait::holds(response.status == status, || format!("{response:?}"))
        });
    }

    mesh.agent.kill();
    assert_eq!(outcome(plain, "/", ""), (503, true));
}
