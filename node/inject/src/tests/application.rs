//! The changes to a pod's own containers, and pods with missing or mistyped fields.

use super::*;
use crate::{
    annotations::{UPSTREAMS, UPSTREAMS_MAX},
    pod::CONTAINERS_MAX,
};

#[test]
fn absent_null_and_empty_lists_are_equivalent() {
    for list in [json!(null), json!([])] {
        let with_lists = pod()
            .with_spec("volumes", list.clone())
            .with_spec("initContainers", list.clone())
            .with_container("env", list.clone())
            .with_container("volumeMounts", list)
            .with_container("lifecycle", json!(null));
        assert_eq!(with_lists.inject().json, pod().inject().json);
    }
}

#[test]
fn variables_are_prepended_and_existing_ones_are_kept() {
    let own = json!([
        {"name": "URL", "value": "$(MY_DB_SHOP_CONNECT_SERVICE_PORT)"},
        {"name": "SPIFFE_ENDPOINT_SOCKET", "value": "unix:///other.sock"},
    ]);
    let injected = pod().with_annotation(UPSTREAMS, "my-db.shop:5432").with_container("env", own.clone()).inject();

    let host = json!({"name": "MY_DB_SHOP_CONNECT_SERVICE_HOST", "value": "127.0.0.1"});
    let port = json!({"name": "MY_DB_SHOP_CONNECT_SERVICE_PORT", "value": "5432"});
    assert_eq!(injected.application()["env"], json!([host, port, own[0], own[1]]));
}

#[test]
fn an_upstream_without_a_usable_variable_name_still_gets_its_listener() {
    let injected = pod().with_annotation(UPSTREAMS, "db:5001,db:5002:dc2,3d:5003").inject();
    let variables = &injected.application()["env"];

    assert_eq!(injected.proxy_flag("--upstream").len(), 3);
    assert_eq!(names(variables), ["SPIFFE_ENDPOINT_SOCKET", "DB_CONNECT_SERVICE_HOST", "DB_CONNECT_SERVICE_PORT"]);
    assert_eq!(variables[2]["value"], "5001");
    injected.assert_warns("127.0.0.1:5002");
    injected.assert_warns("127.0.0.1:5003");
}

#[test]
fn init_containers_follow_the_sidecars_and_keep_their_fields() {
    let mount = json!({"name": "data", "mountPath": "/data"});
    let pod = pod()
        .with_spec("initContainers", json!([{"name": "migrate", "future": [1], "volumeMounts": [mount]}]))
        .with_spec("volumes", json!([{"name": "data"}]));
    let spec = &pod.inject().json["spec"];

    let expected = json!({
        "name": "migrate",
        "future": [1],
        "env": [{"name": "SPIFFE_ENDPOINT_SOCKET", "value": "unix:///run/carrack/agent.sock"}],
        "volumeMounts": [mount, {"name": "carrack-socket", "mountPath": "/run/carrack", "readOnly": true}],
    });
    assert_eq!(names(&spec["initContainers"]), ["carrack-agent", "carrack-proxy", "migrate"]);
    assert_eq!(spec["initContainers"][2], expected);
    assert_eq!(names(&spec["volumes"])[..2], ["data", "carrack-socket"]);
}

#[test]
fn a_mount_in_the_socket_directory_is_refused() {
    let with_mount = |path| pod().with_container("volumeMounts", json!([{"name": "own", "mountPath": path}]));

    for path in ["/run/carrack", "/run//carrack/", "run/./carrack", "/run/carrack/agent.sock", "/var/run/carrack"] {
        assert!(matches!(with_mount(path).refusal(), InjectError::MountCollision { .. }), "{path}");
    }
    for path in ["/run", "/var/run", "/run/carrack-other", "/srv/run/carrack"] {
        with_mount(path).inject();
    }
}

#[test]
fn the_sleep_is_added_without_a_hook_and_with_enough_grace() {
    let lifecycle = |pod: TestPod| pod.inject().application()["lifecycle"].clone();
    let sleep = json!({"sleep": {"seconds": 5}});
    let own = json!({"exec": {"command": ["true"]}});

    assert_eq!(lifecycle(pod().with_spec("terminationGracePeriodSeconds", json!(10))), json!({"preStop": sleep}));
    for (grace, seconds) in [(5, Some(3)), (2, Some(1)), (1, None), (-9, None)] {
        let lifecycle = lifecycle(pod().with_spec("terminationGracePeriodSeconds", json!(grace)));
        assert_eq!(lifecycle["preStop"]["sleep"]["seconds"].as_u64(), seconds);
    }

    let with_hook = |name: &str| pod().with_container("lifecycle", json!({name: own}));
    assert_eq!(lifecycle(with_hook("preStop")), json!({"preStop": own}));
    assert_eq!(lifecycle(with_hook("postStart")), json!({"postStart": own, "preStop": sleep}));
}

#[test]
fn the_size_of_the_patch_is_bounded() {
    let with_containers = |count| pod().with_spec("containers", json!(vec![json!({"name": "web"}); count]));
    with_containers(CONTAINERS_MAX).inject();
    assert_eq!(with_containers(CONTAINERS_MAX + 1).refusal(), InjectError::TooManyContainers);

    let with_upstreams = |count| with_containers(count).with_annotation(UPSTREAMS, upstream_list(UPSTREAMS_MAX));
    with_upstreams(15).inject();
    assert_eq!(with_upstreams(16).refusal(), InjectError::TooManyVariables);
}

#[test]
fn a_mistyped_field_is_refused_with_its_location() {
    for (pod, location) in [
        (pod().with_spec("containers", json!(null)), "/spec/containers"),
        (pod().with_spec("initContainers", json!([null])), "/spec/initContainers/0"),
        (pod().with_container("env", json!({"A": "b"})), "/spec/containers/0/env"),
        (pod().with_container("ports", json!([{"containerPort": "80"}])), "/spec/containers/0/ports/0/containerPort"),
    ] {
        assert!(
            matches!(pod.refusal(), InjectError::InvalidField { pointer, .. } if pointer == location),
            "{location}"
        );
    }
}

#[test]
fn any_field_of_any_type_gives_a_refusal_or_a_patch_that_applies() {
    let complete = pod()
        .with_spec("volumes", json!([{"name": "data"}]))
        .with_spec("initContainers", json!([{"name": "migrate"}]))
        .with_spec("securityContext", json!({"sysctls": [{"name": "a", "value": "1"}]}))
        .with_container("env", json!([{"name": "A"}]))
        .with_container("volumeMounts", json!([{"mountPath": "/data"}]))
        .with_container("lifecycle", json!({"preStop": null}))
        .with_container("readinessProbe", json!({"httpGet": {"port": "http", "path": "/"}}));

    let mut pending = vec![crate::Field::root(&complete.json)];
    while let Some(field) = pending.pop() {
        pending.extend(field.items().into_iter().flatten());
        pending.extend(field.value.as_object().into_iter().flatten().map(|(key, _)| field.member(key)));

        for value in [json!(null), json!(true), json!(-1), json!("x"), json!([]), json!([[]]), json!({})] {
            let mut mutated = complete.clone();
            *mutated.json.pointer_mut(&field.pointer).unwrap() = value;
            // Any result is acceptable. A patch that does not apply panics.
            let _ = mutated.try_inject();
        }
    }
}
