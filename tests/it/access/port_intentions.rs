//! Intentions for one port of a service: through real proxies, in the API, in a secondary, and after a restart.

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    discovery::Datacenter,
    http::Http,
    ports::free_address,
    proxy::{EchoClient, start_echo_server},
    server::Start,
    tokens, wait,
    wan::Wan,
};
use serde_json::{Value, json};

#[track_caller]
fn run(cluster: &Cluster, line: &str) -> String {
    cluster.carrack(&Vec::from_iter(line.split(' '))).expect_output()
}

/// Returns whether `api` may reach this port of `web`.
fn authorize(client: &Http, port: Option<u16>) -> Result<bool, String> {
    let roots = client.read("/v1/agent/connect/ca/roots")?;
    let api = format!("spiffe://{}/ns/default/dc/dc1/svc/api", roots["TrustDomain"].as_str().unwrap_or_default());

    let body = json!({ "Target": "web", "Port": port, "ClientCertURI": api });
    let response = client.send("POST", "/v1/agent/connect/authorize", Some(&body))?;
    wait::holds(response.status == 200, || response.body.clone())?;
    Ok(response.json()["Authorized"] == true)
}

/// Returns the decisions for port 80, for port 9090, and without a port.
fn decisions(client: &Http) -> Result<[bool; 3], String> {
    Ok([authorize(client, Some(80))?, authorize(client, Some(9090))?, authorize(client, None)?])
}

#[track_caller]
fn wait_for_decisions(client: &Http, expected: [bool; 3]) {
    wait::until(&format!("the decisions {expected:?}"), || {
        let decided = decisions(client)?;
        wait::holds(decided == expected, || format!("{decided:?}"))
    });
}

fn destinations(intentions: &Value) -> Vec<&str> {
    intentions.as_array().into_iter().flatten().filter_map(|row| row["DestinationName"].as_str()).collect()
}

#[test]
fn each_proxy_enforces_the_intentions_of_its_own_port() {
    let datacenter = Datacenter::form();
    let host = datacenter.add_host("n1", &["api", "web"]);
    let applications = [(); 2].map(|()| start_echo_server());
    let [public, admin] = applications.map(|application| {
        let (inbound, upstream) = (free_address(), free_address());
        let web = host.start_proxy("web", &format!("--listen {inbound} --to {application}"));
        (upstream, web, host.start_proxy("api", &format!("--upstream web={upstream}@{inbound}")))
    });
    let [mut to_public, mut to_admin] =
        [public.0, admin.0].map(|upstream| wait::until("a connection", || EchoClient::connect(upstream)));

    let admin_port = format!("web:{}", applications[1].port());
    datacenter.run(&format!("intention create --deny * {admin_port}"));
    assert!(to_admin.receive_line().is_err_and(|error| error.contains("reset")));
    assert!(EchoClient::connect(admin.0).is_err());
    to_public.echo("still open").unwrap();

    datacenter.run(&format!("intention create --allow api {admin_port}"));
    datacenter.run("intention create --deny api web");
    assert!(to_public.receive_line().is_err_and(|error| error.contains("reset")));
    EchoClient::connect(admin.0).unwrap();
}

#[test]
fn a_port_is_its_own_config_entry_with_the_permissions_of_its_service() {
    let cluster = Cluster::form(1);
    let client = cluster.client();
    for line in ["--allow api web", "--allow prometheus web:9090", "--deny * web:9090"] {
        run(&cluster, &format!("intention create {line}"));
    }

    // A tool that rewrites the service's entry must not drop the port's denial.
    let entry = json!({ "Kind": "service-intentions", "Name": "web", "Sources": [{ "Name": "*", "Action": "allow" }] });
    assert_eq!(client.send("PUT", "/v1/config", Some(&entry)).unwrap().status, 200);
    assert_eq!(decisions(&client), Ok([true, false, false]));
    assert_eq!(client.read("/v1/config/service-intentions/web:9090").unwrap()["Sources"][0]["Precedence"], 12);

    let explanation = run(&cluster, "intention explain api web");
    assert!(
        explanation.contains("default/* => default/web:9090") && explanation.contains("without a port"),
        "{explanation}"
    );
    assert_eq!(
        ["api", "prometheus"]
            .map(|source| run(&cluster, &format!("intention check {source} web:9090")).contains("allowed")),
        [false, true]
    );

    let matching = |query: &str| client.read(&format!("/v1/connect/intentions/match?by=destination&{query}")).unwrap();
    assert_eq!(destinations(&matching("name=web")["web"]), ["web:9090", "web"]);
    assert_eq!(destinations(&matching("name=web&all-ports=true")["web"]), ["web:9090", "web:9090", "web"]);
    assert_eq!(destinations(&matching("name=web:80")["web:80"]), ["web"]);

    // A client that ignores ports must not apply these rules to the whole service.
    let rules = json!({ "Permissions": [{ "Action": "allow", "HTTP": { "PathPrefix": "/" } }] });
    let path = "/v1/connect/intentions/exact?source=prometheus&destination=web:9090";
    assert_eq!(client.send("PUT", path, Some(&rules)).unwrap().status, 200);
    let first = &matching("name=web")["web"][0];
    assert_eq!(
        [&first["SourceName"], &first["Action"], &first["Permissions"]],
        [&json!("prometheus"), &json!("deny"), &Value::Null]
    );

    run(&cluster, r#"acl policy create --name web --rules service"web"{intentions="write",policy="read"}"#);
    let owner = client.with_token(tokens::secret(&tokens::create_with_cli(&cluster, &["--policy", "web"])));
    let statuses = ["web:22", "db:22", "*:22", "web:0"].map(|destination| {
        let path = format!("/v1/connect/intentions/exact?source=api&destination={destination}");
        owner.send("PUT", &path, Some(&json!({ "Action": "deny" }))).unwrap().status
    });
    assert_eq!(statuses, [200, 403, 400, 400]);
}

#[test]
fn a_blocking_query_on_a_service_returns_after_each_change_of_a_port() {
    let cluster = Cluster::form(1);
    let index = || {
        let response = cluster.client().send("GET", "/v1/connect/intentions/match?by=destination&name=Web", None);
        response.unwrap().header("x-consul-index").unwrap().parse::<u64>().unwrap()
    };

    let mut indexes = vec![index()];
    for line in [
        "create --deny api web:9090",
        "create --allow api Web",
        "create --deny api web:80",
        "delete api Web",
        "delete api web:9090",
        "delete api web:80",
    ] {
        run(&cluster, &format!("intention {line}"));
        indexes.push(index());
    }
    assert!(indexes.is_sorted_by(|earlier, later| earlier < later), "{indexes:?}");
}

#[test]
fn a_secondary_replicates_a_port_and_keeps_it_across_a_restart() {
    let wan = Wan::new(std::time::Duration::ZERO);
    let primary = Cluster::builder(1).wan(&wan).form();
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    run(&primary, "intention create --allow api web");

    // The primary refuses a port until the secondary has announced its feature level.
    wait::until("the write", || {
        secondary.carrack(&["intention", "create", "--deny", "api", "web:9090"]).output_or_reason()
    });
    wait_for_decisions(&secondary.client(), [true, false, false]);

    secondary.kill_all();
    secondary.servers[0].start(Start::Again);
    wait_for_decisions(&secondary.client(), [true, false, false]);

    run(&primary, "intention delete api web:9090");
    wait_for_decisions(&secondary.client(), [true; 3]);
}

#[test]
fn a_client_that_needs_the_default_policy_is_suggested_although_a_port_denies_it() {
    let cluster = Cluster::builder(1).flags(&["--default-intention-policy", "allow"]).form();
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::join(&cluster, "n1", directory.path());
    run(&cluster, "intention create --deny * web:9090");

    assert_eq!(authorize(&agent.client().with_token(&cluster.token), Some(80)), Ok(true));
    wait::until("the suggestion", || {
        let suggestions = run(&cluster, "intention suggest");
        wait::holds(suggestions.contains("--allow api web\n"), || suggestions)
    });
}
