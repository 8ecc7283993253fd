//! Idle client connections must not use up the file descriptors that storage and peer connections need.

use std::{
    io::ErrorKind,
    net::{SocketAddr, TcpStream},
    time::SystemTime,
};

use carrack_base::open_files::OpenFileLimit;
use carrack_tests::{
    cluster::Cluster,
    csr::{CsrKey, San},
    grpc::Signer,
    server::{Server, Start},
    wait,
};

/// The server's open file limit, well below `IDLE`.
const OPEN_FILES: usize = 256;
/// Number of idle, unauthenticated connections that the test opens.
const IDLE: usize = 400;

/// CVE-2020-7219 (Consul): the number of connections was unlimited.
#[test]
fn a_server_at_its_connection_limit_keeps_issuing() {
    let mut cluster = Cluster::form(3);
    let limited = &mut cluster.servers[0];
    limited.stop();
    limited.open_files_max = Some(OPEN_FILES);
    limited.start(Start::Again);
    limited.wait_until_ready();
    cluster.wait_until_caught_up();

    let limited = &cluster.servers[0];
    let status = limited.status(&cluster.token).expect("the server did not respond to the status request");
    let id = format!(
        "spiffe://{}/ns/default/dc/dc1/svc/web",
        status["TrustDomain"].as_str().expect("the status has no trust domain")
    );

    // The usual soft limit of 1,024 is too low for these connections together with those of other tests.
    OpenFileLimit::raise();
    let idle: Vec<TcpStream> = (0..IDLE).map(|_| connect(limited.http)).collect();
    wait::until("the HTTP port to reach its connection limit", || {
        let open = idle.iter().filter(|stream| is_open(stream)).count();
        wait::holds(open > 0 && open < OPEN_FILES, || format!("{open} connections are open"))
    });

    let full_at = written_at(limited);
    let signer = wait::until("the gRPC port to respond", || Signer::of(limited).map_err(|error| format!("{error:#}")));
    wait::until("the server to write a file while at its connection limit", || {
        let signed = signer.sign(&cluster.token, &CsrKey::generate().request(&[San::Uri(&id)]));
        signed.map_err(|status| status.to_string())?;
        wait::holds(written_at(limited) > full_at, || "the high-water file has not been rewritten".into())
    });
    assert!(idle.iter().any(is_open), "all idle connections closed before the check finished");
    drop(idle);

    let metrics = wait::until("the HTTP port to respond again", || limited.client().send("GET", "/metrics", None));
    // No client presented a token, so the server evicted the oldest connections to accept new ones.
    let refused = "reason=\"made_room\"";
    assert!(metrics.body.lines().any(|line| line.contains(refused) && !line.ends_with(" 0")), "{}", metrics.body);
    assert!(!limited.log().contains("Too many open files"), "{}", limited.log_tail());
    assert!(cluster.servers[0].exit_status().is_none(), "{}", cluster.servers[0].log_tail());
    cluster.issuance_logs();
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap_or_else(|error| panic!("{address}: {error}"));
    stream.set_nonblocking(true).expect("failed to make the socket non-blocking");
    stream
}

/// Returns whether the server still keeps the connection open.
fn is_open(stream: &TcpStream) -> bool {
    stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Returns the modification time of the high-water file, which a busy server rewrites about once per second.
fn written_at(server: &Server) -> SystemTime {
    let file = server.data_directory().join("snapshots/high-water");
    let written = file.metadata().and_then(|metadata| metadata.modified());
    written.unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}
