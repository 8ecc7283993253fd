//! Pages and CLI lists report that permissions or limits hide something, and reveal nothing about it.

use carrack_proto::agent::Traffic;
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    grpc::report_as_new_agent,
    http::{Http, get, put},
    tokens::{self, team_administrator},
    wait,
};
use serde_json::json;

use super::services::{assert_contains, between, page, signed_in, write_intention};

const NOTICE: &str = "permissions may hide data";

fn client_with_rules(operator: &Http, policy: &str, rules: &str) -> Http {
    operator.with_token(tokens::secret(&tokens::create_with_rules(operator, policy, rules)))
}

fn register_critical(cluster: &Cluster, agent: &Agent, namespace: &str, service: &str) {
    let body = json!({ "Name": service, "Port": 5432, "Check": { "TTL": "1h", "Status": "critical" } });
    put(&agent.client().with_token(&cluster.token), &format!("/v1/agent/service/register?ns={namespace}"), &body);

    wait::until("the instance in the catalog", || {
        let instances = get(&cluster.client(), &format!("/v1/carrack/services/{service}?ns={namespace}"));
        wait::holds(instances.body.contains("critical"), || instances.body.clone())
    });
}

/// Returns the standard error of a command, and checks that its output is still JSON.
#[track_caller]
fn notes(cluster: &Cluster, client: &Http, command: &str) -> String {
    let arguments = Vec::from_iter(command.split(' ').chain(["--format", "json"]));
    let result = cluster.any().carrack(client.token().expect("the client has no token"), &arguments);

    let errors = result.errors.clone();
    assert!(result.expect_json().is_array(), "{command}");
    errors
}

#[test]
fn hidden_health_and_intentions_are_not_shown_as_good_news() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().unwrap();
    let operator = cluster.client();
    let agent = Agent::join(&cluster, "host-1", directory.path());
    register_critical(&cluster, &agent, "default", "db");
    write_intention(&operator, "web", "db", "allow");
    cluster.carrack(&["service", "names", "db", "--dns", "db.internal"]).expect_output();

    let observer = client_with_rules(&operator, "observer", r#"operator = "read""#);
    let without_nodes = client_with_rules(&operator, "services", r#"service_prefix "" { policy = "read" }"#);
    let all_but_db = r#"service_prefix "" { policy = "read" } service "db" { policy = "deny" }"#;
    let all_but_db = client_with_rules(&operator, "others", all_but_db);

    for (client, missing) in [(&observer, "service:read"), (&without_nodes, "node:read"), (&all_but_db, "service:read")]
    {
        let unhealthy = page(&signed_in(&cluster, client), "/ui/services?state=unhealthy");
        assert_contains(between(&unhealthy, NOTICE, "</p>"), missing);
        assert!(!unhealthy.contains("No service is unhealthy") && !unhealthy.contains("0 services"), "{unhealthy}");

        for command in ["service list", "service list db"] {
            assert_contains(&notes(&cluster, client, command), missing);
        }
    }

    let browser = signed_in(&cluster, &observer);
    assert_eq!(between(&page(&browser, "/ui/services"), "service-default/db", "</tr>").matches("Hidden").count(), 2);
    assert!(!page(&browser, "/ui/intentions").contains("0 intentions"));
    assert_contains(&page(&browser, "/ui/rotation"), "audit:read");
    assert_contains(&page(&browser, "/ui/search?q=web"), NOTICE);
    assert_contains(&notes(&cluster, &observer, "intention list"), "intention:read");

    let browser = signed_in(&cluster, &without_nodes);
    for (path, expected) in [
        ("services?state=denied", "No denial that you may read"),
        ("services/details?service=db", "No instance that you may read"),
        ("intentions/explain?source=web&destination=db", NOTICE),
    ] {
        assert_contains(&page(&browser, &format!("/ui/{path}")), expected);
    }
}

#[test]
fn a_tenant_learns_nothing_from_the_notices_and_a_management_token_gets_none() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().unwrap();
    let operator = cluster.client();
    let agent = Agent::join(&cluster, "host-1", directory.path());
    let team = team_administrator(&operator);
    let delegation = json!({ "Add": ["team.internal"] });
    put(&operator, "/v1/carrack/dns-delegation/team", &delegation);

    let probes = [
        "service list",
        "intention list",
        "acl token list",
        "namespace list",
        "service names",
        "service list default/payroll",
        "service list --namespace *",
        "service list --namespace default",
        "intention list --namespace default",
        "acl token list --namespace *",
        "acl policy list --namespace *",
    ];
    let before = probes.map(|command| notes(&cluster, &team, command));
    assert_eq!(before[..3], [""; 3]);
    before[3..].iter().for_each(|note| assert_contains(note, "entries may be hidden"));

    register_critical(&cluster, &agent, "default", "payroll");
    write_intention(&operator, "web", "payroll", "allow");
    put(&operator, "/v1/acl/role", &json!({ "Name": "payroll" }));
    put(&operator, "/v1/carrack/acme/credential", &json!({ "Service": "payroll" }));
    assert_eq!(probes.map(|command| notes(&cluster, &team, command)), before);

    let others = ["acl role list --namespace *", "acme credential list --namespace *"];
    others.iter().for_each(|command| assert_contains(&notes(&cluster, &team, command), "entries may be hidden"));

    let lists = ["services", "intentions", "access", "access?kind=policies", "access?kind=roles", "access/acme"];
    let browser = signed_in(&cluster, &team);
    for list in lists {
        let shown = page(&browser, &format!("/ui/{list}"));
        assert!(shown.contains(NOTICE) && !shown.contains("payroll"), "{shown}");
    }
    for complete in ["/ui/services/details?service=web", "/ui/access/new-token"] {
        assert!(!page(&browser, complete).contains(NOTICE), "{complete}");
    }

    write_intention(&team, "web", "db", "allow");
    for command in probes.iter().chain(&others) {
        assert_eq!(notes(&cluster, &operator, command), "", "{command}");
    }

    let browser = signed_in(&cluster, &operator);
    for path in lists.iter().chain(&["", "rotation", "search?q=missing", "services?search=missing"]) {
        let shown = page(&browser, &format!("/ui/{path}"));
        assert!(!shown.contains(NOTICE) && !shown.contains("you may"), "{shown}");
    }
}

#[test]
fn a_local_token_does_not_present_its_datacenter_as_all_of_them() {
    let primary = Cluster::form(1);
    let operator = primary.client();
    let local = tokens::create(&operator, &json!({ "Local": true, "Policies": [{ "Name": "global-management" }] }));
    let browser = signed_in(&primary, &operator.with_token(tokens::secret(&local)));
    assert!(!page(&browser, "/ui/").contains(NOTICE));

    let _secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    for path in ["/ui/", "/ui/trust", "/ui/certificates"] {
        let shown = page(&browser, path);
        assert!(shown.contains("cannot read the other datacenters") && !shown.contains("No problems."), "{shown}");
    }
}

#[test]
fn the_list_of_denials_warns_after_an_agent_has_dropped_pairs() {
    let cluster = Cluster::form(1);
    let browser = signed_in(&cluster, &cluster.client());
    let denials = || page(&browser, "/ui/intentions?view=denials");
    let warns = || denials().contains("Traffic data is missing");
    assert!(!warns());

    let report = Traffic { dropped_namespaces: vec!["default".into()], ..Traffic::default() };
    report_as_new_agent(&cluster, "n1", report).unwrap();
    wait::until("the warning", || wait::holds(warns(), denials));
}
