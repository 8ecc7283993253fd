//! Upstreams that name datacenters, with Envoy and `carrack proxy` as clients of the same gateways.

use std::{
    fs,
    io::Read,
    net::{SocketAddr, TcpStream},
    path::Path,
    time::Duration,
};

use carrack_tests::{cluster::Cluster, ports::free_address, proxy::Proxy, steady::SteadyLoad, wait, wan::Wan};

use super::{Mesh, get, http_program};

#[track_caller]
fn wait_for_responder(clients: [SocketAddr; 2], expected: &str) {
    for client in clients {
        wait::until(&format!("{expected} to respond"), || {
            (0..10).try_for_each(|_| get(client).and_then(|body| wait::holds(body == expected, || body.clone())))
        });
    }
}

#[test]
fn an_upstream_accepts_only_its_datacenters_and_fails_over_between_them() {
    let primary = Cluster::builder(1).wan(&Wan::new(Duration::ZERO)).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let meshes = [primary, secondary].map(Mesh::with_servers);
    let dc1 = &meshes[0];
    dc1.run(&["intention", "create", "--allow", "api", "web"]);
    let [(_web1, web1), (_web2, web2)] = [(0, "dc1"), (1, "dc2")]
        .map(|(index, body)| meshes[index].web(&http_program(free_address(), body).to_string(), &[]));

    let roots = dc1.agent.client().read("/v1/connect/ca/roots").unwrap();
    let suffix = format!("internal.{}", roots["TrustDomain"].as_str().unwrap());
    let routes =
        |second| format!("[routes]\n'web.default.dc1.{suffix}' = '{web1}'\n'web.default.dc2.{suffix}' = '{second}'");
    let addresses = [(); 2].map(|()| free_address());
    let files = ["a.toml", "b.toml"].map(|name| dc1.write(name, &routes(web2)));
    let [first, _second] = [0, 1].map(|index| Proxy::start_gateway(addresses[index], Path::new(&files[index]), &[]));

    let failover = [(); 2].map(|()| free_address());
    let only_dc2 = [(); 2].map(|()| free_address());
    let flags = |index: usize| {
        [(failover[index], "dc2,dc1"), (only_dc2[index], "dc2")]
            .map(|(listen, list)| format!("--upstream=web={listen}@{list}/{},{}", addresses[0], addresses[1]))
    };
    let _envoy = dc1.envoy("api", &[&flags(0)[0], &flags(0)[1], "--http-addr", &dc1.agent.http.to_string()]);
    let _proxy = Proxy::start("api", &dc1.socket, &[&flags(1)[0], &flags(1)[1]]);
    wait_for_responder(only_dc2, "dc2");
    wait_for_responder(failover, "dc2");

    drop(first);
    wait_for_responder(failover, "dc2");

    let load = SteadyLoad::start(move || failover.into_iter().try_for_each(|client| get(client).map(drop)));
    // The gateway now sends the connections for dc2 to an instance in dc1.
    fs::write(&files[1], routes(web1)).unwrap();
    wait_for_responder(failover, "dc1");
    assert_eq!(only_dc2.map(|client| get(client).ok()), [None, None]);

    fs::write(&files[1], routes(web2)).unwrap();
    wait_for_responder(failover, "dc2");
    load.expect_no_failure();
}

#[test]
fn envoy_retries_a_rejected_certificate_on_the_same_gateway_and_closes_a_stalled_handshake() {
    let mesh = Mesh::form();
    mesh.run(&["intention", "create", "--allow", "api", "web"]);
    let application = http_program(free_address(), "web").to_string();
    let (_web, web) = mesh.web(&application, &[]);
    let mut stalled = TcpStream::connect(web).unwrap();

    let [other_service, gateway, upstream] = [(); 3].map(|()| free_address());
    let other_proxy =
        Proxy::start("api", &mesh.socket, &["--listen", &other_service.to_string(), "--to", &application]);
    other_proxy.wait_for_log("proxy of");
    let routes = mesh.write("routes.toml", &format!("[routes]\n'*.ours.test' = ['{other_service}', '{web}']"));
    let _gateway = Proxy::start_gateway(gateway, Path::new(&routes), &[]);
    let _api = mesh.envoy("api", &[&format!("--upstream=web={upstream}@dc1/{gateway}"), "--trust-domain=ours.test"]);

    wait::until("the first response", || get(upstream));
    for _ in 0..10 {
        assert_eq!(get(upstream).unwrap(), "web");
    }

    stalled.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    assert_eq!(stalled.read(&mut [0]).unwrap(), 0);
}
