//! Consul's registration and check routes on an agent.

use std::{fs, os::unix::fs::PermissionsExt, thread};

use carrack_tests::{
    discovery::{Application, Datacenter, Host},
    http::Http,
    tokens, wait,
};
use serde_json::{Value, json};

/// Starts a server and an agent, and returns a client of the agent with the management token.
fn start() -> (Datacenter, Host, Http) {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &["api"]);
    let client = host.agent.client().with_token(&datacenter.cluster.token);
    (datacenter, host, client)
}

/// Sends a PUT request, checks its status, and returns the response's body.
#[track_caller]
fn put(client: &Http, path: &str, body: Option<Value>, status: u16) -> String {
    let response = client.send("PUT", &format!("/v1/agent/{path}"), body.as_ref()).expect("no response");
    assert_eq!(response.status, status, "{path}: {}", response.body);
    response.body
}

#[track_caller]
fn register(client: &Http, service: Value, status: u16) -> String {
    put(client, "service/register", Some(service), status)
}

#[track_caller]
fn read(client: &Http, path: &str) -> Value {
    client.read(&format!("/v1/agent/{path}")).expect("the request failed")
}

#[track_caller]
fn ids(client: &Http, path: &str) -> Vec<String> {
    read(client, path).as_object().expect("expected an object").keys().cloned().collect()
}

#[track_caller]
fn wait_for_check(client: &Http, id: &str, status: &str, output: &str) {
    wait::until(&format!("the check {id} to be {status}"), || {
        let check = &read(client, "checks")[id];
        wait::holds(check["Status"] == status && check["Output"].to_string().contains(output), || check.to_string())
    });
}

#[test]
fn a_service_and_its_sidecar_survive_a_restart_and_a_damaged_file() {
    let (datacenter, mut host, client) = start();
    let listener = Application::start("sidecar");
    let upstreams = json!([{ "DestinationType": "prepared_query", "DestinationName": "db", "LocalBindPort": 9000 }]);
    let sidecar = json!({ "port": listener.address.port(), "check": {}, "proxy": { "upstreams": upstreams } });
    let mut web = json!({ "name": "web", "check": { "ttl": "1h" }, "connect": { "sidecar_service": sidecar } });
    register(&client, web.clone(), 200);
    register(&client, json!({ "Name": "db", "Check": null, "Checks": null }), 200);
    datacenter.wait_for_health("web", &["critical"]);

    put(&client, "check/pass/service%3Aweb", None, 200);
    datacenter.wait_for_health("web", &["passing"]);
    let proxy = read(&client, "service/web-sidecar-proxy");
    assert_eq!(proxy["Proxy"]["Upstreams"], upstreams);

    host.agent.kill();
    let db_file = host.agent.data_directory().join("registration-2");
    assert_eq!(fs::metadata(&db_file).unwrap().permissions().mode() & 0o777, 0o600);
    fs::write(&db_file, "damaged").unwrap();
    host.agent.start(None);
    host.agent.wait_until_ready();

    assert_eq!(ids(&client, "checks?filter=Status==passing").len(), 3);
    assert_eq!(read(&client, "service/web-sidecar-proxy"), proxy);
    read(&client, "connect/ca/leaf/web");
    register(&client, json!({ "Name": "db" }), 200);
    assert_eq!(fs::read(&db_file).unwrap(), b"damaged");

    thread::scope(|scope| {
        let hash = proxy["ContentHash"].as_str().unwrap();
        let path = format!("service/web-sidecar-proxy?hash={hash}");
        let watcher = client.clone();
        let blocked = scope.spawn(move || read(&watcher, &path));

        web["port"] = json!(8080);
        register(&client, web, 200);
        assert_eq!(blocked.join().unwrap()["Proxy"]["LocalServicePort"], 8080);
    });

    put(&client, "service/maintenance/web?enable=True&reason=upgrade", None, 200);
    assert_eq!(read(&client, "checks")["_service_maintenance:web"]["Notes"], "upgrade");
    datacenter.wait_for_health("web", &["critical"]);

    put(&client, "service/deregister/web", None, 200);
    assert_eq!(ids(&client, "services"), ["db"]);
    assert!(!host.agent.log().contains(&datacenter.cluster.token));
}

#[test]
fn checks_follow_their_targets() {
    let (datacenter, host, client) = start();
    let mut application = Application::start("web");
    let port = application.address.port();
    register(&client, json!({ "Name": "web" }), 200);
    let add = |name: &str, mut check: Value, status| {
        check["Name"] = json!(name);
        check["ServiceID"] = json!("web");
        check["Interval"] = json!("1s");
        put(&client, "check/register", Some(check), status)
    };

    let https = format!("https://{}/livez", datacenter.cluster.any().https);
    add("tcp", json!({ "TCP": application.address }), 200);
    add("http", json!({ "HTTP": format!("http://{}/missing?key=hunter2", host.agent.http) }), 200);
    add("unverified", json!({ "HTTP": https, "TLSSkipVerify": true }), 200);
    add("verified", json!({ "HTTP": https }), 200);
    wait_for_check(&client, "tcp", "passing", "connected");
    wait_for_check(&client, "http", "critical", "status 404");
    wait_for_check(&client, "unverified", "passing", "status 200");
    wait_for_check(&client, "verified", "critical", "certificate");
    assert!(!read(&client, "checks").to_string().contains("hunter2"));

    // Even without the guard, these addresses would reach only this test's own port.
    for address in [format!("0.0.0.0:{port}"), format!("[::ffff:0.0.0.0]:{port}")] {
        assert!(add("refused", json!({ "TCP": address }), 400).contains("checks.allowed_networks"));
    }
    assert!(add("refused", json!({ "Args": ["true"] }), 400).contains("Args"));

    application.stop();
    wait_for_check(&client, "tcp", "critical", "cannot connect");
    put(&client, "check/pass/tcp", None, 400);
    put(&client, "check/deregister/tcp", None, 200);

    register(&client, json!({ "Name": "web" }), 200);
    assert_eq!(ids(&client, "checks"), ["http", "unverified", "verified"]);
    put(&client, "service/register?replace-existing-checks", Some(json!({ "Name": "web" })), 200);
    assert_eq!(read(&client, "checks"), json!({}));
}

#[test]
fn a_token_changes_only_its_own_http_registrations() {
    let (datacenter, host, admin) = start();
    datacenter.run("namespace create team");
    let token = datacenter.run("acl token create --service-identity web --format json");
    let token: Value = serde_json::from_str(&token).unwrap();
    let web = host.agent.client().with_token(tokens::secret(&token));
    register(&admin, json!({ "Name": "db", "Check": { "TTL": "1h" } }), 200);
    register(&admin, json!({ "Name": "db", "Namespace": "team" }), 200);

    let proxy = json!({ "DestinationServiceName": "db" });
    for client in [&web, &host.agent.client()] {
        register(client, json!({ "Name": "db", "ID": "other" }), 403);
        register(client, json!({ "Name": "web", "ID": "db" }), 403);
        register(client, json!({ "Name": "web", "Namespace": "team" }), 403);
        register(client, json!({ "Name": "web", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy }), 403);
        put(client, "check/register", Some(json!({ "Name": "a", "ServiceID": "db", "TTL": "1h" })), 403);
        put(client, "check/update/service:db", Some(json!({ "Status": "passing" })), 403);
        put(client, "check/deregister/service:db", None, 403);
        put(client, "service/maintenance/db?enable=true", None, 403);
        put(client, "service/deregister/db", None, 403);
    }
    register(&web, json!({ "Name": "web", "Check": { "CheckID": "service:db", "TTL": "1h" } }), 409);
    assert_eq!(ids(&admin, "services?ns=*"), ["default/db", "team/db"]);
    assert_eq!(ids(&web, "services?ns=*"), ["default/db"]);

    let connect = json!({ "SidecarService": { "Check": { "TTL": "1h" } } });
    for (id, port) in [("web/1", 21_000), ("register-2", 21_001), ("web/1", 21_000)] {
        register(&web, json!({ "Name": "web", "ID": id, "Connect": connect }), 200);
        assert_eq!(read(&web, &format!("service/{id}-sidecar-proxy"))["Port"], port);
    }

    let _instance = host.start_instance("api", "one");
    let id = wait::until("the proxy to register", || {
        ids(&admin, "services?filter=Service==api").pop().ok_or_else(|| host.agent.log())
    });
    assert!(put(&admin, &format!("service/deregister/{id}"), None, 409).contains("socket"));
    assert!(register(&admin, json!({ "Name": "api", "ID": id }), 409).contains("socket"));
}
