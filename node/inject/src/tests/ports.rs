//! The selection of the service's port, and port collisions.

use super::*;
use crate::annotations::{SERVICE_PORT, UPSTREAMS};

#[test]
fn only_tcp_ports_are_selected() {
    let ports = json!([
        {"containerPort": 8125, "protocol": "UDP"},
        {"name": "dns", "containerPort": 53, "protocol": "UDP"},
        {"name": "dns-tcp", "containerPort": 53, "protocol": "TCP"},
    ]);
    let select = |port| pod().with_container("ports", ports.clone()).with_annotation(SERVICE_PORT, port);

    for port in ["", "53", "dns-tcp"] {
        assert_eq!(select(port).inject().proxy_flag("--to"), ["localhost:53"]);
    }
    assert_eq!(select("dns").refusal(), InjectError::NotTcp { port: 53 });
    assert_eq!(select("8125").refusal(), InjectError::NotTcp { port: 8125 });
}

#[test]
fn the_serving_container_declares_or_probes_the_port() {
    let containers = json!([
        {"name": "logs"},
        {"name": "api", "ports": [{"name": "grpc", "containerPort": 9000}]},
        {"name": "probed", "livenessProbe": {"tcpSocket": {"port": 9001}}},
    ]);
    let init_containers = json!([
        {"name": "setup", "ports": [{"containerPort": 9002}]},
        {"name": "front", "restartPolicy": "Always", "ports": [{"containerPort": 9002}]},
    ]);
    let pod = pod().with_spec("containers", containers).with_spec("initContainers", init_containers);

    for (port, expected) in [("grpc", "api"), ("9000", "api"), ("9001", "probed"), ("9002", "front"), ("1", "logs")] {
        let spec = &pod.clone().with_annotation(SERVICE_PORT, port).inject().json["spec"];
        let all = ["containers", "initContainers"].into_iter().flat_map(|list| spec[list].as_array().unwrap());
        let delayed = all.filter(|container| container["lifecycle"]["preStop"]["sleep"].is_object());
        assert_eq!(names(&delayed.cloned().collect()), [expected]);
    }

    pod.inject().assert_warns("first container declares no TCP port");
}

#[test]
fn a_port_collision_names_both_listeners() {
    for (pod, first, second) in [
        (pod().with_container("ports", json!([{"containerPort": 20000}])), "carrack-proxy", "`web`"),
        (pod().with_annotation(SERVICE_PORT, "20201"), "carrack-agent", SERVICE_PORT),
        (pod().with_annotation(UPSTREAMS, "db:20200"), "carrack-proxy", "`db`"),
        (pod().with_annotation(UPSTREAMS, "db:8080"), "`web`", "`db`"),
        (pod().with_annotation(UPSTREAMS, "db:9000,cache:9000"), "`db`", "`cache`"),
        (pod().with_annotation(UPSTREAMS, "db:9000").with_annotation(SERVICE_PORT, "9000"), SERVICE_PORT, UPSTREAMS),
    ] {
        let message = pod.refusal().to_string();
        let (before, after) = message.split_once(" and ").unwrap();
        assert!(before.contains(first) && after.contains(second), "{message}");
    }
}

#[test]
fn udp_ports_and_repeated_declarations_do_not_collide() {
    let ports = json!([{"containerPort": 20000, "protocol": "UDP"}, {"containerPort": 80}, {"containerPort": 80}]);
    assert!(pod().with_container("ports", ports).inject().warnings.is_empty());
}

#[test]
fn a_privileged_upstream_port_warns_unless_the_sysctl_allows_it() {
    let pod = pod().with_annotation(UPSTREAMS, "api:80");
    pod.clone().inject().assert_warns("bind port 80");

    let context = json!({"sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "80"}]});
    assert!(pod.with_spec("securityContext", context).inject().warnings.is_empty());
}

#[test]
fn a_guessed_port_gets_a_warning_that_is_also_on_the_pod() {
    let pod = pod().with_container("ports", json!([{"name": "metrics", "containerPort": 9090}, {"containerPort": 80}]));

    let guessed = pod.clone().inject();
    guessed.assert_warns("only to the first, 9090");
    assert_eq!(guessed.json["metadata"]["annotations"]["carrack.internal/warnings"], guessed.warnings[0]);

    let chosen = pod.with_annotation(SERVICE_PORT, "80").inject();
    assert!(
        chosen.warnings.is_empty() && chosen.json["metadata"]["annotations"]["carrack.internal/warnings"].is_null()
    );
}
