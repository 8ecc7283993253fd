//! While a majority of the servers is low on disk space, new records are rejected but essential writes still succeed.
//! The tests set a disk reserve larger than any real disk, so no disk has to be filled.

use carrack_tests::{
    cluster::Cluster,
    http::HttpResponse,
    server::{Server, Start},
    status::wait_for_problem_on,
    wait,
};
use serde_json::{Value, json};

/// Larger than any real disk.
const RESERVE: &str = "1000000TiB";

#[test]
fn only_essential_writes_succeed_while_a_majority_is_low_on_disk_space() {
    let mut cluster = Cluster::form(3);
    let token = cluster.token.clone();
    let policy = json!({ "Name": "former", "Rules": "service \"web\" { policy = \"write\" }" });
    let policy = send(cluster.any(), &token, "PUT", "/v1/acl/policy", &policy).json();
    let former = send(cluster.any(), &token, "PUT", "/v1/acl/token", &json!({ "Description": "former" })).json();
    let intention = "/v1/connect/intentions/exact?source=api&destination=web";
    assert_eq!(send(cluster.any(), &token, "PUT", intention, &json!({ "Action": "allow" })).status, 200);

    // With one of three servers low on space, writes still succeed and the status reports the problem.
    start_with_reserve(&mut cluster, "b", Some(RESERVE));
    let warning = wait_for_problem_on(cluster.server("a"), &token, "disk_low", "b: ");
    assert!(warning.contains("disk_reserve") && warning.contains("free space"), "{warning}");
    for name in ["a", "b"] {
        let created = send(cluster.server(name), &token, "PUT", "/v1/acl/token", &json!({ "Description": "one" }));
        assert_eq!(created.status, 200, "{created:?}");
    }

    start_with_reserve(&mut cluster, "c", Some(RESERVE));
    // Each server rejects new records based on the free-space reports that it has received from its peers. Wait until
    // all three servers report the problem.
    for name in ["a", "b", "c"] {
        let error = wait_for_problem_on(cluster.server(name), &token, "disk_full", "new records are rejected");
        assert!(error.contains("disk_reserve") && error.contains("free up disk space"), "{error}");
    }

    for (path, body) in [
        ("/v1/acl/token", json!({ "Description": "new" })),
        ("/v1/acl/policy", json!({ "Name": "new" })),
        ("/v1/acl/role", json!({ "Name": "new" })),
        ("/v1/namespace", json!({ "Name": "new" })),
        ("/v1/connect/intentions/exact?source=new&destination=web", json!({ "Action": "allow" })),
        (
            "/v1/config",
            json!({ "Kind": "service-intentions", "Name": "new", "Sources": [{ "Name": "*", "Action": "deny" }] }),
        ),
    ] {
        for server in &cluster.servers {
            expect_disk_full(&send(server, &token, "PUT", path, &body));
        }
    }

    let client = cluster.any().client().with_token(&token);
    expect_disk_full(&client.send("GET", "/v1/agent/connect/ca/leaf/web", None).expect("the HTTP request failed"));
    let ready = client.send("GET", "/readyz", None).expect("the HTTP request failed");
    assert!(ready.status == 503 && ready.body.contains("nearly full"), "{ready:?}");

    let metrics = cluster.server("b").client().send("GET", "/metrics", None).expect("failed to read the metrics").body;
    assert!(
        value_of(&metrics, "carrack_disk_free_bytes") < value_of(&metrics, "carrack_disk_reserve_bytes"),
        "{metrics}"
    );

    // Writes that remove permissions or keep the datacenter running still succeed.
    let policy_path = format!("/v1/acl/policy/{}", policy["ID"].as_str().expect("the policy has no ID"));
    let read_only = json!({ "Name": "former", "Rules": "service \"web\" { policy = \"read\" }" });
    assert_eq!(send(cluster.any(), &token, "PUT", &policy_path, &read_only).status, 200);
    assert_eq!(send(cluster.any(), &token, "PUT", intention, &json!({ "Action": "deny" })).status, 200);
    let accessor = format!("/v1/acl/token/{}", former["AccessorID"].as_str().expect("the token has no AccessorID"));
    assert_eq!(client.send("DELETE", &accessor, None).map(|response| response.status), Ok(200));
    cluster.add("d");

    // Only two of the four servers have free disk space. That is not a majority, so new records are still rejected.
    expect_disk_full(&send(cluster.any(), &token, "PUT", "/v1/acl/token", &json!({})));

    start_with_reserve(&mut cluster, "b", None);
    start_with_reserve(&mut cluster, "c", None);
    wait::until("token creation to succeed again", || {
        let created = cluster.any().client().with_token(&token).send("PUT", "/v1/acl/token", Some(&json!({})))?;
        wait::holds(created.status == 200, || created.body)
    });
    cluster.wait_until_all_issue();
}

fn start_with_reserve(cluster: &mut Cluster, name: &str, reserve: Option<&str>) {
    let server = cluster.server(name);
    assert!(server.stop().success(), "{}", server.log_tail());
    server.flags = reserve.map(|reserve| vec!["--disk-reserve".into(), reserve.into()]).unwrap_or_default();
    server.start(Start::Again);
    cluster.wait_until_caught_up();
}

#[track_caller]
fn send(server: &Server, token: &str, method: &str, path: &str, body: &Value) -> HttpResponse {
    server.client().with_token(token).send(method, path, Some(body)).expect("the HTTP request failed")
}

#[track_caller]
fn expect_disk_full(response: &HttpResponse) {
    assert_eq!((response.status, response.header("x-carrack-error-code")), (503, Some("no_room")), "{response:?}");
    assert!(response.body.contains("nearly full") && response.body.contains("disk_reserve"), "{response:?}");
}

fn value_of(metrics: &str, name: &str) -> f64 {
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("the metric {name} is missing: {metrics}"))
}
