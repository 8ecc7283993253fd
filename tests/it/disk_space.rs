//! Disks that are nearly full: nothing new is taken where a majority has no room, and what the datacenter lives on goes
//! on. The reserve is larger than any disk here, so that no disk has to be filled.

use carrack_tests::{
    cluster::Cluster,
    http::Answer,
    server::{Server, Start},
    wait,
};
use serde_json::{Value, json};

/// No disk has as much.
const RESERVE: &str = "1000000TiB";

#[test]
fn new_records_are_refused_while_a_majority_of_the_disks_is_nearly_full_and_the_rest_goes_on() {
    let mut cluster = Cluster::form(3);
    let token = cluster.token.clone();
    let policy = json!({ "Name": "former", "Rules": "service \"web\" { policy = \"write\" }" });
    let policy = send(cluster.any(), &token, "PUT", "/v1/acl/policy", &policy).json();
    let former = send(cluster.any(), &token, "PUT", "/v1/acl/token", &json!({ "Description": "former" })).json();
    let intention = "/v1/connect/intentions/exact?source=api&destination=web";
    assert_eq!(send(cluster.any(), &token, "PUT", intention, &json!({ "Action": "allow" })).status, 200);

    // One of three: the others go on, and say so.
    start_with_reserve(&mut cluster, "b", Some(RESERVE));
    wait_for_problem(&cluster, "a", "b: ", "free space");
    for name in ["a", "b"] {
        let made = send(cluster.server(name), &token, "PUT", "/v1/acl/token", &json!({ "Description": "one" }));
        assert_eq!(made.status, 200, "{made:?}");
    }
    start_with_reserve(&mut cluster, "c", Some(RESERVE));
    // Each server decides by what it has heard itself.
    for name in ["a", "b", "c"] {
        wait_for_problem(&cluster, name, "new records are rejected", "free up disk space");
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
            expect_no_room(&send(server, &token, "PUT", path, &body));
        }
    }
    let client = cluster.any().client().with_token(&token);
    expect_no_room(&client.send("GET", "/v1/agent/connect/ca/leaf/web", None).expect("it answers"));
    let ready = client.send("GET", "/readyz", None).expect("it answers");
    assert!(ready.status == 503 && ready.body.contains("nearly full"), "{ready:?}");
    let metrics = cluster.server("b").client().send("GET", "/metrics", None).expect("it answers").body;
    assert!(
        value_of(&metrics, "carrack_disk_free_bytes") < value_of(&metrics, "carrack_disk_reserve_bytes"),
        "{metrics}"
    );

    // What takes rights away, and what keeps the datacenter alive.
    let changed = format!("/v1/acl/policy/{}", policy["ID"].as_str().expect("it has an id"));
    let less = json!({ "Name": "former", "Rules": "service \"web\" { policy = \"read\" }" });
    assert_eq!(send(cluster.any(), &token, "PUT", &changed, &less).status, 200);
    assert_eq!(send(cluster.any(), &token, "PUT", intention, &json!({ "Action": "deny" })).status, 200);
    let accessor = format!("/v1/acl/token/{}", former["AccessorID"].as_str().expect("it has an id"));
    assert_eq!(client.send("DELETE", &accessor, None).map(|answer| answer.status), Ok(200));
    cluster.add("d");

    // Two of four have room: no majority.
    expect_no_room(&send(cluster.any(), &token, "PUT", "/v1/acl/token", &json!({})));
    start_with_reserve(&mut cluster, "b", None);
    start_with_reserve(&mut cluster, "c", None);
    wait::until("new tokens to be made again", || {
        let made = cluster.any().client().with_token(&token).send("PUT", "/v1/acl/token", Some(&json!({})))?;
        wait::holds(made.status == 200, || made.body)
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
fn wait_for_problem(cluster: &Cluster, name: &str, words: &str, advice: &str) {
    let server = cluster.servers.iter().find(|server| server.name == name).expect("there is one");
    wait::until(&format!("{name} to tell of it"), || {
        let problems = server.status(&cluster.token)?["Problems"].clone();
        let tells = |problem: &Value| {
            problem
                .as_str()
                .is_some_and(|text| text.contains(words) && text.contains("disk_reserve") && text.contains(advice))
        };
        wait::holds(problems.as_array().is_some_and(|all| all.iter().any(tells)), || problems.to_string())
    });
}

#[track_caller]
fn send(server: &Server, token: &str, method: &str, path: &str, body: &Value) -> Answer {
    server.client().with_token(token).send(method, path, Some(body)).expect("it answers")
}

#[track_caller]
fn expect_no_room(answer: &Answer) {
    assert_eq!((answer.status, answer.header("x-carrack-error-code")), (503, Some("no_room")), "{answer:?}");
    assert!(answer.body.contains("nearly full") && answer.body.contains("disk_reserve"), "{answer:?}");
}

fn value_of(metrics: &str, name: &str) -> f64 {
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{name} is not shown: {metrics}"))
}
