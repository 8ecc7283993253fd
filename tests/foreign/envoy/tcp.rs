//! `--protocol tcp`: Envoy connects to the program only after the agent has authorized the client.

use std::{
    io::{self, BufRead, BufReader, ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    thread,
};

use carrack_tests::{command::Carrack, ports::free_address, wait};

use super::{Mesh, serve};

const GREETING: &str = "220 confidential\n";

/// Sends [`GREETING`] first, and then echoes its input.
fn greeting_program() -> String {
    let program = serve(free_address(), |mut stream| {
        stream.write_all(GREETING.as_bytes()).ok()?;
        io::copy(&mut &*stream, &mut stream).ok().map(drop)
    });
    program.to_string()
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("failed to connect to Envoy");
    stream.set_read_timeout(Some(wait::DEFAULT_TIMEOUT)).expect("failed to set the read timeout");
    stream
}

/// Sends `input`, closes the sending side, and returns everything that arrives.
fn exchange(mut stream: &TcpStream, input: &[u8]) -> Vec<u8> {
    thread::scope(|scope| {
        // A denied client's write can fail. The callers check what it has read.
        scope.spawn(move || stream.write_all(input).and_then(|()| stream.shutdown(Shutdown::Write)));
        let mut output = Vec::new();
        if let Err(error) = stream.read_to_end(&mut output) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
        output
    })
}

#[test]
fn a_denied_client_reads_nothing_and_causes_no_connection_to_the_program() {
    let mesh = Mesh::form();
    let (web, inbound) = mesh.web(&greeting_program(), &["--protocol", "tcp"]);
    let (_api, [outbound]) = mesh.api([("web", &inbound)]);

    let silent = connect(outbound);
    web.wait_for_count("ssl.handshake", 1);
    assert_eq!(exchange(&connect(outbound), b"hello\n"), b"");
    assert_eq!(exchange(&silent, b""), b"");
    assert_eq!(web.count("cluster.local_program.upstream_cx_total"), Ok(0));

    mesh.run(&["intention", "create", "--allow", "api", "web"]);
    wait::until("the client to be allowed", || {
        let output = exchange(&connect(outbound), b"hello\n");
        wait::holds(output == format!("{GREETING}hello\n").as_bytes(), || format!("{output:?}"))
    });

    // 8 MiB is far more than Envoy buffers before it has connected to the program.
    let upload: Vec<u8> = (0..=250).cycle().take(8 << 20).collect();
    let output = exchange(&connect(outbound), &upload);
    assert!(
        output == [GREETING.as_bytes(), &upload].concat(),
        "the echo differs from the upload ({} bytes)",
        output.len()
    );
}

#[test]
fn the_insecure_flag_lets_the_program_speak_first() {
    let mesh = Mesh::form();
    mesh.run(&["intention", "create", "--allow", "api", "web"]);
    let (_web, inbound) = mesh.web(&greeting_program(), &["--protocol", "tcp", "--insecure-server-first"]);
    let (_api, [outbound]) = mesh.api([("web", &inbound)]);

    let mut line = String::new();
    BufReader::new(connect(outbound)).read_line(&mut line).expect("failed to read the program's greeting");
    assert_eq!(line, GREETING);
}

#[test]
fn bootstrap_prints_the_limit_of_tcp_mode_and_the_risk_of_the_flag() {
    let bootstrap = |flags: &[&str]| Carrack::new([&["envoy", "bootstrap", "web"], flags].concat()).run();
    let errors = bootstrap(&["--protocol", "tcp"]).errors;
    assert!(errors.contains("server speaks first") && errors.contains("`carrack proxy`"), "{errors}");

    let errors = bootstrap(&["--protocol", "tcp", "--insecure-server-first"]).errors;
    assert!(errors.contains("lets a denied client read"), "{errors}");
    assert_eq!(bootstrap(&[]).errors, "");

    let refused = bootstrap(&["--insecure-server-first"]);
    assert!(refused.code == Some(2) && refused.errors.contains("add --protocol tcp"), "{refused:?}");
}
