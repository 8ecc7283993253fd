//! Connections that send garbage, stall, or present an untrusted client certificate.

use std::net::SocketAddr;

use carrack_tests::{
    raw::{Raw, send_request, status},
    tls::{Credential, Http2Outcome, probe_http_2},
};

use super::Target;

/// The start of a TLS handshake record that is never completed.
const HALF_A_HANDSHAKE: &[u8] = &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];

/// CVE-2021-37219 (Consul): the Raft port accepted any certificate from the same CA. This test also presents a mesh
/// leaf and a self-signed certificate to the Raft port.
#[test]
fn malformed_stalled_and_untrusted_connections_are_closed() {
    let mut target = Target::new();
    let server = target.server();
    let http = server.http;
    let https = server.https;
    let grpc = server.grpc;
    let raft = server.raft;

    // Open the stalled connections first, so that their timeouts elapse during the other checks.
    let slow_heads: Vec<Raw> = (0..20)
        .map(|_| {
            let mut connection = Raw::connect(http);
            connection.write("GET /v1/status/leader HTTP/1.1\r\nHo");
            connection
        })
        .collect();
    let mut slow_body = Raw::connect(http);
    let token = &target.cluster.token;
    slow_body.write(format!(
        "PUT /v1/carrack/sign HTTP/1.1\r\nHost: a\r\nX-Consul-Token: {token}\r\nContent-Length: 90\r\n\r\n{{\"Csr\""
    ));
    let half_handshakes: Vec<Raw> = [https, grpc, raft]
        .into_iter()
        .map(|address| {
            let mut connection = Raw::connect(address);
            connection.write(HALF_A_HANDSHAKE);
            connection
        })
        .collect();

    send_garbage(http, &[https, grpc, raft]);
    present_untrusted_certificates(&target, &[https, grpc], raft);

    for mut connection in slow_heads {
        let response = connection.read_to_end();
        assert!(response.is_empty() || status(&response) == 408, "{response}");
    }
    let response = slow_body.read_to_end();
    assert_eq!(status(&response), 408, "{response}");
    assert!(response.contains("the body did not arrive within"), "{response}");
    for mut connection in half_handshakes {
        connection.read_to_end();
    }
    target.assert_unharmed();
}

fn send_garbage(plain: SocketAddr, secured: &[SocketAddr]) {
    let random: Vec<u8> = (0..5000_u32).map(|number| number.wrapping_mul(0x9e37_79b9).to_le_bytes()[3]).collect();
    let inputs: [&[u8]; 6] = [
        &random,
        b"\x16\x03\x01\x40\x00\xff",
        b"SSH-2.0-nobody\r\n",
        b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
        b"\0",
        b"",
    ];

    for address in secured {
        for input in inputs {
            let response = Raw::connect(*address).write(input).finish().read_to_end();
            assert!(!response.contains("HTTP/1.1 200"), "{address}: {response}");
        }
    }
    for input in [&random, &HALF_A_HANDSHAKE.to_vec(), &b"GARBAGE\r\n\r\n".to_vec()] {
        let response = Raw::connect(plain).write(input).finish().read_to_end();
        assert!(response.is_empty() || status(&response) == 400, "{response}");
    }

    // One HTTP/2 connection starts with a PING instead of SETTINGS. The other announces an oversized frame.
    for frames in [&b"\0\0\x08\x06\0\0\0\0\0too late"[..], b"\xff\xff\xff\0\0\0\0\0\x01"] {
        let beginning = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", frames].concat();
        Raw::connect(plain).write(beginning).finish().read_to_end();
    }

    let many: Vec<String> = (0..200).map(|number| format!("x-{number}")).collect();
    let many: Vec<(&str, &str)> = many.iter().map(|name| (&**name, "a")).collect();
    let (found, response) = send_request(plain, "GET /v1/status/leader", &many, &[]);
    assert_eq!(found, 431, "{response}");

    let long = "a".repeat(100_000);
    let (found, response) = send_request(plain, "GET /v1/status/leader", &[("x-long", &long)], &[]);
    assert!([400, 431].contains(&found), "{response}");

    let (found, response) = send_request(plain, &format!("GET /v1/status/leader?{}", "a=b&".repeat(2500)), &[], &[]);
    assert_eq!(found, 400, "{response}");
    assert!(response.contains("the query has more than"), "{response}");
}

/// Checks that the Raft port rejects clients without a server certificate, and that the public ports accept them.
fn present_untrusted_certificates(target: &Target, public: &[SocketAddr], raft: SocketAddr) {
    let text = |field: &str| target.leaf[field].as_str().expect("the leaf response lacks a field");
    let leaf = Credential::from_pem(text("CertPEM"), text("PrivateKeyPEM"));
    let own = rcgen::generate_simple_self_signed(["a.server.dc1".to_owned()]).expect("failed to create a certificate");
    let own = Credential::from_pem(&own.cert.pem(), &own.signing_key.serialize_pem());

    for (client, credential) in [("no certificate", None), ("a leaf", Some(&leaf)), ("self-signed", Some(&own))] {
        let outcome = probe_http_2(raft, credential);
        assert!(matches!(outcome, Ok(Http2Outcome::Rejected(_))), "{client} on the Raft port: {outcome:?}");

        for address in public {
            let outcome = probe_http_2(*address, credential);
            assert!(matches!(outcome, Ok(Http2Outcome::Served)), "{client} on {address}: {outcome:?}");
        }
    }
}
