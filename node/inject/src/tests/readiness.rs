//! The conversion of readiness probes to health checks.

use super::*;
use crate::annotations::HEALTH_KEY;

fn follow_mode(injected: &InjectedPod) -> Option<&str> {
    injected.proxy_variable("CARRACK_FOLLOW_POD")?["value"].as_str()
}

fn inject_with_probe(probe: Value) -> InjectedPod {
    let injected = pod().with_container("readinessProbe", probe.clone()).inject();
    assert_eq!(injected.application()["readinessProbe"], probe);
    injected
}

#[test]
fn a_probe_path_is_encoded_and_never_expanded() {
    for (path, expected) in [
        (None, "/"),
        (Some("ready"), "/ready"),
        (Some("/ready?full=1&from=http://a#top"), "/ready?full=1&from=http://a"),
        (Some("/$(POD_IP)/$$"), "/$$(POD_IP)/$$$$"),
        (Some("/a b/é\r\n\""), "/a%20b/%C3%A9%0D%0A%22"),
        (Some("/a%2Fb"), "/a%2Fb"),
        (Some("/100%"), "/100%25"),
    ] {
        let injected = inject_with_probe(json!({"httpGet": {"port": "http", "path": path}}));
        assert_eq!(injected.proxy_flag("--check"), [format!("http://localhost:8080{expected}")]);
    }
}

#[test]
fn a_probe_can_have_its_own_port_and_explicit_defaults() {
    let injected = inject_with_probe(json!({"httpGet": {"port": 9, "scheme": "HTTP", "host": "", "httpHeaders": []}}));
    assert_eq!(injected.proxy_flag("--check"), ["http://localhost:9/"]);
    assert!(injected.warnings.is_empty());
}

#[test]
fn other_probes_need_the_pods_readiness_or_get_a_warning() {
    for (probe, reason) in [
        (json!({"exec": {"command": ["true"]}}), "not an httpGet"),
        (json!({"grpc": {"port": 8080}}), "not an httpGet"),
        (json!({"tcpSocket": {"port": 9}}), "not an httpGet"),
        (json!({"httpGet": {"port": 8080, "scheme": "HTTPS"}}), "HTTPS"),
        (json!({"httpGet": {"port": 8080, "httpHeaders": [{"name": "Host", "value": "a.test"}]}}), "headers"),
        (json!({"httpGet": {"port": 8080, "host": "a.test"}}), "sets a host"),
        (json!({"httpGet": {"port": 8080, "path": "http://a.test/"}}), "sets a host"),
        (json!({"httpGet": {"port": "admin"}}), "unknown port"),
        (json!({"httpGet": {"port": 8080, "path": "a".repeat(3000)}}), "2048 bytes"),
    ] {
        let injected = inject_with_probe(probe.clone());
        assert!(injected.proxy_flag("--check").is_empty() && injected.warnings.is_empty(), "{reason}");
        assert_eq!(follow_mode(&injected), Some("always"));

        let opted_out = pod().with_container("readinessProbe", probe).with_own_annotation(HEALTH_KEY, "proxy").inject();
        assert_eq!(follow_mode(&opted_out), None);
        opted_out.assert_warns(reason);
    }
}

#[test]
fn the_proxys_check_stands_in_for_the_first_readiness_only_if_it_is_equivalent() {
    let probe = json!({"tcpSocket": {"port": "http"}});
    for injected in
        [pod().inject(), inject_with_probe(probe.clone()), inject_with_probe(json!({"httpGet": {"port": 9}}))]
    {
        assert_eq!(follow_mode(&injected), Some("once-ready"));
    }

    let other_container = json!([{"name": "cache", "restartPolicy": "Always", "readinessProbe": probe}]);
    for pod in [
        pod().with_container("startupProbe", probe),
        pod().with_spec("initContainers", other_container),
        pod().with_spec("readinessGates", json!([{"conditionType": "example.test/warm"}])),
    ] {
        assert_eq!(follow_mode(&pod.inject()), Some("always"));
    }
}
