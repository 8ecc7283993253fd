//! Clients that connect and then do nothing: they take no file descriptor that the store or another server needs.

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

/// What the process may have open: far fewer than connections come.
const OPEN_FILES: usize = 256;
/// Connections without a token.
const IDLE: usize = 400;

/// CVE-2020-7219 (Consul): connections without a bound.
#[test]
fn a_server_whose_clients_take_every_connection_goes_on_issuing() {
    let mut cluster = Cluster::form(3);
    let limited = &mut cluster.servers[0];
    limited.stop();
    limited.open_files_max = Some(OPEN_FILES);
    limited.start(Start::Again);
    limited.wait_until_ready();
    cluster.wait_until_caught_up();
    let limited = &cluster.servers[0];
    let status = limited.status(&cluster.token).expect("it answers");
    let id = format!("spiffe://{}/ns/default/dc/dc1/svc/web", status["TrustDomain"].as_str().expect("it has one"));

    // The usual soft limit of 1,024 is too low for these connections together with those of other tests.
    OpenFileLimit::raise();
    let idle: Vec<TcpStream> = (0..IDLE).map(|_| connect(limited.http)).collect();
    wait::until("the port to be full", || {
        let open = idle.iter().filter(|stream| is_open(stream)).count();
        wait::holds(open > 0 && open < OPEN_FILES, || format!("{open} connections are open"))
    });
    let full_at = written_at(limited);
    let signer = wait::until("its other ports to answer", || Signer::of(limited).map_err(|error| format!("{error:#}")));
    wait::until("files to be written meanwhile", || {
        let signed = signer.sign(&cluster.token, &CsrKey::make().request(&[San::Uri(&id)]));
        signed.map_err(|status| status.to_string())?;
        wait::holds(written_at(limited) > full_at, || "the high-water file is as old as before".into())
    });
    assert!(idle.iter().any(is_open), "the clients were there all the while");
    drop(idle);

    let metrics = wait::until("its HTTP port to answer again", || limited.client().send("GET", "/metrics", None));
    // No client had shown a token: the oldest connections made room for the next.
    let refused = "reason=\"made_room\"";
    assert!(metrics.body.lines().any(|line| line.contains(refused) && !line.ends_with(" 0")), "{}", metrics.body);
    assert!(!limited.log().contains("Too many open files"), "{}", limited.log_tail());
    assert!(cluster.servers[0].ended().is_none(), "{}", cluster.servers[0].log_tail());
    cluster.issuance_logs();
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap_or_else(|error| panic!("{address}: {error}"));
    stream.set_nonblocking(true).expect("it can be asked without waiting");
    stream
}

/// Whether the server has not closed it.
fn is_open(stream: &TcpStream) -> bool {
    stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// When the server made a file last that it writes about every second while it has something to keep.
fn written_at(server: &Server) -> SystemTime {
    let file = server.data_directory().join("snapshots/high-water");
    let written = file.metadata().and_then(|metadata| metadata.modified());
    written.unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}
