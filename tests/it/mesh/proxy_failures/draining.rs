//! A proxy's reaction to SIGTERM, SIGINT and SIGHUP.

use carrack_tests::steady::SteadyLoad;
use rustix::process::Signal;

use super::*;

#[test]
fn a_draining_proxy_serves_open_connections_and_upstreams_until_they_are_denied() {
    let host = Host::form();
    let upstream = free_address();
    let flags = format!("--drain-timeout 1h --upstream db={upstream}@{}", host.credential("db").serve("db"));
    let mut instance = Instance::start(&host, start_echo_server(), &flags);
    let mut client = host.credential("api").reach(instance.address).unwrap();

    instance.proxy.signal(Signal::HUP);
    instance.proxy.signal(Signal::TERM);
    instance.proxy.wait_for_log("waiting for the open connections");
    instance.wait_for_health([200, 200, 503]);
    assert_eq!(TcpStream::connect(instance.address).unwrap_err().kind(), ErrorKind::ConnectionRefused);

    client.write_all(b"\n").unwrap();
    client.read_exact(&mut [0]).unwrap();
    assert_eq!(greet(upstream).unwrap().1, "db");

    host.run("intention create --deny api web");
    assert_reset(&mut client);
    instance.proxy.wait_for_successful_exit();
}

#[test]
fn the_timeout_or_an_interrupt_resets_the_remaining_connections() {
    let host = Host::form();
    let api = host.credential("api");

    for (flags, second_signal) in [("--drain-timeout 1s", None), ("--drain-timeout 1h", Some(Signal::INT))] {
        let mut instance = Instance::start(&host, start_echo_server(), flags);
        let mut client = api.reach(instance.address).unwrap();

        instance.proxy.signal(Signal::TERM);
        instance.proxy.wait_for_log("waiting for the open connections");
        if let Some(signal) = second_signal {
            instance.proxy.signal(signal);
        }

        assert_reset(&mut client);
        instance.proxy.wait_for_successful_exit();
    }
}

#[test]
fn a_rolling_restart_behind_a_gateway_loses_no_request() {
    let host = Host::form();
    let mut instances = [(); 3].map(|()| Instance::start(&host, start_echo_server(), "--drain-timeout 1h"));
    let (_gateway, gateway) = host.gateway(&instances.each_ref().map(|instance| instance.address));
    let upstream = free_address();
    let _api = host.proxy("api", &format!("--upstream web={upstream}@dc1/{gateway}"));

    let load = SteadyLoad::start(move || {
        let mut client = EchoClient::connect(upstream)?;
        (0..50).try_for_each(|_| client.echo("part of a long request"))
    });
    for instance in &mut instances {
        load.wait_for(10);
        instance.proxy.signal(Signal::TERM);
        instance.proxy.wait_for_successful_exit();

        load.wait_for(10);
        instance.proxy = host.proxy("web", &format!("--listen {} --to {}", instance.address, start_echo_server()));
    }

    load.expect_no_failure();
}
