//! Instances that are registered with their node's address, but listen on another one.

use std::{
    fs,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream},
};

use carrack_tests::{
    discovery::{Application, Datacenter, Host},
    ports::free_address,
    proxy::Proxy,
    status::{wait_for_problem, wait_until_resolved},
    wait,
};
use serde_json::json;

fn start_host(datacenter: &Datacenter, node_address: &str) -> Host {
    let mut host = datacenter.add_host("n1", &["api", "web", "mesh-gateway"]);
    host.agent.kill();

    host.agent.flags.extend(["--advertise-address".into(), node_address.into()]);
    host.agent.start(None);
    host.agent.wait_until_ready();
    host
}

#[test]
fn a_proxy_and_a_gateway_on_ipv4_also_listen_on_the_nodes_ipv6_address() {
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        eprintln!("skipped: ::1 cannot be bound");
        return;
    }
    let datacenter = Datacenter::form();
    let host = start_host(&datacenter, "::1");

    let application = Application::start("one");
    let port = free_address().port();
    let _proxy = host.start_proxy("web", &format!("--listen 0.0.0.0:{port} --to {} --register", application.address));
    host.start_caller("api", "web").wait_to_reach(&["one"]);

    let routes = host.directory.path().join("routes.toml");
    fs::write(&routes, format!("[routes]\n'web.test' = ['{}']\n", application.address)).unwrap();
    let listen = SocketAddr::from((Ipv4Addr::UNSPECIFIED, free_address().port()));
    let gateway = Proxy::start_gateway(listen, &routes, &["--socket", host.socket.to_str().unwrap(), "--register"]);

    wait::until("the gateway to listen on ::1", || {
        TcpStream::connect((Ipv6Addr::LOCALHOST, listen.port())).map_err(|error| format!("{error}\n{}", gateway.log()))
    });
}

#[cfg(target_os = "linux")]
#[test]
fn an_instance_that_listens_only_on_loopback_is_not_passing_and_is_reported() {
    let datacenter = Datacenter::form();
    let host = start_host(&datacenter, "127.0.0.2");
    let application = Application::start("one");

    let flags = format!("--listen {} --to {}", free_address(), application.address);
    let proxy = host.start_proxy("web", &format!("{flags} --register --register-address 127.0.0.2"));
    wait_for_problem(&datacenter.cluster, "catalog_outdated", "does not accept connections on port");
    datacenter.wait_for_health("web", &["critical"]);
    proxy.wait_for_log("does not accept connections on its registered address 127.0.0.2");

    drop(proxy);
    wait_until_resolved(&datacenter.cluster, "catalog_outdated");

    let port = application.address.port();
    let service = json!({ "Name": "db", "Connect": { "SidecarService": { "Port": port } } });
    let client = host.agent.client().with_token(&datacenter.cluster.token);
    assert_eq!(client.send("PUT", "/v1/agent/service/register", Some(&service)).unwrap().status, 200);
    wait_for_problem(&datacenter.cluster, "catalog_outdated", "db-sidecar-proxy");
    assert_eq!(client.read("/v1/health/connect/db?passing").unwrap(), json!([]));

    // The sidecar now binds only the node's address.
    drop(application);
    let _sidecar = TcpListener::bind(("127.0.0.2", port)).unwrap();
    wait::until("the sidecar to pass", || {
        let passing = client.read("/v1/health/connect/db?passing")?;
        wait::holds(passing != json!([]), || host.agent.log())
    });
    wait_until_resolved(&datacenter.cluster, "catalog_outdated");
}
