//! How Envoy reaches programs and upstreams: `localhost`, lists of addresses, DNS names and TCP keep-alive.

use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    thread,
};

use carrack_tests::{
    ports::free_address,
    proxy::{EchoClient, start_echo_server},
    steady::SteadyLoad,
    wait,
};
use serde_json::{Value, json};

use super::{Mesh, get, http_program, wait_for_status};

fn open_mesh() -> Mesh {
    let mesh = Mesh::form();
    mesh.run(&["intention", "create", "--allow", "api", "web"]);
    mesh
}

/// Sends 30 requests and returns the distinct response bodies. Panics if a request fails.
#[track_caller]
fn responders(address: SocketAddr) -> Vec<String> {
    let bodies: Result<BTreeSet<String>, String> = (0..30).map(|_| get(address)).collect();
    bodies.expect("a request through Envoy failed").into_iter().collect()
}

#[test]
fn localhost_reaches_a_program_on_either_loopback_address() {
    let mesh = open_mesh();
    let mut programs = vec![free_address()];
    // Some containers have no IPv6.
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        programs.push((Ipv6Addr::LOCALHOST, free_address().port()).into());
    } else {
        eprintln!("skipped: the IPv6 case, because this host cannot bind ::1");
    }

    for program in programs {
        let to = format!("localhost:{}", http_program(program, "hello").port());
        let webs = ["http", "tcp"].map(|protocol| mesh.web(&to, &["--protocol", protocol]));
        let by_name = format!("localhost:{}", webs[0].1.port());
        let (_api, outbounds) = mesh.api([("web", &by_name), ("web", &webs[1].1)]);
        for outbound in outbounds {
            wait_for_status(outbound, 200);
            assert_eq!(responders(outbound), ["hello"], "{program}");
        }
    }
}

#[test]
fn a_list_of_addresses_is_balanced_and_dead_ones_are_skipped() {
    let mesh = open_mesh();
    let [(first, one), (_second, two)] =
        ["one", "two"].map(|body| mesh.web(&http_program(free_address(), body).to_string(), &[]));
    // This address accepts connections and never starts a handshake.
    let hung = TcpListener::bind(free_address()).expect("failed to bind the TCP port");
    let dead = [free_address(), free_address(), hung.local_addr().expect("failed to get the socket's address")];
    let list = format!("{},{one},{},{},{two}", dead[0], dead[1], dead[2]);
    let (api, [direct, outbound]) = mesh.api([("web", &one), ("web", &list)]);
    wait_for_status(direct, 200);

    let healthy = format!("{}.membership_healthy", outbound.port());
    wait::until("Envoy to find the dead addresses without a client", || {
        let count = api.count(&healthy)?;
        wait::holds(count == 2, || format!("{count} addresses are healthy"))
    });

    let load = SteadyLoad::start(move || get(outbound).map(drop));
    load.wait_for(50);
    load.expect_no_failure();
    wait::until("both instances to respond", || wait::holds(responders(outbound) == ["one", "two"], String::new));

    drop(first);
    assert_eq!(responders(outbound), ["two"]);
}

#[test]
fn addresses_that_have_failed_their_check_are_tried_when_no_other_is_left() {
    let mesh = open_mesh();
    let [late, dead] = [(); 2].map(|()| free_address());
    let outbounds = [(); 2].map(|()| free_address());
    let list = format!("--upstream=web={}@{late},{dead}", outbounds[0]);
    let failover = format!("--upstream=web={}@dc2/{dead}@dc1/{late}", outbounds[1]);

    let never_check_again = |configuration: &mut Value| {
        let clusters = configuration["static_resources"]["clusters"].as_array_mut().unwrap();
        for check in clusters.iter_mut().filter_map(|cluster| cluster.pointer_mut("/health_checks/0")) {
            check["no_traffic_interval"] = "3600s".into();
        }
    };
    let _api = mesh.edited_envoy("api", &[&list, &failover, "--trust-domain=ours.test"], never_check_again);

    let program = http_program(free_address(), "late").to_string();
    let _web = mesh.envoy("web", &["--listen", &late.to_string(), "--to", &program]);
    for outbound in outbounds {
        wait_for_status(outbound, 200);
    }
}

/// A DNS server that resolves every name to 127.0.0.1, 127.0.0.2 and 127.0.0.3, and to ::1.
fn dns_server() -> SocketAddr {
    const HEADER_BYTES: usize = 12;
    const TYPE_A: u8 = 1;
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("failed to bind a UDP port");
    let address = socket.local_addr().expect("failed to get the socket's address");

    thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            // In a DNS question, a zero byte terminates the name. The type and the class follow, 2 bytes each.
            let name_bytes =
                query[HEADER_BYTES..].iter().position(|byte| *byte == 0).expect("the DNS query has no name") + 1;
            let question = &query[HEADER_BYTES..HEADER_BYTES + name_bytes + 4];
            let kind = question[name_bytes + 1];
            let records: Vec<Vec<u8>> = match kind {
                TYPE_A => (1..=3).map(|last| vec![127, 0, 0, last]).collect(),
                _ => vec![Ipv6Addr::LOCALHOST.octets().into()],
            };

            let byte = |length: usize| u8::try_from(length).expect("the length does not fit in a byte");
            let mut response = vec![query[0], query[1], 0x81, 0x80, 0, 1, 0, byte(records.len()), 0, 0, 0, 0];
            response.extend(question);
            for record in records {
                response.extend([0xc0, byte(HEADER_BYTES), 0, kind, 0, 1, 0, 0, 0, 60, 0, byte(record.len())]);
                response.extend(record);
            }
            socket.send_to(&response, client).expect("failed to send the DNS response");
        }
    });
    address
}

#[test]
fn the_addresses_of_a_dns_name_are_balanced_and_dead_ones_are_skipped() {
    let mesh = open_mesh();
    let dns = dns_server();
    let use_test_dns = |configuration: &mut Value| {
        configuration["typed_dns_resolver_config"] = json!({
            "name": "envoy.network.dns_resolver.cares",
            "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.network.dns_resolver.cares.v3.CaresDnsResolverConfig",
                "resolvers": [{ "socket_address": { "address": "127.0.0.1", "port_value": dns.port() } }],
            },
        });
    };

    let port = free_address().port();
    // Envoy also reaches each backend program by a DNS name. The program listens on only one of that name's addresses.
    let _webs = [(1, "one"), (3, "three")].map(|(last, body)| {
        let program = http_program(([127, 0, 0, last], free_address().port()).into(), body);
        let listen = format!("127.0.0.{last}:{port}");
        let to = format!("program.test:{}", program.port());
        mesh.edited_envoy("web", &["--listen", &listen, "--to", &to], use_test_dns)
    });
    let outbound = free_address();
    let _api = mesh.edited_envoy("api", &["--upstream", &format!("web={outbound}@web.test:{port}")], use_test_dns);

    wait::until("both instances to respond", || wait::holds(responders(outbound) == ["one", "three"], String::new));
}

/// Whether the kernel runs a keep-alive timer for a connection whose local (column 1) or remote (column 2) address in
/// `/proc/net/tcp` has this port.
fn has_keepalive(column: usize, port: u16) -> bool {
    let table = fs::read_to_string("/proc/net/tcp").expect("failed to read /proc/net/tcp");
    let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.any(|row| row[column].ends_with(&format!(":{port:04X}")) && row[5].starts_with("02:"))
}

#[test]
fn every_connection_of_envoy_has_tcp_keepalive() {
    let mesh = open_mesh();
    let program = start_echo_server();
    let (_web, inbound) = mesh.web(&program.to_string(), &["--protocol", "tcp"]);
    let (_api, [outbound]) = mesh.api([("web", &inbound)]);
    let _open = wait::until("a connection", || EchoClient::connect(outbound));

    for (column, address) in [(1, outbound), (2, inbound), (1, inbound), (2, program)] {
        wait::until("a keep-alive timer", || {
            wait::holds(has_keepalive(column, address.port()), || {
                format!("no timer for {address} in column {column} of /proc/net/tcp")
            })
        });
    }
}
