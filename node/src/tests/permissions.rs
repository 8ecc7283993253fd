//! Each route times each right: what the table says holds, and `docs/reference/permissions.md` is printed from it.

use std::fmt::Write as _;

use carrack_api::http::{
    request::authorization::RoutePermission,
    routes::{NamespaceUse, ROUTES, Route},
};
use carrack_server::audit::trail::AuditAction;
use serde_json::json;

use super::datacenter::Datacenter;

/// Rules that give one right on `web` and on this machine, and what comes with it.
const GRANTS: [(&str, &[&str]); 13] = [
    (r#"service "web" { policy = "read" intentions = "deny" }"#, &["service:read"]),
    (r#"service "web" { policy = "write" intentions = "deny" }"#, &["service:read", "service:write"]),
    (r#"service "web" { policy = "deny" intentions = "read" }"#, &["intention:read"]),
    (r#"service "web" { policy = "deny" intentions = "write" }"#, &["intention:read", "intention:write"]),
    (r#"service "web" { policy = "write" }"#, &["service:read", "service:write", "intention:read"]),
    (r#"operator = "read""#, &["operator:read", "namespace:read"]),
    (r#"operator = "write""#, &["operator:read", "operator:write", "namespace:read", "namespace:write"]),
    (r#"namespace "web" { policy = "read" }"#, &["namespace:read"]),
    (r#"namespace "web" { policy = "write" }"#, &["namespace:read", "namespace:write"]),
    (r#"audit = "read""#, &["audit:read"]),
    (r#"acl = "read""#, &["acl:read"]),
    (r#"acl = "write""#, &["acl:read", "acl:write"]),
    (r#"agent_prefix "" { policy = "read" }"#, &["agent:read"]),
];

/// Only who has logged in can log out.
pub(super) const ENDS_A_LOGIN: [&str; 2] = ["/v1/acl/logout", "/v1/auth/token/revoke-self"];

/// The path and body with which a route comes as far as its rights, and does nothing after them where that would change
/// what others ask.
fn request(route: &Route) -> Option<(String, String)> {
    let path = ["{service}", "{name}"].iter().fold(route.path.to_owned(), |path, part| path.replace(part, "web"));
    let path = ["{accessor}", "{id}"].iter().fold(path, |path, part| path.replace(part, "1"));
    let path = ["{member}", "{server}", "{datacenter}", "{node}", "{mount}"]
        .iter()
        .fold(path, |path, part| path.replace(part, "absent"));
    let deny = json!({ "Action": "deny", "SourceName": "api", "DestinationName": "web" }).to_string();
    let question = json!({ "Target": "web", "ClientCertURI": "spiffe://test.carrack/ns/default/dc/dc1/svc/api" });
    let entry =
        json!({ "Kind": "service-intentions", "Name": "web", "Sources": [{ "Name": "api", "Action": "deny" }] });
    let pair = format!("{path}?source=api&destination=web");
    Some(match (route.method.as_str(), route.path) {
        (_, "/v1/agent/connect/authorize") => (path, question.to_string()),
        ("POST", "/v1/connect/intentions") => (path, deny),
        (_, "/v1/connect/intentions/match") => (format!("{path}?by=destination&name=web"), String::new()),
        (_, "/v1/connect/intentions/check" | "/v1/connect/intentions/exact" | "/v1/carrack/intention/explain") => {
            (pair, deny)
        }
        ("PUT", "/v1/config") => (path, entry.to_string()),
        (_, "/v1/carrack/jwt-svid") => (path, json!({ "Service": "web", "Audience": ["a"] }).to_string()),
        ("PUT", "/v1/namespace") => (path, json!({ "Name": "web" }).to_string()),
        // Whoever lacks the right is not told whether there is one; and a request for a certificate is verified first.
        (_, "/v1/connect/intentions/{id}" | "/v1/carrack/sign") => return None,
        // Whoever has the right is told that this is no JSON.
        _ => (path, "[".into()),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_asks_for_the_rights_that_the_table_says_and_for_no_other() {
    let datacenter = Datacenter::begin().await;
    let mut asked = 0;
    for (number, (rules, given)) in GRANTS.iter().enumerate() {
        let secret = datacenter.token_with_rules(&format!("grant-{number}"), rules).await;
        for route in ROUTES.iter().filter(|route| route.permission != RoutePermission::Public) {
            let Some((path, body)) = request(route) else { continue };
            let method = ["GET", "PUT", "POST", "DELETE"].into_iter().find(|method| *method == route.method.as_str());
            let answered = datacenter.ask(method.unwrap(), &path).token(&secret).body(body).send().await;
            let is_enough = route.permissions().iter().all(|right| given.contains(right));
            let what = format!("{} {path} with {given:?}: {}", route.method, answered.text);
            assert_eq!(answered.status.as_u16() != 403, is_enough, "{what}");
            asked += 1;
        }
    }
    assert!(asked > 400, "only {asked} cells");
}

#[test]
fn the_page_on_rights_says_what_the_table_says() {
    let mut page = String::from(
        "# Permissions\n\n\
         This page lists the ACL permission that each route of a server's HTTP API requires. It is generated from the\n\
         route table: to update it, run `UPDATE_EXPECT=1 cargo test --workspace --lib the_page`.\n\n\
         Grant `operator:write` only to administrators of the CA. A token with this permission can add a server to the\n\
         datacenter, and a server in the primary datacenter can decrypt the root key.\n\n\
         The last column shows how each route handles the\n\
         [namespace of a request](../guides/namespaces.md#which-requests-take-a-namespace):\n\n\
         - `scoped`: the namespace selects the objects that the route reads or writes.\n\
         - `independent`: the route accepts any namespace, and the result does not depend on it.\n\
         - `refused`: the route responds with status 400 to a namespace other than `default` or `*`.\n\n\
         | route | required permission | applies to | namespace |\n|---|---|---|---|\n",
    );
    for route in ROUTES.iter() {
        let rights: Vec<String> = route.permissions().iter().map(|right| format!("`{right}`")).collect();
        let (rights, on) = match (route.permission, route.named) {
            (RoutePermission::Public, _) => ("none".into(), ""),
            (RoutePermission::AnyToken, []) if ENDS_A_LOGIN.contains(&route.path) => {
                ("any token".into(), "the caller's token, which must come from a login")
            }
            (RoutePermission::AnyToken, []) => ("any token".into(), "only the data that the token may read"),
            (RoutePermission::AnyToken, _) => (rights.join(" and "), "the resource named in the request"),
            (
                RoutePermission::ServiceWrite
                | RoutePermission::IntentionRead
                | RoutePermission::IntentionWrite
                | RoutePermission::NamespaceRead
                | RoutePermission::NamespaceWrite,
                _,
            ) => (rights.join(""), "the resource named in the path"),
            (RoutePermission::AclReadScoped | RoutePermission::AclWriteScoped, _) => {
                (rights.join(""), "the request's namespace, which defaults to the token's")
            }
            (RoutePermission::NamesRead | RoutePermission::NamesWrite, _) => {
                (rights.join(""), "any service; the same `acl` access suffices in a namespace with DNS suffixes")
            }
            (RoutePermission::AgentRead, _) => (rights.join(""), "the node that receives the request"),
            _ => (rights.join(""), ""),
        };
        let namespace = match route.namespace_use {
            NamespaceUse::Scoped => "scoped",
            NamespaceUse::Independent => "independent",
            NamespaceUse::Refused => "refused",
        };
        writeln!(page, "| `{} {}` | {rights} | {on} | {namespace} |", route.method, route.path).unwrap();
    }
    expect_test::expect_file!["../../../docs/reference/permissions.md"].assert_eq(&page);
}

#[test]
fn every_writing_route_declares_an_audit_action_that_the_manual_lists() {
    // The actions of the routes that take a body, but commit nothing except a certificate or a progress report.
    let read_only = [
        "backup.plan",
        "binding-rule.test",
        "certificate.issue",
        "connection.authorize",
        "crl-subscriber.report",
        "import.plan",
        "jwt-svid.issue",
        "party.report",
        "permission.check",
        "policy.preview",
    ];
    let manual = include_str!("../../../docs/operations/audit.md");
    for route in ROUTES.iter().filter(|route| route.method != "GET" || route.audit != AuditAction::READ) {
        let is_declared = match route.audit {
            AuditAction::Always(_) => true,
            AuditAction::IfDenied(action) => read_only.contains(&action) && route.table.is_none(),
        };
        assert!(is_declared, "{} {} needs `.audited(ACTION)`", route.method, route.path);
        assert!(manual.contains(&format!("`{}`", route.audit.name())), "the manual lacks {}", route.audit.name());
    }
}
