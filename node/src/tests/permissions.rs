//! Checks every route against every permission, and generates `docs/reference/permissions.md` from the route table.

use std::fmt::Write as _;

use carrack_api::http::{
    request::authorization::RoutePermission,
    routes::{NamespaceUse, ROUTES, Route},
};
use carrack_server::audit::trail::AuditAction;
use serde_json::json;

use super::datacenter::Datacenter;

/// Rules that each grant one permission on `web` or this node, with all the permissions that they imply.
const GRANTS: [(&str, &[&str]); 15] = [
    (r#"service "web" { policy = "read" intentions = "deny" }"#, &["service:read"]),
    (r#"service "web" { policy = "write" intentions = "deny" }"#, &["service:read", "service:write"]),
    (r#"service "web" { policy = "deny" intentions = "read" }"#, &["intention:read"]),
    (r#"service "web" { policy = "deny" intentions = "write" }"#, &["intention:read", "intention:write"]),
    (r#"service "web" { policy = "write" }"#, &["service:read", "service:write", "intention:read"]),
    (r#"operator = "read""#, &["operator:read", "namespace:read"]),
    (r#"operator = "write""#, &["operator:read", "operator:write", "namespace:read", "namespace:write"]),
    (r#"namespace "web" { policy = "read" }"#, &["namespace:read"]),
    (r#"namespace "web" { policy = "write" }"#, &["namespace:read", "namespace:write"]),
    (r#"query "web" { policy = "read" }"#, &["query:read"]),
    (r#"query "web" { policy = "write" }"#, &["query:read", "query:write"]),
    (r#"audit = "read""#, &["audit:read"]),
    (r#"acl = "read""#, &["acl:read"]),
    (r#"acl = "write""#, &["acl:read", "acl:write"]),
    (r#"agent_prefix "" { policy = "read" }"#, &["agent:read"]),
];

/// The logout routes, which accept only a token that comes from a login.
pub(super) const LOGOUT_ROUTES: [&str; 2] = ["/v1/acl/logout", "/v1/auth/token/revoke-self"];

/// Returns a path and body that reach the route's permission check, without side effects on other test requests.
fn request(route: &Route) -> Option<(String, String)> {
    let path = ["{service}", "{name}"].iter().fold(route.path.to_owned(), |path, part| path.replace(part, "web"));
    let path = ["{accessor}", "{id}"].iter().fold(path, |path, part| path.replace(part, "1"));
    let path = ["{member}", "{server}", "{datacenter}", "{node}", "{mount}"]
        .iter()
        .fold(path, |path, part| path.replace(part, "absent"));
    let path = path.replace("{state}", "any");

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
        ("POST", "/v1/query") => (path, json!({ "Name": "web", "Service": { "Service": "web" } }).to_string()),
        // The permission depends on the stored query, so the module `queries` tests it.
        (_, "/v1/query/{id}" | "/v1/query/{id}/execute" | "/v1/query/{id}/explain") => return None,
        // A namespace administrator may read a part of it, which `mesh::diagnosis::permissions` tests.
        (_, "/v1/carrack/edges/live") => return None,
        // The first route hides whether the intention exists. The second verifies the CSR before the permission.
        (_, "/v1/connect/intentions/{id}" | "/v1/carrack/sign") => return None,
        // An authorized caller gets a JSON syntax error.
        _ => (path, "[".into()),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_requires_exactly_its_declared_permissions() {
    let datacenter = Datacenter::begin().await;
    let mut checked = 0;

    for (number, (rules, granted)) in GRANTS.iter().enumerate() {
        let secret = datacenter.token_with_rules(&format!("grant-{number}"), rules).await;
        for route in ROUTES.iter().filter(|route| route.permission != RoutePermission::Public) {
            let Some((path, body)) = request(route) else { continue };
            let method = ["GET", "PUT", "POST", "DELETE"].into_iter().find(|method| *method == route.method.as_str());
            let response = datacenter.ask(method.unwrap(), &path).token(&secret).body(body).send().await;

            let is_enough = route.permissions().iter().all(|permission| granted.contains(permission));
            let context = format!("{} {path} with {granted:?}: {}", route.method, response.text);
            assert_eq!(response.status.as_u16() != 403, is_enough, "{context}");
            checked += 1;
        }
    }

    assert!(checked > 400, "only {checked} combinations were checked");
}

#[test]
fn the_page_on_permissions_matches_the_route_table() {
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
        let permissions: Vec<String> = route.permissions().iter().map(|permission| format!("`{permission}`")).collect();
        let (permissions, scope) = match (route.permission, route.named) {
            (RoutePermission::Public, _) => ("none".into(), ""),
            (RoutePermission::AnyToken, []) if LOGOUT_ROUTES.contains(&route.path) => {
                ("any token".into(), "the caller's token, which must come from a login")
            }
            (RoutePermission::AnyToken, []) => ("any token".into(), "only the data that the token may read"),
            (RoutePermission::AnyToken, _) => (permissions.join(" and "), "the resource named in the request"),
            (
                RoutePermission::ServiceWrite
                | RoutePermission::IntentionRead
                | RoutePermission::IntentionWrite
                | RoutePermission::NamespaceRead
                | RoutePermission::NamespaceWrite,
                _,
            ) => (permissions.join(""), "the resource named in the path"),
            (RoutePermission::AclReadScoped | RoutePermission::AclWriteScoped, _) => {
                (permissions.join(""), "the request's namespace, which defaults to the token's")
            }
            (RoutePermission::NamesRead | RoutePermission::NamesWrite, _) => {
                (permissions.join(""), "any service; the same `acl` access suffices in a namespace with DNS suffixes")
            }
            (RoutePermission::OperatorOrAdministrator, _) => {
                (permissions.join(""), "any service; with `as-administrator`, `acl:write` lists one namespace")
            }
            (RoutePermission::AgentRead, _) => (permissions.join(""), "the node that receives the request"),
            _ => (permissions.join(""), ""),
        };

        let namespace = match route.namespace_use {
            NamespaceUse::Scoped => "scoped",
            NamespaceUse::Independent => "independent",
            NamespaceUse::Refused => "refused",
        };
        writeln!(page, "| `{} {}` | {permissions} | {scope} | {namespace} |", route.method, route.path).unwrap();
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
        "issuer.plan-withdrawal",
        "jwt-svid.issue",
        "party.report",
        "permission.check",
        "policy.preview",
    ];
    // Starting a sign-in commits nothing. Its last request is always audited.
    let sign_in_starts = ["/v1/acl/oidc/auth-url", "/v1/carrack/oidc/device"];
    let manual = include_str!("../../../docs/reference/audit-log.md");

    for route in ROUTES.iter().filter(|route| route.method != "GET" || route.audit != AuditAction::READ) {
        let is_declared = match route.audit {
            AuditAction::Always(_) => true,
            AuditAction::IfDenied("login") => sign_in_starts.contains(&route.path),
            AuditAction::IfDenied(action) => read_only.contains(&action) && route.table.is_none(),
        };
        assert!(is_declared, "{} {} needs `.audited(ACTION)`", route.method, route.path);
        assert!(manual.contains(&format!("`{}`", route.audit.name())), "the manual lacks {}", route.audit.name());
    }
}
