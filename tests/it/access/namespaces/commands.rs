//! Commands honor `--namespace`, and the service names that they print can be typed back.

use std::path::PathBuf;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    command::{Carrack, CommandResult},
    ports::free_address,
    proxy::{EchoClient, Proxy, start_echo_server},
    wait,
};
use rustix::process::getuid;
use tempfile::TempDir;

use super::json_field;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn manage(cluster: &Cluster, line: &str) -> CommandResult {
    cluster.carrack(&words(line))
}

fn cluster_with_team() -> Cluster {
    let cluster = Cluster::form(1);
    manage(&cluster, "namespace create team-a").expect_output();
    cluster
}

fn agent_with_socket(cluster: &Cluster, directory: &TempDir) -> (Agent, PathBuf) {
    let socket = directory.path().join("run/agent.sock");
    let mut agent = Agent::new("n1", directory.path());
    agent.flags = vec!["--listen-socket".into(), socket.display().to_string()];
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();
    (agent, socket)
}

#[track_caller]
fn expect_usage_error(result: &CommandResult, reason: &str) {
    assert!(result.code == Some(2) && result.errors.contains(reason), "{result:?}");
}

#[test]
fn binding_rules_bind_names_in_the_named_namespace() {
    let cluster = cluster_with_team();
    let rule = |line: &str| manage(&cluster, &format!("acl binding-rule {line} --format json"));
    let create = "create --method unix --bind-type service --bind-name web";
    let own = json_field(rule(&format!("{create} --namespace team-a")), "ID");
    let other = json_field(rule(create), "ID");

    let names = |line: &str| {
        let rules = rule(line).expect_json();
        let names = rules
            .as_array()
            .expect("the value is not a JSON array")
            .iter()
            .map(|rule| rule["BindName"].as_str().expect("the binding rule has no BindName"));
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort();
        names
    };

    assert_eq!(names("list"), ["team-a/web", "web"]);
    assert_eq!(names("list --namespace team-a"), ["team-a/web"]);
    assert_eq!(names("list --namespace default"), ["web"]);

    assert_eq!(json_field(rule(&format!("update {own} --bind-name api --namespace team-a")), "BindName"), "team-a/api");
    for change in [format!("update {other} --bind-name api"), format!("delete {other}")] {
        expect_usage_error(&rule(&format!("{change} --namespace team-a")), "is not in the namespace `team-a`");
    }

    let node = rule("create --method unix --bind-type node --bind-name n1 --namespace team-a");
    expect_usage_error(&node, "cannot bind a node");

    rule(&format!("delete {own} --namespace team-a")).expect_output();
    assert_eq!(names("list"), ["web"]);
}

#[test]
fn proxies_use_the_named_namespace_for_their_service_and_upstreams() {
    let cluster = cluster_with_team();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let (_agent, socket) = agent_with_socket(&cluster, &directory);

    let selector = format!("unix.uid == {}", getuid().as_raw());
    for service in ["web", "api"] {
        let create = words("--namespace team-a acl binding-rule create --method unix --bind-type service");
        cluster.carrack(&[&create[..], &["--selector", &selector, "--bind-name", service]].concat()).expect_output();
    }
    manage(&cluster, "--namespace team-a intention create --allow api web").expect_output();

    let program = start_echo_server();
    let inbound = free_address();
    let outbound = free_address();
    let start = |service: &str, line: String| {
        let proxy = Proxy::start(service, &socket, &words(&format!("--namespace team-a {line}")));
        let ready = format!("proxy of team-a/{service}");
        wait::until("the proxy's certificate", || wait::holds(proxy.log().contains(&ready), || proxy.log()));
        proxy
    };
    let _web = start("web", format!("--listen {inbound} --to {program}"));
    let upstreams = format!("--upstream web={outbound}@{inbound} --upstream default/db={}@{inbound}", free_address());
    let api = start("api", upstreams);

    wait::until("a connection through both proxies", || EchoClient::connect(outbound));
    wait::until("the list of upstreams", || wait::holds(api.log().contains("=> default/db at"), || api.log()));
    assert!(!api.log().contains("note:"), "{}", api.log());
}

#[test]
fn envoy_bootstrap_pins_upstreams_to_the_named_namespace() {
    let bootstrap = |line: &str| Carrack::new(words(&format!("envoy bootstrap {line}=127.0.0.1:1@127.0.0.1:2")));
    let pins = |result: &CommandResult, namespace: &str| {
        // The printed SPIFFE ID matcher is a regular expression in JSON, in which `-` is escaped.
        result.output.replace('\\', "").contains(&format!("/ns/{namespace}/dc/[^/]+/svc/web"))
    };

    for command in [
        bootstrap("--namespace team-a api --upstream web"),
        bootstrap("api --upstream web").env("CONSUL_NAMESPACE", "team-a"),
    ] {
        let result = command.run();
        assert!(pins(&result, "team-a") && result.errors.is_empty(), "{result:?}");
        assert_eq!(result.expect_json()["node"]["id"], "team-a/api");
    }

    for (line, has_hint) in [
        ("team-a/api --upstream web", true),
        ("team-a/api --upstream default/web", false),
        ("--namespace team-a api --upstream default/web", false),
        ("api --upstream web", false),
    ] {
        let result = bootstrap(line).run();
        assert!(pins(&result, "default"), "{result:?}");
        assert_eq!(result.errors.contains("the upstream `web` resolves to default/web"), has_hint, "{result:?}");
    }
}

#[test]
fn printed_service_names_mean_the_same_service_when_typed_back() {
    let cluster = cluster_with_team();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let rules = "acl = \"write\" service_prefix \"\" { policy = \"write\" intentions = \"write\" }";
    let create = words("--namespace team-a acl policy create --name administrators --rules");
    cluster.carrack(&[&create[..], &[rules]].concat()).expect_output();
    let token = manage(&cluster, "--namespace team-a acl token create --policy administrators --format json");
    let administrator = json_field(token, "SecretID");

    let sources = ["default/web", "team-a/web", "default/*", "team-a/*", "*/*"];
    for source in sources {
        manage(&cluster, &format!("intention create --allow {source} team-a/db --description {source}"))
            .expect_output();
    }

    // Each intention's description identifies it, whatever the spelling of its source.
    for (token, flag) in [(&administrator, ""), (&cluster.token, "--namespace team-a "), (&cluster.token, "")] {
        let run = |line: &str| cluster.any().carrack(token, &words(&format!("{flag}{line}")));
        let table = run("intention match team-a/db").expect_output();
        let rows: Vec<Vec<&str>> = table.lines().skip(1).map(|row| row.split_whitespace().collect()).collect();
        assert_eq!(rows.len(), sources.len(), "{table}");

        for row in rows {
            let source = row[0];
            let destination = row[1];
            let expected_source = row[4];
            let line = format!(
                "intention create --allow {source} {destination} --description {expected_source} --format json"
            );
            let written = run(&line).expect_json();
            let field =
                |name: &str| written[name].as_str().expect("the field is missing or is not a string").to_owned();
            assert_eq!(format!("{}/{}", field("SourceNS"), field("SourceName")), expected_source, "{table}");
        }
        assert_eq!(table.lines().any(|row| row.starts_with("web ")), token == &cluster.token && flag.is_empty());
    }

    let get = |name: &str| format!("leaf get {name} --out {} --format json", directory.path().display());
    let identity = json_field(manage(&cluster, &format!("--namespace team-a {}", get("default/web"))), "SpiffeID");
    assert!(identity.contains("/ns/default/"), "{identity}");

    for line in [get("default/web"), "acl token create --service-identity default/web".into()] {
        let result = cluster.any().carrack(&administrator, &words(&line));
        assert_eq!(
            result.code,
            Some(1),
            "expected the command to fail instead of treating default/web as team-a/web: {result:?}"
        );
    }

    for kind in ["token create", "role create --name web"] {
        manage(&cluster, &format!("--namespace team-a acl {kind} --service-identity web")).expect_output();
    }
    for kind in ["token", "role"] {
        let table = manage(&cluster, &format!("--namespace * acl {kind} list")).expect_output();
        assert!(table.split_whitespace().any(|word| word == "team-a/web"), "{table}");
    }
}

#[test]
fn certificates_are_exported_and_revoked_only_in_the_named_namespace() {
    let cluster = cluster_with_team();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let [own, other] = ["team-a/web", "default/web"].map(|service| {
        let out = directory.path().join(service);
        manage(&cluster, &format!("leaf get {service} --out {} --format json", out.display())).expect_json()
    });

    let text = |leaf: &serde_json::Value, field: &str| {
        leaf[field].as_str().expect("the field is missing or is not a string").to_owned()
    };
    let within = |line: &str| manage(&cluster, &format!("--namespace team-a {line}"));

    let exported = within("issuance export").expect_output();
    assert!(exported.lines().count() == 1 && exported.contains("/ns/team-a/"), "{exported}");

    for selection in [text(&other, "SerialNumber"), format!("--spiffe-id {}", text(&other, "SpiffeID"))] {
        expect_usage_error(&within(&format!("leaf revoke {selection}")), "is not in the namespace `team-a`");
    }

    let accessor = json_field(manage(&cluster, "acl token read self --format json"), "AccessorID");
    let revoked = within(&format!("leaf revoke --accessor {accessor}")).expect_output();
    assert!(revoked.contains("/ns/team-a/") && !revoked.contains("/ns/default/"), "{revoked}");

    within(&format!("leaf revoke {}", text(&own, "SerialNumber"))).expect_output();
    let all = manage(&cluster, "leaf revoked --format json").expect_json();
    assert_eq!(all.as_array().map(Vec::len), Some(1), "{all}");
}

#[test]
fn probes_use_the_named_namespace() {
    let cluster = cluster_with_team();
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let (agent, _) = agent_with_socket(&cluster, &directory);

    let probes = format!("web@{0},default/api@{0}", agent.http);
    manage(&cluster, &format!("--namespace team-a ca status --watch --probe {probes}")).expect_output();

    for service in ["team-a/web", "default/api"] {
        wait::until("the probe's certificate", || {
            let leaves = manage(&cluster, &format!("leaf list --service {service} --format json")).expect_json();
            wait::holds(leaves.as_array().is_some_and(|leaves| !leaves.is_empty()), || service.to_owned())
        });
    }
}
