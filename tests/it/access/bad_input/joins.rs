//! Join attempts without a valid token neither accumulate in the server's memory nor block other requests. A joining
//! server sends its secret only to a server that matches the token's pinned CA.

use std::{
    io::Read,
    net::{SocketAddr, TcpListener},
    sync::mpsc,
    thread,
    time::Duration,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{
    key::KeyKind,
    x509::request::{RequestedName, build_csr},
};
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    tls::client::ServerRoots,
};
use carrack_proto::{
    agent::{self, agents_client::AgentsClient},
    server::{self, cluster_client::ClusterClient},
};
use carrack_tests::{command::Carrack, grpc::channel_to, http::runtime, tls::start_impostor};
use serde_json::{Value, json};
use tokio::task::{JoinSet, block_in_place};
use tonic::Code;

use super::Target;

/// Number of concurrent clients without a valid token. Each makes `TRIES` attempts.
const CLIENTS: usize = 32;
const TRIES: usize = 25;
/// Payload size of each join request, just below the message size limit.
const PAYLOAD_BYTES: usize = 60 * 1024;
/// Limit on the server's memory growth. Retaining the payloads of 800 join requests would take about 50 MiB.
const GROWTH_MIB_MAX: u64 = 40;

fn resident_mib(process: u32) -> u64 {
    let status =
        std::fs::read_to_string(format!("/proc/{process}/status")).expect("failed to read the server's /proc status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the /proc status has no VmRSS line");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("VmRSS is not a number") / 1024
}

/// CVE-2024-8185, CVE-2026-5807 (Vault): unauthenticated clients could exhaust memory with join requests, or occupy the
/// only slot for an operation.
#[test]
fn unauthenticated_joins_neither_grow_memory_nor_block_operators() {
    let mut target = Target::new();
    let address = target.server().grpc.to_string();
    let process = target.server().process_id();
    let roots = target.server().data_directory().join("server-ca.pem");
    let roots = std::fs::read_to_string(roots).expect("failed to read server-ca.pem");
    let before = resident_mib(process);
    let key = AwsLcKeyFactory.generate(KeyKind::EcP256).expect("failed to generate a key");
    let signer = AwsLcKeyFactory.signer(&key).expect("failed to create a signer for the key");
    let csr = build_csr(&*signer, &RequestedName::Server).expect("failed to build a server CSR");
    let csr = csr.as_bytes().to_vec();

    runtime().block_on(async {
        let mut clients = JoinSet::new();
        for number in 0..CLIENTS {
            let roots = ServerRoots::from_pem(&roots).expect("failed to parse server-ca.pem");
            let address = address.clone();
            let csr = csr.clone();
            clients.spawn(async move {
                let channel = channel_to(&address, roots).await.expect("failed to open an anonymous TLS connection");
                for _ in 0..TRIES {
                    let secret = vec![u8::try_from(number).expect("the client number exceeds 255"); 32];
                    let join = server::JoinRequest {
                        secret: secret.clone().into(),
                        node_name: "z".repeat(PAYLOAD_BYTES),
                        csr: csr.clone().into(),
                        ..Default::default()
                    };
                    let refused = ClusterClient::new(channel.clone())
                        .join(join)
                        .await
                        .expect_err("an invalid join token was accepted");
                    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");

                    let join = agent::JoinRequest {
                        secret: secret.into(),
                        node_name: "z".repeat(PAYLOAD_BYTES),
                        csr: csr.clone().into(),
                    };
                    let refused = AgentsClient::new(channel.clone())
                        .join(join)
                        .await
                        .expect_err("an invalid join token was accepted");
                    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
                }
            });
        }

        // An operator's request succeeds during the flood.
        let body = json!({ "NodeName": "host" });
        let token = block_in_place(|| target.management().send("PUT", "/v1/carrack/agent-token", Some(&body)));
        assert_eq!(token.expect("the HTTP request failed").status, 200);
        while let Some(result) = clients.join_next().await {
            result.expect("a joining client's task panicked");
        }
    });

    let grown = resident_mib(process).saturating_sub(before);
    assert!(grown < GROWTH_MIB_MAX, "the server's memory grew by {grown} MiB, which is too much");
    let unused =
        target.management().send("GET", "/v1/carrack/unused-tokens", None).expect("failed to list the tokens").json();
    let secrets: Vec<&Value> = unused.as_array().into_iter().flatten().collect();
    assert_eq!(secrets.len(), 1, "expected only the operator's token: {unused}");
    target.assert_unharmed();
}

/// Returns the join token with its server addresses replaced by `address`.
fn with_address(token: &str, address: SocketAddr) -> String {
    let (prefix, fields) = token.split_once('.').expect("the join token has no prefix");
    let fields = URL_SAFE_NO_PAD.decode(fields).expect("the join token is not base64url");
    let mut fields: Value = serde_json::from_slice(&fields).expect("the join token's payload is not JSON");
    fields["addresses"] = json!([address.to_string()]);
    format!("{prefix}.{}", URL_SAFE_NO_PAD.encode(fields.to_string()))
}

/// CVE-2018-19653 (Consul): RPC connections used plaintext. The first bytes from a joining server must start a TLS
/// handshake.
#[test]
fn a_joining_server_sends_no_plaintext() {
    let target = Target::new();
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind a local port");
    let address = listener.local_addr().expect("failed to get the listener's address");
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let (mut connection, _) = listener.accept().expect("failed to accept the joining server's connection");
        let mut bytes = [0; 2];
        connection.read_exact(&mut bytes).expect("failed to read from the joining server");
        sender.send(bytes).expect("failed to pass the bytes to the test thread");
    });

    let token = target.cluster.join_token("b");
    let result = join(&with_address(&token, address));

    assert_ne!(result.code, Some(0), "{result:?}");
    let first_bytes = receiver.recv_timeout(Duration::from_secs(30)).expect("the joining server sent no bytes");
    assert_eq!(first_bytes, [0x16, 3], "expected a TLS handshake record, got {first_bytes:?}");
}

/// CVE-2019-9764 (Consul): server hostnames were not verified. A joining server and the CLI must both reject an
/// impostor with a self-signed certificate. `CONSUL_HTTP_SSL_VERIFY=false` must not disable the verification.
#[test]
fn a_joining_server_and_the_cli_reject_a_self_signed_server() {
    let target = Target::new();
    let impostor = start_impostor(&["server.dc1.consul", "localhost"]);
    let result = join(&with_address(&target.cluster.join_token("b"), impostor.address));
    assert_ne!(result.code, Some(0), "{result:?}");
    assert!(result.errors.contains("none of the presented certificates is the pinned server CA root"), "{result:?}");

    let roots = target.server().data_directory().join("server-ca.pem");
    let result = Carrack::new(["status", "--http-addr", &format!("https://{}", impostor.address)])
        .env("CONSUL_CACERT", &roots)
        .env("CONSUL_HTTP_SSL_VERIFY", "false")
        .env("CONSUL_HTTP_TOKEN", &target.cluster.token)
        .run();
    assert_ne!(result.code, Some(0), "{result:?}");
    assert_eq!(impostor.received_bytes(), Vec::<u8>::new(), "the impostor received application data");
}

fn join(token: &str) -> carrack_tests::command::CommandResult {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let data = directory.path().join("data").display().to_string();
    let port = || carrack_tests::ports::free_address().to_string();
    let arguments = ["server", "--node-name", "b", "--data-dir", &data, "--join", token];
    let ports = [
        ("--listen-raft", port()),
        ("--listen-grpc", port()),
        ("--listen-wan", port()),
        ("--listen-http", port()),
        ("--listen-https", port()),
    ];
    let ports = ports.into_iter().flat_map(|(flag, address)| [flag.to_owned(), address]);
    Carrack::new(arguments.into_iter().map(str::to_owned).chain(ports)).run()
}
