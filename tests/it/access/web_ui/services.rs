//! The pages of services, and the list of intentions when the matrix is too small.

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::{Http, get, put},
    tokens::team_administrator,
    wait,
};
use serde_json::json;

use super::{csrf_token, from_own_page, sign_in};

pub(super) fn signed_in(cluster: &Cluster, api: &Http) -> Http {
    let session = sign_in(cluster.any(), api.token().expect("the client has no token"));
    from_own_page(cluster.any()).with_header("cookie", &session)
}

/// Returns a page, with its slashes and ampersands unescaped.
#[track_caller]
pub(super) fn page(browser: &Http, path: &str) -> String {
    let response = get(browser, path);
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    response.body.replace("&#x2f;", "/").replace("&amp;", "&")
}

#[track_caller]
pub(super) fn between<'a>(page: &'a str, start: &str, end: &str) -> &'a str {
    let found = page.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    found.unwrap_or_else(|| panic!("the page lacks {start}: {page}")).0
}

#[track_caller]
fn section<'a>(page: &'a str, id: &str) -> &'a str {
    between(page, &format!("<section id=\"{id}\">"), "</section>")
}

#[track_caller]
pub(super) fn assert_contains(page: &str, expected: &str) {
    assert!(page.contains(expected), "the page lacks {expected}: {page}");
}

pub(super) fn write_intention(api: &Http, source: &str, destination: &str, action: &str) {
    let path = format!("/v1/connect/intentions/exact?source={source}&destination={destination}");
    put(api, &path, &json!({ "Action": action, "Description": "kept" }));
}

#[test]
fn a_namespace_administrator_sees_its_own_services_and_allows_a_denied_caller() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let team = team_administrator(&operator);
    let browser = signed_in(&cluster, &team);
    assert_contains(&page(&browser, "/ui/services"), "No services yet");

    let own_leaf = team.read("/v1/agent/connect/ca/leaf/db").unwrap();
    let other_leaf = operator.read("/v1/agent/connect/ca/leaf/payroll").unwrap();
    cluster.carrack(&["service", "names", "team/db", "--dns", "db.internal"]).expect_output();
    cluster.carrack(&["service", "names", "payroll", "--dns", "payroll.internal"]).expect_output();
    write_intention(&team, "web", "*", "allow");
    write_intention(&team, "*", "db", "deny");
    write_intention(&team, "default/payroll", "db", "deny");

    let list = page(&browser, "/ui/services");
    assert!(list.contains(">2 services<") && !list.contains("payroll"), "{list}");

    // The wildcard that denies `db` overrides the wildcard that allows `web`.
    let details = page(&browser, "/ui/services/details?service=db");
    assert_contains(between(section(&details, "callers"), ">team/web<", "</tr>"), ">Deny<");
    assert_contains(section(&details, "certificates"), own_leaf["SerialNumber"].as_str().unwrap());
    assert_contains(section(&details, "names"), "db.internal");

    let forbidden = page(&browser, "/ui/services/details?service=default/payroll");
    assert_eq!(forbidden.matches("This section needs").count(), 7, "{forbidden}");
    assert_eq!(get(&browser, "/ui/services/details?service=*").status, 400);

    let explanation = page(&browser, "/ui/intentions/explain?source=default/payroll&destination=db&service=db");
    let form = format!("csrf={}&{}", csrf_token(&browser), between(&explanation, "/save-intention?", "\""));
    let saved = browser.post_form("/ui/actions/save-intention", &form).unwrap();
    assert_eq!(saved.header("location"), Some("/ui/services/details?service=db&done=save-intention"));

    let stored = team.read("/v1/connect/intentions/exact?source=default/payroll&destination=db").unwrap();
    assert_eq!([&stored["Action"], &stored["Description"]], ["allow", "kept"]);

    assert_administrator_is_confined(&team, other_leaf["SerialNumber"].as_str().unwrap());
}

/// Checks that no parameter reveals `payroll`, which is in the namespace `default`.
fn assert_administrator_is_confined(team: &Http, payroll_serial: &str) {
    for route in ["leaves", "service-names", "edges"] {
        let list = |query: &str| get(team, &format!("/v1/carrack/{route}?{query}"));
        for query in ["", "ns=team", "as-administrator=false", "as-administrator=true&ns=default"] {
            assert_eq!(list(query).status, 403, "{route}?{query}");
        }
        assert_eq!(list("as-administrator=true&ns=*").status, 400);

        for query in ["", "namespace=default", "service=default/payroll", &format!("serial={payroll_serial}")] {
            let response = list(&format!("as-administrator=true&{query}"));
            assert!(response.status == 200 && !response.body.contains("payroll"), "{query}: {}", response.body);
        }
    }

    assert_eq!(get(team, "/v1/carrack/remote/leaves?as-administrator=true").status, 403);
}

#[test]
fn many_services_are_paginated_and_their_intentions_default_to_a_list() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let browser = signed_in(&cluster, &operator);

    write_intention(&operator, "db", "backup", "deny");
    assert_contains(&page(&browser, "/ui/intentions"), "Who may reach whom");

    let sources = (0..60).map(|number| json!({ "Name": format!("client-{number:02}"), "Action": "allow" }));
    let entry = json!({ "Kind": "service-intentions", "Name": "db", "Sources": Vec::from_iter(sources) });
    put(&operator, "/v1/config", &entry);
    assert!(!page(&browser, "/ui/intentions").contains("Who may reach whom"));

    for (path, expected) in [
        ("intentions?view=matrix", "sources not shown"),
        ("intentions?view=matrix&rows=5", "client-59 to db:"),
        ("intentions?view=denials", "No denials"),
        ("intentions?search=DB", ">61 intentions<"),
        ("intentions?source=CLIENT-1&destination=db", ">10 intentions<"),
        ("intentions?effect=deny", ">1 intention<"),
        ("services", "Page 1 of 2"),
        ("services?search=Client-5", ">10 services<"),
        ("services/details?service=default/db", "Show all 61"),
        ("services/details?service=default/db", "Show all 60 callers"),
        ("services/details?service=default/db&section=topology&page=2", "Diagnose client-59 to db"),
        ("services/details?service=default/db&section=callers&page=2", ">client-59<"),
    ] {
        assert_contains(&page(&browser, &format!("/ui/{path}")), expected);
    }
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_namespace_administrator_sees_the_instances_and_denials_of_its_own_services() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().unwrap();
    let operator = cluster.client();
    let team = team_administrator(&operator);
    let browser = signed_in(&cluster, &team);
    let agent = Agent::join(&cluster, "host-1", directory.path());
    let workload = agent.client().with_token(&cluster.token);

    let registration = json!({ "Name": "db", "Port": 5432, "Check": { "TTL": "1h" } });
    put(&workload, "/v1/agent/service/register?ns=team", &registration);
    put(&workload, "/v1/agent/check/update/service:db?ns=team", &json!({ "Status": "critical", "Output": "<b>full" }));
    let caller = workload.read("/v1/agent/connect/ca/leaf/web").unwrap();
    for (namespace, target) in [("team", "db"), ("default", "payroll")] {
        let body = json!({ "Target": target, "Namespace": namespace, "ClientCertURI": caller["ServiceURI"] });
        let decision = workload.send("POST", "/v1/agent/connect/authorize", Some(&body)).unwrap();
        assert_eq!(decision.json()["Authorized"], false);
    }

    let details = || page(&browser, "/ui/services/details?service=team/db");
    wait::until("the instance and both denials", || {
        let edges = get(&operator, "/v1/carrack/edges").json();
        wait::holds(edges[1].is_object() && section(&details(), "instances").contains("&lt;b&gt;full"), details)
    });
    assert_contains(section(&details(), "instances"), "host-1");
    assert_contains(&details(), "Explain the denial of default/web to team/db");
    assert_contains(&page(&browser, "/ui/services?state=denied"), ">1 service<");

    for path in ["/v1/carrack/edges?as-administrator=true", "/v1/carrack/edges?as-administrator=true&ns=team"] {
        let edges = get(&team, path).body;
        assert!(edges.contains("team/db") && !edges.contains("payroll"), "{edges}");
    }

    write_intention(&team, "default/web", "db", "allow");
    assert_contains(section(&details(), "denials"), "Allowed now");
    assert_contains(&page(&browser, "/ui/services?state=denied"), ">0 services<");
}
