//! Tests of commands that are scoped to one namespace.

use super::*;

const NAMES: &str = "/v1/carrack/service-names";

fn names_of(service: &str, names: &[&str]) -> Value {
    json!({ "Service": service, "DNSNames": names })
}

/// A server with a `ledger` in two namespaces.
fn ledgers() -> Canned {
    let all = json!([names_of("ledger", &["a.example"]), names_of("fin/ledger", &["b.example"])]);
    Canned::start(vec![
        ("GET /v1/carrack/service-names", 200, all.to_string()),
        ("PUT /v1/carrack/service-names", 200, names_of("fin/ledger", &["b.example", "c.example"]).to_string()),
        ("GET /v1/acl/token/self", 200, "{}".into()),
    ])
}

#[test]
fn dns_name_is_added_in_the_selected_namespace() {
    let server = ledgers();
    let printed = server.output(&["service", "names", "ledger", "--namespace", "fin", "--dns", "c.example"]);
    assert!(printed.contains("fin/ledger") && !printed.contains("a.example"), "{printed}");
    let (request, _, body) = server.seen().pop().expect("a request");
    assert_eq!((request, &body["Service"]), (format!("PUT {NAMES}"), &json!("fin/ledger")));

    for arguments in
        [&["service", "names", "--namespace", "fin"][..], &["service", "names", "ledger", "--namespace", "fin"]]
    {
        let printed = server.output(arguments);
        assert!(printed.contains("b.example") && !printed.contains("a.example"), "{printed}");
    }
    assert!(server.output(&["service", "names", "ledger"]).contains("a.example"));
    assert!(server.output(&["service", "names"]).contains("b.example"));
}

#[test]
fn removing_an_unassigned_dns_name_fails() {
    let server = ledgers();
    let (code, output, errors) = server.run(&["service", "names", "ledger", "--remove", "nothere.example"]);
    assert_eq!((code, output.as_str()), (ExitCode::FAILURE, ""));
    assert!(
        errors.contains("nothing was changed: the service ledger does not have the DNS names nothere.example"),
        "{errors}"
    );
    assert!(server.seen().iter().all(|(request, ..)| request.starts_with("GET")));
}

#[test]
fn leaf_list_is_scoped_to_the_selected_namespace() {
    let server = Canned::start(vec![]);
    for (arguments, request) in [
        (
            &["leaf", "list", "--service", "ledger", "--namespace", "fin"][..],
            "GET /v1/carrack/leaves?service=fin%2Fledger",
        ),
        (&["leaf", "list", "--namespace", "fin"], "GET /v1/carrack/leaves?namespace=fin"),
    ] {
        server.run(arguments);
        assert_eq!(server.seen()[0].0, request);
    }
}

#[test]
fn suggestions_are_scoped_to_the_selected_namespace() {
    let edge = |source: &str, destination: &str| json!({ "Source": source, "Destination": destination, "AllowedNow": true, "ByDefault": true });
    let edges = json!([edge("web", "ledger"), edge("web", "fin/ledger")]).to_string();
    let server = Canned::start(vec![("GET /v1/carrack/edges", 200, edges)]);

    let printed = server.output(&["intention", "suggest", "--namespace", "fin"]);
    assert_eq!(printed, "carrack intention create --allow default/web fin/ledger\n");

    let printed = server.output(&["edges", "ledger", "--namespace", "fin", "--format", "json"]);
    assert!(printed.contains("fin/ledger") && !printed.contains("\"ledger\""), "{printed}");
}

#[test]
fn services_of_default_are_qualified_for_users_of_other_namespaces() {
    let edges = json!([{ "Source": "web", "Destination": "fin/ledger", "AllowedNow": true, "ByDefault": true }]);
    let cache = json!({
        "NodeName": "n1", "Datacenter": "dc1", "Server": "s1", "Roots": 1, "Tokens": 1,
        "Leaves": [{ "Service": "web", "AccessorID": "a", "ValidBefore": "b", "RenewsAt": "c", "FailedRenewals": 0 }],
    });
    let token = json!({ "AccessorID": "1", "ServiceIdentities": [{ "ServiceName": "web" }] });

    for (status, own_token, expected) in
        [(200, "{}", "web"), (200, r#"{"Namespace": "fin"}"#, "default/web"), (500, "No cluster leader", "default/web")]
    {
        let server = Canned::start(vec![
            ("GET /v1/acl/token/self", status, own_token.into()),
            ("GET /v1/acl/token/1", 200, token.to_string()),
            ("GET /v1/carrack/edges", 200, edges.to_string()),
            ("GET /v1/carrack/agent/cache", 200, cache.to_string()),
            ("GET /v1/carrack/service-names", 200, json!([names_of("web", &["a.example"])]).to_string()),
        ]);

        for command in ["edges", "intention suggest", "service names", "agent cache", "acl token read 1"] {
            let arguments: Vec<&str> = command.split(' ').collect();
            let printed = server.output(&arguments);
            assert!(printed.split_whitespace().any(|word| word == expected), "{command}, {own_token}: {printed}");
            let printed = server.output(&[&arguments[..], &["--format", "json"]].concat());
            assert!(printed.contains("\"web\"") && !printed.contains("default/"), "{command}: {printed}");
        }
        assert!(!server.output(&["agent", "cache", "--namespace", "fin"]).contains("web"));
    }
}

#[test]
fn a_qualified_name_overrides_the_named_namespace() {
    let server = ledgers();
    let printed = server.output(&["service", "names", "default/ledger", "--namespace", "fin"]);
    assert!(printed.contains("default/ledger") && !printed.contains("b.example"), "{printed}");
    assert_eq!(server.namespaces(), [""; 0], "the server would filter the service out");

    server.seen();
    server.run(&["leaf", "list", "--service", "default/ledger", "--namespace", "fin"]);
    assert_eq!(server.seen()[0].0, "GET /v1/carrack/leaves?service=ledger");
    assert_eq!(server.namespaces(), [""; 0]);

    server.run(&["jwt", "get", "default/ledger", "--audience", "db", "--namespace", "fin"]);
    assert_eq!(server.seen()[0].2["Service"], "default/ledger");
}

#[test]
fn a_bare_name_is_not_resolved_to_default_when_the_token_lookup_fails() {
    let server = Canned::start(vec![("GET /v1/acl/token/self", 500, "No cluster leader".into())]);
    let (code, _, errors) = server.run(&["service", "names", "ledger", "--dns", "c.example"]);
    assert_eq!((code, server.seen().len()), (ExitCode::FAILURE, 1), "{errors}");
}
