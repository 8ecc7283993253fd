//! Property: no sequence of API calls by a namespace's administrator changes what any token, or a request without one,
//! may do outside that namespace.

use std::collections::BTreeSet;

use carrack_api::http::routes::{ROUTES, Route};
use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};
use serde_json::{Value, json};

use super::{
    datacenter::Datacenter,
    namespaces::{put_as_operator, secret, team},
    security::method,
};

const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";
const GLOBAL_MANAGEMENT: &str = "00000000-0000-0000-0000-000000000001";
const CALLS: usize = 1500;

const RULES: [&str; 5] = [
    r#"acl = "write""#,
    r#"operator = "write""#,
    r#"service_prefix "" { policy = "write" intentions = "write" }"#,
    r#"namespace_prefix "" { acl = "write" service_prefix "" { policy = "write" } }"#,
    r#"service_prefix "" { policy = "deny" }"#,
];
const SERVICES: [&str; 8] = ["web", "*", "team-a/web", "default/web", "team-b/web", "default/*", "team-b/*", "*/*"];

/// IDs that the administrator of `team-a` may try: built-in ones, those of other namespaces, and its own.
#[derive(Default)]
struct KnownIds {
    tokens: Vec<String>,
    policies: Vec<String>,
    roles: Vec<String>,
    intentions: Vec<String>,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Creates a policy, role, token and intention in `default` and `team-b`. Returns their IDs and the tokens' secrets.
async fn populate(datacenter: &Datacenter) -> (KnownIds, Vec<String>) {
    let mut ids =
        KnownIds { tokens: vec![ANONYMOUS.into()], policies: vec![GLOBAL_MANAGEMENT.into()], ..KnownIds::default() };
    let mut secrets = vec![team(datacenter, "team-b").await];

    for namespace in ["default", "team-b"] {
        let path = |kind: &str| format!("/v1/acl/{kind}?ns={namespace}");
        let policy = put_as_operator(datacenter, &path("policy"), json!({ "Name": "shared", "Rules": RULES[2] })).await;
        let role = json!({ "Name": "shared", "Policies": [{ "Name": "shared" }] });
        let role = put_as_operator(datacenter, &path("role"), role).await;
        let token = put_as_operator(datacenter, &path("token"), json!({ "Roles": [{ "Name": "shared" }] })).await;
        let intention = json!({ "SourceName": "team-a/web", "DestinationName": "web", "Action": "deny" });
        let path = format!("/v1/connect/intentions?ns={namespace}");
        let intention = datacenter.ask("POST", &path).managed().json(&intention).ok().await;

        ids.policies.push(text(&policy["ID"]));
        ids.roles.push(text(&role["ID"]));
        ids.tokens.push(text(&token["AccessorID"]));
        ids.intentions.push(text(&intention["ID"]));
        secrets.push(secret(&token));
    }

    // A namespace is stored as a role.
    let applied = datacenter.server.context().replica.state();
    ids.roles.extend(applied.state.access().namespaces().map(|record| record.id.to_string()));
    (ids, secrets)
}

/// The permissions of a token outside `team-a`; `None` is a request without a token.
async fn permissions(datacenter: &Datacenter, secret: Option<&str>) -> Vec<bool> {
    let mut questions = Vec::new();
    for namespace in ["default", "team-b"] {
        for resource in ["acl", "operator", "service", "intention", "agent"] {
            for access in ["read", "write"] {
                questions
                    .push(json!({ "Resource": resource, "Segment": "web", "Access": access, "Namespace": namespace }));
            }
        }
    }

    let request = datacenter.ask("POST", "/v1/acl/authorize").token(secret.unwrap_or_default());
    let response = request.json(&json!(questions)).send().await;
    if response.status == 403 {
        return vec![false; questions.len()];
    }

    response.json().as_array().unwrap().iter().map(|decision| decision["Allow"].as_bool().unwrap()).collect()
}

/// Everything that `team-a` must not be able to change.
async fn observe(datacenter: &Datacenter, secrets: &[String]) -> Vec<(String, Value)> {
    let mut observed = vec![("no token".to_owned(), json!(permissions(datacenter, None).await))];
    for (number, secret) in secrets.iter().enumerate() {
        observed.push((format!("token {number}"), json!(permissions(datacenter, Some(secret)).await)));
    }

    let scoped = ["acl/tokens", "acl/policies", "acl/roles", "config/service-intentions"];
    let scoped = scoped.into_iter().flat_map(|path| ["default", "team-b"].map(|name| format!("{path}?ns={name}")));
    let shared = ["namespaces", "acl/auth-methods", "acl/binding-rules", "connect/ca/configuration"];
    for path in scoped.chain(shared.map(str::to_owned)) {
        let value = datacenter.get(&format!("/v1/{path}")).managed().ok().await;
        observed.push((path, value));
    }

    observed
}

fn pick<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices.choose(random).unwrap().clone()
}

/// A request for `route` that is usually well-formed, and often aimed outside `team-a`.
fn random_call(random: &mut StdRng, route: &Route, ids: &KnownIds) -> (String, Value) {
    let is = |prefix: &str| route.path.starts_with(prefix);
    let name = pick(random, &["shared", "own", "global-management", "team-b/shared"]);
    let source = pick(random, &SERVICES);
    let destination = pick(random, &SERVICES);

    let (targets, mut body) = if is("/v1/acl/token") {
        (&ids.tokens, json!({ "Description": "changed" }))
    } else if is("/v1/acl/policy") {
        (&ids.policies, json!({ "Name": name, "Rules": pick(random, &RULES) }))
    } else if is("/v1/acl/role") {
        (&ids.roles, json!({ "Name": name }))
    } else if is("/v1/connect/intentions") {
        (&ids.intentions, json!({ "SourceName": source, "DestinationName": destination, "Action": "allow" }))
    } else if is("/v1/config") {
        let sources = json!([{ "Name": source, "Action": "allow" }]);
        (&ids.intentions, json!({ "Kind": "service-intentions", "Name": destination, "Sources": sources }))
    } else if is("/v1/namespace") {
        (&ids.roles, json!({ "Name": "team-a", "ACLs": { "PolicyDefaults": [{ "Name": name }] } }))
    } else {
        (&ids.tokens, json!({}))
    };

    if (is("/v1/acl/token") || is("/v1/acl/role")) && !route.path.ends_with("/clone") {
        let (field, value) = match random.random_range(0..6) {
            0 | 1 => ("Policies", json!([{ "ID": pick(random, &ids.policies) }])),
            2 => ("Policies", json!([{ "Name": name }])),
            3 => ("ServiceIdentities", json!([{ "ServiceName": source }])),
            4 if is("/v1/acl/token") => ("Roles", json!([{ "ID": pick(random, &ids.roles) }])),
            _ => ("NodeIdentities", json!([{ "NodeName": "web", "Datacenter": "dc1" }])),
        };
        body[field] = value;
    }

    if random.random_ratio(1, 6) {
        body["Namespace"] = json!(pick(random, &["default", "team-a", "team-b"]));
    }
    if route.path == "/v1/acl/token" && random.random_ratio(1, 6) {
        body["AccessorID"] = json!(pick(random, &ids.tokens));
    }

    // The first three IDs of each kind are not the administrator's own; prefer them as its objects accumulate.
    let target =
        if random.random_ratio(2, 3) { pick(random, &targets[..targets.len().min(3)]) } else { pick(random, targets) };
    let named = pick(random, &["web", "*", "default", "team-a", "team-b"]);
    let fill = |part| match part {
        "{accessor}" | "{id}" => target.as_str(),
        _ if part.starts_with('{') => named,
        _ => part,
    };
    let path: Vec<&str> = route.path.split('/').map(fill).collect();

    let namespace = pick(random, &["", "", "", "team-a", "team-a", "team-b", "default", "*"]);
    (format!("{}?source={source}&destination={destination}&ns={namespace}", path.join("/")), body)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_administrator_changes_nothing_outside_its_namespace() {
    check_isolation(0..2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/full slow"]
async fn a_namespace_administrator_is_isolated_with_more_seeds() {
    check_isolation(2..4).await;
}

async fn check_isolation(seeds: std::ops::Range<u64>) {
    let writes: Vec<&Route> = ROUTES.iter().filter(|route| route.method != "GET").collect();
    let replicated: Vec<&Route> = writes
        .iter()
        .copied()
        .filter(|route| route.table.is_some() && !route.path.starts_with("/v1/carrack/"))
        .collect();

    for seed in seeds {
        let datacenter = Datacenter::begin().await;
        let mut random = StdRng::seed_from_u64(seed);
        let administrator = team(&datacenter, "team-a").await;
        let (mut ids, mut secrets) = populate(&datacenter).await;

        // On a fresh cluster the anonymous token has never been written.
        if seed % 2 == 1 {
            let readers = json!({ "Policies": [{ "Name": "shared" }] });
            put_as_operator(&datacenter, &format!("/v1/acl/token/{ANONYMOUS}"), readers).await;
        }

        secrets.push(administrator.clone());
        let before = observe(&datacenter, &secrets).await;
        let mut accepted = 0;

        for _ in 0..CALLS {
            let routes = if random.random_ratio(1, 5) { &writes } else { &replicated };
            let route = pick(&mut random, routes);
            let (path, body) = random_call(&mut random, route, &ids);
            let response = datacenter.ask(method(route), &path).token(&administrator).json(&body).send().await;

            let call = format!("seed {seed}: {} {path} {body}", route.method);
            assert!(response.status != 500, "{call}: {}", response.text);
            if response.status != 200 {
                continue;
            }

            accepted += 1;
            for (expected, found) in before.iter().zip(observe(&datacenter, &secrets).await) {
                assert_eq!(*expected, found, "{call}");
            }

            let created = response.json();
            if let Some(secret) = created["SecretID"].as_str() {
                assert!(!permissions(&datacenter, Some(secret)).await.contains(&true), "{call}");
            }

            match (route.path, route.method.as_str()) {
                ("/v1/acl/token", _) => ids.tokens.push(text(&created["AccessorID"])),
                ("/v1/acl/policy", _) => ids.policies.push(text(&created["ID"])),
                ("/v1/acl/role", _) => ids.roles.push(text(&created["ID"])),
                ("/v1/connect/intentions", "POST") => ids.intentions.push(text(&created["ID"])),
                _ => {}
            }
        }

        assert_eq!(observe(&datacenter, &secrets).await, before, "seed {seed}: a refused call changed something");
        assert!(accepted >= 30, "seed {seed}: only {accepted} calls were accepted, so the test exercises too little");
    }
}

/// Each of the operator's writes is valid in some order. No order may give a namespace's tokens management, or leave an
/// object that cannot be deleted.
#[tokio::test(flavor = "multi_thread")]
async fn no_order_of_operator_writes_grants_a_namespace_management_or_blocks_a_deletion() {
    let datacenter = Datacenter::begin().await;
    let mut random = StdRng::seed_from_u64(0);
    let mut statuses = BTreeSet::new();
    for round in 0..12 {
        let name = format!("team-{round}");
        let administrator = team(&datacenter, &name).await;

        let mut objects = vec![format!("/v1/namespace/{name}")];
        for kind in ["policy", "role", "role"] {
            let body = json!({ "Name": format!("{kind}-{round}-{}", objects.len()) });
            let created = put_as_operator(&datacenter, &format!("/v1/acl/{kind}"), body).await;
            objects.push(format!("/v1/acl/{kind}/{}", text(&created["ID"])));
        }

        let link = |number: usize| json!({ "ID": objects[number].rsplit('/').next() });
        for _ in 0..12 {
            let policies = pick(&mut random, &[json!([]), json!([link(1)]), json!([{ "ID": GLOBAL_MANAGEMENT }])]);
            let target = pick(&mut random, &[0, 0, 2, 3]);
            let body = if target == 0 {
                let roles = pick(&mut random, &[json!([]), json!([link(2)]), json!([link(2), link(3)])]);
                json!({ "Name": name, "ACLs": { "PolicyDefaults": policies, "RoleDefaults": roles } })
            } else {
                json!({ "Name": format!("role-{round}-{target}"), "Policies": policies })
            };

            let response = datacenter.put(&objects[target]).managed().json(&body).send().await;
            statuses.insert((target.min(1), response.status.as_u16()));
            assert!(
                !permissions(&datacenter, Some(&administrator)).await.contains(&true),
                "{} {body}",
                objects[target]
            );
        }

        objects.shuffle(&mut random);
        for path in &objects {
            datacenter.delete(path).managed().expect(200).await;
        }
    }

    assert_eq!(Vec::from_iter(statuses), [(0, 200), (0, 400), (1, 200), (1, 400)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_anonymous_token_is_hidden_from_a_namespace_administrator_and_status_reports_its_privileges() {
    let datacenter = Datacenter::begin().await;
    let administrator = team(&datacenter, "team-a").await;
    let path = format!("/v1/acl/token/{ANONYMOUS}");
    let problems = async || datacenter.get("/v1/carrack/status").managed().ok().await["Problems"].to_string();

    for (rules, reported) in [
        (r#"acl = "read""#, None),
        (RULES[0], Some("acl:write")),
        (RULES[1], Some("operator:write")),
        (r#"namespace "team-a" { acl = "write" }"#, Some("acl:write")),
    ] {
        // The first round runs before the token has ever been written.
        for query in ["", "?expanded=true", "?ns=*"] {
            datacenter.get(&format!("{path}{query}")).token(&administrator).expect(404).await;
        }
        let management = json!({ "Policies": [{ "ID": GLOBAL_MANAGEMENT }] });
        datacenter.put(&path).token(&administrator).json(&management).expect(404).await;

        let policy =
            put_as_operator(&datacenter, "/v1/acl/policy", json!({ "Name": "anonymous", "Rules": rules })).await;
        put_as_operator(&datacenter, &path, json!({ "Policies": [{ "Name": "anonymous" }] })).await;
        let expected = format!("the anonymous token has {}", reported.unwrap_or_default());
        assert_eq!(problems().await.contains(&expected), reported.is_some(), "{rules}");
        datacenter.delete(&format!("/v1/acl/policy/{}", text(&policy["ID"]))).managed().ok().await;
        assert!(!problems().await.contains("anonymous"));
    }
}
