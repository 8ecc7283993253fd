//! The accepted and refused values of each annotation.

use super::*;
use crate::{annotations::*, injection::WARNINGS_MAX};

#[test]
fn only_a_true_annotation_without_a_status_enables_injection() {
    let is_skipped = |pod: TestPod| pod.try_inject().unwrap().is_none();

    for text in ["1", "t", "T", "true", "True", "TRUE"] {
        assert!(!is_skipped(pod().with_annotation(INJECT, text)));
    }
    for text in ["0", "f", "F", "false", "False", "FALSE"] {
        assert!(is_skipped(pod().with_annotation(INJECT, text).with_annotation(UPSTREAMS, "invalid")));
    }
    for json in [json!(null), json!([]), json!({"metadata": {"annotations": null}, "spec": 1})] {
        assert!(is_skipped(TestPod { json, ..pod() }));
    }

    assert!(is_skipped(pod().with_annotation(STATUS, "injected")));
    assert!(!is_skipped(pod().with_annotation(STATUS, "")));
}

#[test]
fn an_invalid_annotation_is_refused_with_its_name_and_the_accepted_form() {
    for (name, form, values) in [
        (INJECT, "\"true\" or \"false\"", json!(["yes", "tRUE", "", null, 2, ["true"]])),
        (TRANSPARENT_PROXY, "\"true\" or \"false\"", json!(["on"])),
        (SERVICE, "NAME[.NAMESPACE]", json!(["web,admin", "$(HOME)", "shop/web", "{namespace}", {}])),
        (SERVICE_PORT, "1 to 65535", json!(["0", "65536", -1, 80.5, "80,81", "grpc", "$(PORT)", [80]])),
        (UPSTREAMS, "NAME[.NAMESPACE]:PORT", json!(["db", "db:", ":1", "db:0", "db:65536", "db:http", "db:1:"])),
        (UPSTREAMS, "[:DATACENTER]", json!(["db:1:dc2:x", "db:1:-dc", "db:1:$(DC)", "$(DB):1", "db=a@b:1"])),
        (UPSTREAMS, "comma-separated", json!(["a:1 b:2", "a:1\nb:2", "a:1;b:2", ["a:1", "b:2"], [], 5432])),
        (UPSTREAMS, "[.NAMESPACE]", json!(["db.:1", ".a:1", "db.Shop:1", "db.svc:1", "db.a.svc.cluster.local:1"])),
        (UPSTREAMS, "prepared_query:NAME:PORT", json!(["prepared_query:1", "prepared_query:q:1:dc2"])),
        (CPU_REQUEST, "100m", json!(["fast", "-1", "1 m", "m", ".", "1.2.3", "1e", "1e999", "inf", "NaN"])),
        (MEMORY_LIMIT, "64Mi", json!(["64MB", "64mi", "64m", 64, "Mi"])),
    ] {
        for value in values.as_array().unwrap() {
            let message = pod().with_annotation(name, value.clone()).refusal().to_string();
            assert!(message.contains(&format!("{PREFIX}{name} ")) && message.contains(form), "{value}: {message}");
        }
    }
}

#[test]
fn unquoted_values_are_accepted_and_quoted() {
    let pod = pod().with_annotation(INJECT, true).with_annotation(SERVICE_PORT, 9090).with_annotation(CPU_LIMIT, 0.5);
    let injected = pod.inject();

    assert_eq!(injected.proxy_flag("--to"), ["localhost:9090"]);
    for (name, text) in [(INJECT, "true"), (SERVICE_PORT, "9090"), (CPU_LIMIT, "0.5"), (STATUS, "carrack")] {
        assert_eq!(injected.json["metadata"]["annotations"][full_name(name)], text);
    }
}

#[test]
fn empty_values_select_the_defaults() {
    for name in [SERVICE, SERVICE_PORT, UPSTREAMS, TRANSPARENT_PROXY, CPU_REQUEST, MEMORY_LIMIT] {
        for value in [json!(null), json!(""), json!(" \n")] {
            assert_eq!(pod().with_annotation(name, value).inject().json["spec"], pod().inject().json["spec"]);
        }
    }
}

#[test]
fn upstream_lists_tolerate_whitespace_and_empty_entries() {
    let list = " db:5432,\n  cache.shared : 6379 : dc2,, prepared_query:near.me:7000,\n";
    let expected = [
        "db.$(POD_NAMESPACE)=127.0.0.1:5432",
        "cache.shared=127.0.0.1:6379@dc2/catalog",
        "query:near.me=127.0.0.1:7000",
    ];
    assert_eq!(pod().with_annotation(UPSTREAMS, list).inject().proxy_flag("--upstream"), expected);
}

#[test]
fn the_number_of_upstreams_is_bounded() {
    let with_upstreams = |count| pod().with_annotation(UPSTREAMS, upstream_list(count));

    assert_eq!(with_upstreams(UPSTREAMS_MAX).inject().proxy_flag("--upstream").len(), UPSTREAMS_MAX);
    assert_eq!(with_upstreams(UPSTREAMS_MAX + 1).refusal(), InjectError::TooManyUpstreams);
}

#[test]
fn service_names_follow_the_template() {
    for (template, text, expected) in [
        ("{name}.{namespace}", "web", "web.$(POD_NAMESPACE)"),
        ("{name}.{namespace}", "web.shop", "web.shop"),
        ("{namespace}/{name}", "web", "$(POD_NAMESPACE)/web"),
        ("{namespace}/{name}", "web.v2.shop", "shop/web.v2"),
        ("{name}", "web.shop", "web.shop"),
        ("k8s-{namespace}-{name}", "web.shop", "k8s-shop-web"),
    ] {
        let pod = pod().with_settings(|input| input.service_name = Some(template.into()));
        assert_eq!(pod.with_annotation(SERVICE, text).inject().proxy_flag("--service"), [expected]);
    }
}

#[test]
fn resource_annotations_override_only_the_proxys_settings() {
    let pod = pod().with_settings(|input| input.cpu_limit = Some("1".into()));
    let injected = pod.with_annotation(CPU_LIMIT, "0").with_annotation(MEMORY_LIMIT, "20Mi").inject();

    let agent = json!({"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"cpu": "1"}});
    assert_eq!(injected.agent()["resources"], agent);

    let proxy = json!({"requests": {"cpu": "10m", "memory": "20Mi"}, "limits": {"memory": "20Mi"}});
    assert_eq!(injected.proxy()["resources"], proxy);
}

#[test]
fn a_request_of_zero_does_not_default_to_the_limit() {
    let injected = pod().with_annotation(CPU_REQUEST, "0").with_annotation(CPU_LIMIT, "2").inject();
    assert_eq!(injected.proxy()["resources"]["requests"]["cpu"], "0");
}

#[test]
fn an_explicit_request_above_the_limit_is_refused_in_any_unit() {
    let cpu = |request: &str| pod().with_annotation(CPU_REQUEST, request).with_annotation(CPU_LIMIT, "0.7");
    let memory = |request: &str| {
        pod().with_annotation(MEMORY_REQUEST, request).with_settings(|input| input.memory_limit = Some("1G".into()))
    };

    for pod in [cpu("700m"), cpu(".7"), cpu("7e-1"), memory("953Mi"), memory("1E9"), memory("1000000k")] {
        pod.inject();
    }
    for pod in [cpu("701m"), cpu("1"), memory("1Gi"), memory("1E"), memory("1000000001")] {
        assert!(matches!(pod.refusal(), InjectError::RequestAboveLimit { .. }));
    }
}

#[test]
fn transparent_proxying_is_refused_and_other_annotations_warn() {
    assert_eq!(pod().with_annotation(TRANSPARENT_PROXY, "true").refusal(), InjectError::TransparentProxy);

    let injected = pod().with_annotation(TRANSPARENT_PROXY, "false").with_annotation("service-tags", "a").inject();
    assert_eq!(injected.warnings, ["carrack ignores the annotation consul.hashicorp.com/service-tags"]);
}

#[test]
fn messages_are_bounded_single_lines() {
    let text = "é\n\u{1b}".repeat(500);
    let with_unknown = (0..40).fold(pod(), |pod, index| pod.with_annotation(&format!("{index}{text}"), ""));

    let mut messages = with_unknown.inject().warnings;
    assert_eq!(messages.len(), WARNINGS_MAX + 1);

    messages.push(pod().with_annotation(SERVICE, text).refusal().to_string());
    assert!(messages.iter().all(|message| message.len() < 256 && !message.contains(char::is_control)));
}

#[test]
fn http_ports_become_flags_and_must_include_the_service_port() {
    let with_ports = |ports| pod().with_annotation(SERVICE_PORT, 8080).with_own_annotation(HTTP_PORTS_KEY, ports);

    assert_eq!(with_ports("9090, 8080,8080,").inject().proxy_flag("--http-port"), ["8080", "9090"]);
    assert!(with_ports("").inject().proxy_flag("--http-port").is_empty());
    with_ports("9090").inject().assert_warns("parses no HTTP");

    for ports in ["http", "0", "8080 9090", "8080-8090", "$(PORT)"] {
        assert!(matches!(with_ports(ports).refusal(), InjectError::InvalidHttpPorts { .. }), "{ports}");
    }
}
