//! Joining without a token: it costs the servers nothing, holds nobody up, and whoever joins sends no secret to a
//! server that is not the token's.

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
use carrack_tests::{command::Carrack, grpc::channel_to, http::runtime, tls::serve_as};
use serde_json::{Value, json};
use tokio::task::{JoinSet, block_in_place};
use tonic::Code;

use super::Victim;

/// Joins without a token at a time, and how often each tries.
const STRANGERS: usize = 32;
const TRIES: usize = 25;
/// The size of what each brings along, just below what a message may have: it is not kept.
const BROUGHT_BYTES: usize = 60 * 1024;
/// More than the server may grow by while it refuses them: what is kept of 800 joins would take 50 MiB.
const GROWTH_MIB_MAX: u64 = 40;

fn resident_mib(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("the server runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it has memory");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("it is a number") / 1024
}

/// Vault CVE-2024-8185 and CVE-2026-5807: who was not let in filled the memory with joins, or held the one place where
/// an operation goes on.
#[test]
fn joins_without_a_token_cost_nothing_and_hold_nobody_up() {
    let mut victim = Victim::new();
    let (address, process) = (victim.server().grpc.to_string(), victim.server().process_id());
    let roots = victim.server().data_directory().join("server-ca.pem");
    let roots = std::fs::read_to_string(roots).expect("the server writes it");
    let before = resident_mib(process);
    let key = AwsLcKeyFactory.generate(KeyKind::EcP256).expect("a key can be made");
    let signer = AwsLcKeyFactory.signer(&key).expect("it signs");
    let csr = build_csr(&*signer, &RequestedName::Server).expect("a server's request has no name to refuse");
    let csr = csr.as_bytes().to_vec();
    runtime().block_on(async {
        let mut strangers = JoinSet::new();
        for number in 0..STRANGERS {
            let roots = ServerRoots::from_pem(&roots).expect("it is a bundle");
            let (address, csr) = (address.clone(), csr.clone());
            strangers.spawn(async move {
                let channel = channel_to(&address, roots).await.expect("anybody can connect");
                for _ in 0..TRIES {
                    let secret = vec![u8::try_from(number).expect("there are few"); 32];
                    let join = server::JoinRequest {
                        secret: secret.clone().into(),
                        node_name: "z".repeat(BROUGHT_BYTES),
                        csr: csr.clone().into(),
                        ..Default::default()
                    };
                    let refused = ClusterClient::new(channel.clone()).join(join).await.expect_err("it has no token");
                    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
                    let join = agent::JoinRequest {
                        secret: secret.into(),
                        node_name: "z".repeat(BROUGHT_BYTES),
                        csr: csr.clone().into(),
                    };
                    let refused = AgentsClient::new(channel.clone()).join(join).await.expect_err("it has no token");
                    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
                }
            });
        }
        // Beside them an operator goes on.
        let body = json!({ "NodeName": "host" });
        let token = block_in_place(|| victim.management().send("PUT", "/v1/carrack/agent-token", Some(&body)));
        assert_eq!(token.expect("an answer comes").status, 200);
        while let Some(ended) = strangers.join_next().await {
            ended.expect("every join was refused");
        }
    });
    let grown = resident_mib(process).saturating_sub(before);
    assert!(grown < GROWTH_MIB_MAX, "the server has grown by {grown} MiB");
    let removed = victim.management().send("GET", "/v1/carrack/unused-tokens", None).expect("an answer comes").json();
    let secrets: Vec<&Value> = removed.as_array().into_iter().flatten().collect();
    assert_eq!(secrets.len(), 1, "only the operator's token is kept: {removed}");
    victim.assert_unharmed();
}

/// The token, for servers at this address.
fn moved(token: &str, address: SocketAddr) -> String {
    let (prefix, fields) = token.split_once('.').expect("a token has a prefix");
    let fields = URL_SAFE_NO_PAD.decode(fields).expect("a token is base64url");
    let mut fields: Value = serde_json::from_slice(&fields).expect("a token holds JSON");
    fields["addresses"] = json!([address.to_string()]);
    format!("{prefix}.{}", URL_SAFE_NO_PAD.encode(fields.to_string()))
}

/// Consul CVE-2018-19653: servers spoke in clear. Whoever listens where a joiner expects a server reads the beginning
/// of a TLS handshake.
#[test]
fn a_joiner_says_nothing_in_clear() {
    let victim = Victim::new();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it has an address");
    let (heard, hears) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let (mut connection, _) = listener.accept().expect("the joiner connects");
        let mut bytes = [0; 2];
        connection.read_exact(&mut bytes).expect("the joiner writes first");
        heard.send(bytes).expect("the test waits for it");
    });
    let token = victim.cluster.join_token("b");
    let ended = join(&moved(&token, address));
    assert_ne!(ended.code, Some(0), "{ended:?}");
    let heard = hears.recv_timeout(Duration::from_secs(30)).expect("it was heard");
    assert_eq!(heard, [0x16, 3], "a TLS handshake: {heard:?}");
}

/// Consul CVE-2019-9764: the name of a server was not verified. Here a self-made server stands where the joiner's is
/// expected, and where the command line asks; what Consul's programs take as leave not to look changes nothing.
#[test]
fn nobody_takes_a_self_made_server_for_a_real_one() {
    let victim = Victim::new();
    let impostor = serve_as(&["server.dc1.consul", "localhost"]);
    let ended = join(&moved(&victim.cluster.join_token("b"), impostor.address));
    assert_ne!(ended.code, Some(0), "{ended:?}");
    assert!(ended.errors.contains("none of the presented certificates is the pinned server CA root"), "{ended:?}");

    let roots = victim.server().data_directory().join("server-ca.pem");
    let ended = Carrack::new(["status", "--http-addr", &format!("https://{}", impostor.address)])
        .env("CONSUL_CACERT", &roots)
        .env("CONSUL_HTTP_SSL_VERIFY", "false")
        .env("CONSUL_HTTP_TOKEN", &victim.cluster.token)
        .run();
    assert_ne!(ended.code, Some(0), "{ended:?}");
    assert_eq!(impostor.heard(), Vec::<u8>::new(), "neither has said anything to it");
}

fn join(token: &str) -> carrack_tests::command::Ended {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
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
