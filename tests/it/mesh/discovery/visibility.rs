//! What operators and Consul's consumers see of nodes, failing instances and missing gateways.

use carrack_tests::{
    cluster::Cluster, discovery::Datacenter, http, ports::free_address, proxy::Proxy, status, tokens, wait,
};
use serde_json::json;

#[test]
fn each_node_has_one_id_in_every_route_and_after_a_restart() {
    let datacenter = Datacenter::form();
    let mut hosts = ["n1", "n2"].map(|node| datacenter.add_host(node, &[]));
    for host in &hosts {
        let client = host.agent.client().with_token(&datacenter.cluster.token);
        assert_eq!(http::put(&client, "/v1/agent/service/register", &json!({ "Name": "web" })).status, 200);
    }
    datacenter.wait_for_health("web", &["passing", "passing"]);

    let client = hosts[0].agent.client().with_token(&datacenter.cluster.token);
    let nodes = http::get(&client, "/v1/catalog/nodes").json();
    assert_ne!(nodes[0]["ID"], nodes[1]["ID"]);
    assert_eq!(nodes[0]["TaggedAddresses"]["lan"], nodes[0]["Address"]);

    hosts[0].agent.kill();
    hosts[0].agent.start(None);
    hosts[0].agent.wait_until_ready();
    http::put(&client, "/v1/agent/service/register", &json!({ "Name": "db" }));
    datacenter.wait_for_health("db", &["passing"]);
    client.send("POST", "/v1/query", Some(&json!({ "Name": "q", "Service": { "Service": "db" } }))).unwrap();

    for (path, pointer) in [
        ("agent/self", "/Config/NodeID"),
        ("catalog/node/n1", "/Node/ID"),
        ("catalog/node-services/n1", "/Node/ID"),
        ("catalog/service/web", "/0/ID"),
        ("health/service/web", "/0/Node/ID"),
        ("query/q/execute", "/Nodes/0/Node/ID"),
    ] {
        assert_eq!(http::get(&client, &format!("/v1/{path}")).json().pointer(pointer), Some(&nodes[0]["ID"]), "{path}");
    }
}

#[test]
fn only_a_token_that_may_register_a_service_learns_the_node_name() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &[]);
    let manager = datacenter.cluster.client();
    assert_eq!(http::put(&manager, "/v1/namespace", &json!({ "Name": "team-a" })).status, 200);

    for (number, (namespace, rules, node_name)) in [
        ("team-a", r#"service_prefix "" { policy = "write" }"#, Some("n1")),
        ("default", r#"service "web" { policy = "write" }"#, Some("n1")),
        ("default", r#"service_prefix "" { policy = "read" }"#, None),
        ("default", r#"service "web" { policy = "write" } service "web" { policy = "deny" }"#, None),
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("p{number}");
        http::put(&manager, &format!("/v1/acl/policy?ns={namespace}"), &json!({ "Name": name, "Rules": rules }));
        let token =
            http::put(&manager, &format!("/v1/acl/token?ns={namespace}"), &json!({ "Policies": [{ "Name": name }] }));

        let about = http::get(&host.agent.client().with_token(tokens::secret(&token.json())), "/v1/agent/self").json();
        let mut expected = json!({ "Config": { "Datacenter": "dc1" } });
        if let Some(node_name) = node_name {
            expected["Config"]["NodeName"] = node_name.into();
        }
        assert_eq!(about, expected, "{rules}");
    }
}

#[test]
fn the_output_of_a_failing_check_and_the_reason_for_maintenance_are_shown_as_text() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &[]);
    let client = host.agent.client().with_token(&datacenter.cluster.token);

    for (path, body) in [
        ("service/register", json!({ "Name": "web", "Check": { "TTL": "1h", "Status": "passing" } })),
        ("check/update/service:web", json!({ "Status": "critical", "Output": "disk full\n\u{1b}[2Jforged row" })),
        ("service/maintenance/web?enable=true&reason=upgrade", json!({})),
    ] {
        assert_eq!(http::put(&client, &format!("/v1/agent/{path}"), &body).status, 200, "{path}");
    }

    let table = wait::until("both texts in the catalog", || {
        let table = datacenter.run("service list web");
        wait::holds(table.contains("disk full") && table.contains("Maintenance Mode: upgrade"), || table.clone())?;
        Ok(table)
    });
    assert!(!table.contains('\u{1b}'), "{table}");
    assert!(table.lines().any(|line| line.contains("disk full") && line.contains("forged row")), "{table}");
    assert!(datacenter.run("service list web --format json").contains(r#""Output": "disk full"#));

    let checks = http::get(&client, "/v1/health/checks/web").body;
    assert!(checks.contains(r#""Output":"disk full"#) && checks.contains(r#""Notes":"upgrade""#), "{checks}");
}

#[test]
fn status_reports_a_missing_gateway_only_if_a_proxy_needs_one() {
    let datacenter = Datacenter::form();
    let _secondary = Cluster::builder(1).secondary("dc2", &datacenter.cluster).form();
    let host = datacenter.add_host("n1", &["api"]);
    let client = host.agent.client().with_token(&datacenter.cluster.token);

    let service = json!({ "Service": "web", "Connect": true, "Failover": { "Datacenters": ["dc2"] } });
    client.send("POST", "/v1/query", Some(&json!({ "Name": "web-ha", "Service": service }))).unwrap();
    assert_eq!(status::problem_messages(&datacenter.cluster, "gateway_missing"), "");

    let _caller = host.start_caller("api", "query:web-ha");
    status::wait_for_problem(&datacenter.cluster, "gateway_missing", "no gateway is registered");

    let routes = host.directory.path().join("routes.toml");
    std::fs::write(&routes, "[routes]").expect("failed to write the routes");
    let gateway_host = datacenter.add_host("n2", &["mesh-gateway"]);
    let flags = ["--socket", &gateway_host.socket.display().to_string(), "--register"];
    let _gateway = Proxy::start_gateway(free_address(), &routes, &flags);
    status::wait_until_resolved(&datacenter.cluster, "gateway_missing");
}
