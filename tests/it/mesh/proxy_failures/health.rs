//! Instances whose proxy is running, but whose application, agent or certificate is unusable.

use carrack_tests::proxy::client_hello;

use super::*;

#[track_caller]
fn assert_reset_before_server_hello(address: SocketAddr) {
    let response = TcpStream::connect(address).and_then(|mut client| {
        client.set_read_timeout(Some(READ_TIMEOUT))?;
        client.write_all(&client_hello("web.test"))?;
        client.read(&mut [0])
    });
    assert_eq!(response.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

#[test]
fn clients_avoid_an_instance_until_its_application_has_started() {
    let host = Host::form();
    let application = free_address();
    let failing = Instance::start(&host, application, "");
    let healthy = Instance::start(&host, start_echo_server(), "");
    let (_gateway, gateway) = host.gateway(&[failing.address, healthy.address]);

    let [only_failing, direct, routed] = [(); 3].map(|()| free_address());
    let upstreams = [
        format!("--upstream web={only_failing}@{}", failing.address),
        format!("--upstream web={direct}@{},{}", failing.address, healthy.address),
        format!("--upstream web={routed}@dc1/{gateway}"),
    ];
    let _api = host.proxy("api", &upstreams.join(" "));

    // The first client reveals the failure.
    assert!(EchoClient::connect(only_failing).is_err());
    assert_reset_before_server_hello(failing.address);
    for address in [direct, routed].repeat(6) {
        EchoClient::connect(address).unwrap();
    }
    failing.wait_for_health([200, 200, 503]);
    failing.wait_for_metric(r#"peer="",outcome="unavailable""#);

    start_echo_server_at(application);
    EchoClient::connect(only_failing).expect("the first connection after the application's start failed");
    failing.wait_for_health([200, 200, 200]);
}

#[test]
fn the_health_endpoints_track_the_agent_and_the_application_without_traffic() {
    let mut host = Host::form();
    let application = TcpListener::bind(free_address()).unwrap();
    host.agent.kill();
    let instance = Instance::spawn(&host, application.local_addr().unwrap(), "");
    instance.wait_for_health([200, 503, 503]);

    host.agent.start(None);
    instance.wait_for_health([200, 200, 200]);

    host.agent.kill();
    instance.wait_for_health([200, 200, 503]);
    assert_reset_before_server_hello(instance.address);
    instance.wait_for_metric(r#"peer="",outcome="undecided"} 1"#);

    host.agent.start(None);
    instance.wait_for_health([200, 200, 200]);

    drop(application);
    instance.wait_for_health([200, 200, 503]);
    assert!(instance.get("/readyz").contains("application"));
}

#[test]
fn denied_and_unauthenticated_clients_neither_reach_the_application_nor_mark_it_down() {
    let host = Host::form();
    host.run("intention create --deny guest web");
    let guest = host.credential("guest");
    let application = TcpListener::bind(free_address()).unwrap();
    let instance = Instance::start(&host, application.local_addr().unwrap(), "");

    for _ in 0..5 {
        connect(instance.address).write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        assert!(guest.reach(instance.address).is_err());
    }

    instance.wait_for_metric(r#"outcome="denied"} 5"#);
    assert!(!instance.proxy.log().contains("is unavailable"), "{}", instance.proxy.log());
    application.set_nonblocking(true).unwrap();
    assert_eq!(application.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn a_rejected_certificate_behind_a_gateway_fails_no_connection() {
    let host = Host::form();
    let revoked = host.credential("web");
    let instances = [revoked.serve("revoked"), host.credential("db").serve("db"), host.credential("web").serve("good")];
    let (gateway_process, gateway) = host.gateway(&instances);

    let [direct, routed] = [(); 2].map(|()| free_address());
    let _api =
        host.proxy("api", &format!("--upstream web={direct}@{} --upstream web={routed}@dc1/{gateway}", instances[0]));
    let (mut open, _) = greet(direct).unwrap();
    host.run(&format!("leaf revoke {}", revoked.facts(0).serial));
    assert_reset(&mut open);

    for _ in 0..6 {
        assert_eq!(greet(routed).unwrap().1, "good", "{}", gateway_process.log());
    }
}
