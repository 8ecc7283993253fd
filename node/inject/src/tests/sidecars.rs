//! The injected containers and volumes, and pods that cannot run them.

use super::*;
use crate::{
    AddOperation,
    annotations::{FORWARD_TO_KEY, UPSTREAMS},
};

#[test]
fn an_operation_serializes_as_json_patch() {
    let operation = AddOperation { path: "/a".into(), value: json!(1) };
    assert_eq!(json!(operation), json!({"op": "add", "path": "/a", "value": 1}));
}

#[test]
fn a_service_registers_and_only_the_agent_mounts_credentials() {
    let injected = pod().inject();

    assert!(injected.warnings.is_empty());
    assert_eq!(injected.proxy_flag("--listen"), ["[::]:20000"]);
    assert_eq!(injected.proxy_flag("--register-address"), ["$(POD_IP)"]);
    assert_eq!(injected.proxy()["lifecycle"]["preStop"]["exec"]["command"][2], "--deregister");

    assert_eq!(names(&injected.agent()["volumeMounts"]), names(&injected.json["spec"]["volumes"]));
    assert_eq!(names(&injected.proxy()["volumeMounts"]), ["carrack-socket"]);
    assert_eq!(names(&injected.application()["volumeMounts"]), ["carrack-socket"]);
}

#[test]
fn the_sidecars_have_only_startup_probes_which_ignore_the_application() {
    let injected = pod().inject();

    for (sidecar, path, port) in [(injected.agent(), "/readyz", 20201), (injected.proxy(), "/startupz", 20200)] {
        assert_eq!(sidecar["restartPolicy"], "Always");
        assert_eq!(sidecar["startupProbe"]["httpGet"], json!({"path": path, "port": port}));
        assert_eq!(sidecar["startupProbe"]["periodSeconds"], 1);
        assert!(sidecar["readinessProbe"].is_null() && sidecar["livenessProbe"].is_null());
    }
}

#[test]
fn a_pod_without_a_port_is_not_registered() {
    let without_port = pod().with_container("ports", json!(null));

    let client = without_port.clone().with_annotation(UPSTREAMS, "db:5432").inject();
    assert!(client.proxy_flag("--listen").is_empty() && client.warnings.is_empty());
    assert!(client.proxy()["lifecycle"].is_null() && client.application()["lifecycle"].is_null());

    let without_upstreams = without_port.inject();
    assert_eq!(names(&without_upstreams.json["spec"]["initContainers"]), ["carrack-agent"]);
    without_upstreams.assert_warns("no proxy");
}

#[test]
fn the_sidecars_set_a_user_only_instead_of_root() {
    for (pod_user, expected) in [(None, None), (Some(1000), None), (Some(0), Some(65532))] {
        let injected = pod().with_spec("securityContext", json!({"runAsUser": pod_user})).inject();

        for sidecar in [injected.agent(), injected.proxy()] {
            assert_eq!(sidecar["securityContext"]["runAsUser"].as_u64(), expected);
            assert_eq!(sidecar["securityContext"]["runAsNonRoot"], true);
        }
    }
}

#[test]
fn the_settings_reach_the_agent() {
    let configure = |input: &mut SettingsInput| {
        input.auth_method = Some("east".into());
        input.server_url = Some("https://ca.test/".into());
        input.image_pull_policy = Some("Never".into());
        input.ca_pem = Some(format!("a comment\n{CA_PEM}"));
    };
    let injected = pod().with_settings(configure).inject();

    let arguments = injected.agent()["args"].as_array().unwrap();
    assert!(arguments.contains(&json!("--login=east")) && arguments.contains(&json!("--http-addr=https://ca.test")));
    assert_eq!(injected.agent()["imagePullPolicy"], "Never");

    let ca_file = &injected.json["spec"]["volumes"][3]["downwardAPI"]["items"][0];
    assert_eq!(ca_file["fieldRef"]["fieldPath"], "metadata.annotations['carrack.internal/server-ca']");
    assert_eq!(injected.json["metadata"]["annotations"]["carrack.internal/server-ca"], CA_PEM);
}

#[test]
fn host_network_windows_and_reserved_names_are_refused() {
    for (key, value, cause) in [
        ("hostNetwork", json!(true), "hostNetwork"),
        ("os", json!({"name": "windows"}), "Windows"),
        ("nodeSelector", json!({"kubernetes.io/os": "windows"}), "Windows"),
        ("containers", json!([{"name": "carrack-proxy"}]), "container named `carrack-proxy`"),
        ("initContainers", json!([{"name": "carrack-agent"}]), "container named `carrack-agent`"),
        ("volumes", json!([{"name": "carrack-socket"}]), "volume named `carrack-socket`"),
    ] {
        let message = pod().with_spec(key, value).refusal().to_string();
        assert!(message.contains(cause), "{message}");
    }
}

#[test]
fn the_proxy_gets_the_pods_addresses_unless_the_pod_opts_out() {
    let forwarding_to = |target| pod().with_own_annotation(FORWARD_TO_KEY, target);

    for pod in [pod(), forwarding_to("pod")] {
        let injected = pod.inject();
        let source = &injected.proxy_variable("CARRACK_POD_ADDRESSES").unwrap()["valueFrom"]["fieldRef"];
        assert_eq!(source["fieldPath"], "status.podIPs");
    }

    assert_eq!(forwarding_to("localhost").inject().proxy_variable("CARRACK_POD_ADDRESSES"), None);
    assert!(forwarding_to("127.0.0.1").refusal().to_string().ends_with("expected pod or localhost"));
}

#[test]
fn the_token_has_its_own_audience_unless_the_setting_is_empty() {
    let token = |audience: Option<&str>| {
        let injected = pod().with_settings(|input| input.token_audience = audience.map(Into::into)).inject();
        injected.json["spec"]["volumes"][2]["projected"]["sources"][0]["serviceAccountToken"].clone()
    };

    assert_eq!(token(None), json!({"path": "token", "audience": "carrack", "expirationSeconds": 600}));
    assert_eq!(token(Some("https://ca.test"))["audience"], "https://ca.test");
    assert_eq!(token(Some("")), json!({"path": "token", "expirationSeconds": 3600}));
}

#[test]
fn a_guaranteed_pod_gets_a_warning_until_both_sidecars_are_sized() {
    let resources = json!({"requests": {"cpu": "1000m"}, "limits": {"cpu": 1, "memory": "1Gi"}});
    let mut pod = pod().with_container("resources", resources);

    for sidecar in ["proxy", "agent"] {
        pod.clone().inject().assert_warns("Guaranteed to Burstable");

        for (resource, quantity) in [("cpu", "100m"), ("memory", "64Mi")] {
            for bound in ["request", "limit"] {
                pod = pod.with_annotation(&format!("sidecar-{sidecar}-{resource}-{bound}"), quantity);
            }
        }
    }

    let injected = pod.inject();
    assert_eq!(injected.agent()["resources"]["limits"], json!({"cpu": "100m", "memory": "64Mi"}));
    assert!(injected.warnings.is_empty());
}
