//! A repeated import deletes an object only if Consul has deleted it.

use std::{collections::BTreeSet, sync::Arc};

use axum::{Router, extract::Request, http::StatusCode};
use carrack_authority::access::acl::PolicyId;
use carrack_cli::client::{Client, connection::Connection};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{IMPORT, export, id, import, jwt_method, plan, policy, token};
use crate::{cli::cluster::import::consul_api, tests::datacenter::Datacenter};

/// Returns three objects of most kinds, so that the loss of one is not a mass deletion.
fn objects() -> Value {
    let three = |first: u32, object: &dyn Fn(u32) -> Value| Value::from_iter((first..first + 3).map(object));
    let links = json!({ "Policies": [{ "ID": id(10) }], "Roles": [{ "ID": id(20) }] });
    let source = |number| json!({ "Name": format!("s{number}"), "Action": "allow" });
    json!({
        "Policies": three(10, &|number| policy(number, &format!("p{number}"), r#"acl = "read""#)),
        "Roles": three(20, &|number| json!({ "ID": id(number), "Name": format!("r{number}"), "Policies": links["Policies"] })),
        "Tokens": three(30, &|number| token(number, links.clone())),
        "AuthMethods": three(40, &|number| super::merged(jwt_method(), json!({ "Name": format!("m{number}") }))),
        "BindingRules": three(50, &|number| json!({ "ID": id(number), "AuthMethod": "m40", "BindType": "service", "BindName": "web" })),
        "ServiceIntentions": three(60, &|number| json!({ "Name": format!("D{number}"), "Sources": [source(number)] })),
    })
}

fn imported(datacenter: &Datacenter) -> BTreeSet<String> {
    let applied = datacenter.server.context().replica.state();
    applied.state.access().imported_keys().map(|key| format!("{key:?}")).collect()
}

/// Returns the JSON pointers of all fields below `value`.
fn field_pointers(value: &Value, prefix: &str) -> Vec<String> {
    let items = value.as_array().into_iter().flatten().enumerate();
    let items = items.flat_map(|(index, item)| field_pointers(item, &format!("{prefix}/{index}")));
    let fields = value.as_object().into_iter().flatten().flat_map(|(name, field)| {
        let pointer = format!("{prefix}/{name}");
        field_pointers(field, &pointer).into_iter().chain([pointer])
    });
    items.chain(fields).collect()
}

/// Checks every table and every field with every kind of damage, instead of a random sample of them.
#[tokio::test(flavor = "multi_thread")]
async fn no_omitted_or_unreadable_field_deletes_an_object() {
    let datacenter = Datacenter::begin().await;
    import(&datacenter, objects()).await;
    let before = imported(&datacenter);
    assert_eq!(before.len(), 18);

    let damages =
        [json!(null), json!([]), json!(""), json!("not valid {"), json!({ "Unknown": 1 }), json!([{ "Unknown": 1 }])];
    for pointer in field_pointers(&objects(), "") {
        for damage in &damages {
            let mut damaged = objects();
            *damaged.pointer_mut(&pointer).unwrap() = damage.clone();
            let response = datacenter.put(IMPORT).managed().json(&export(damaged)).send().await;
            assert!(response.status.as_u16() < 500, "{pointer} = {damage}: {}", response.text);
            assert_eq!(imported(&datacenter), before, "{pointer} = {damage}");
        }
    }
}

/// The position of the request that fails, its response, and the number of requests so far.
type Fault = Arc<Mutex<(usize, (StatusCode, &'static str), usize)>>;

/// Serves [`objects`] as Consul's API does. Lists of tokens, policies and auth methods have only summaries.
fn consul_response(path: &str) -> (StatusCode, String) {
    let all = objects();
    let tables =
        [("token", "Tokens", "AccessorID"), ("policy", "Policies", "ID"), ("auth-method", "AuthMethods", "Name")];
    let detail = tables.iter().find_map(|(kind, table, key)| {
        let identifier = path.strip_prefix(&format!("/v1/acl/{kind}/"))?;
        all[table].as_array()?.iter().find(|object| object[key] == identifier).cloned()
    });
    let summaries = |(_, table, key): (&str, &str, &str)| {
        Value::from_iter(all[table].as_array().unwrap().iter().map(|object| json!({ key: object[key] })))
    };

    let body = match path {
        "/v1/agent/self" => json!({
            "Config": { "Datacenter": "dc1", "Server": true },
            "DebugConfig": { "ACLsEnabled": true, "ACLDefaultPolicy": "deny" },
        }),
        "/v1/acl/token/self" => json!({ "Policies": [{ "ID": PolicyId::GLOBAL_MANAGEMENT.to_string() }] }),
        "/v1/acl/tokens" => summaries(tables[0]),
        "/v1/acl/policies" => summaries(tables[1]),
        "/v1/acl/auth-methods" => summaries(tables[2]),
        "/v1/acl/roles" => all["Roles"].clone(),
        "/v1/acl/binding-rules" => all["BindingRules"].clone(),
        "/v1/config/service-intentions" => all["ServiceIntentions"].clone(),
        "/v1/connect/ca/roots" | "/v1/connect/ca/configuration" => json!({}),
        "/v1/connect/intentions" => json!([]),
        _ => {
            return detail
                .map_or((StatusCode::NOT_FOUND, String::new()), |object| (StatusCode::OK, object.to_string()));
        }
    };
    (StatusCode::OK, body.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_failed_or_empty_response_of_consul_deletes_an_object() {
    let fault: Fault = Arc::new(Mutex::new((usize::MAX, (StatusCode::OK, ""), 0)));
    let shared = fault.clone();
    let respond = move |request: Request| {
        let (position, (status, body), count) = &mut *shared.lock();
        *count += 1;
        std::future::ready(if count == position {
            (*status, (*body).to_owned())
        } else {
            consul_response(request.uri().path())
        })
    };

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, Router::new().fallback(respond)).await });
    let consul = Client::new(Connection { address, ..Connection::default() }).unwrap();

    let datacenter = Datacenter::begin().await;
    import(&datacenter, json!(consul_api::read(&consul).await.unwrap())).await;
    let before = imported(&datacenter);
    let requests = fault.lock().2;
    assert_eq!(before.len(), 18);

    let responses = [
        (StatusCode::OK, "null"),
        (StatusCode::OK, "[]"),
        (StatusCode::OK, "{}"),
        (StatusCode::OK, "[{"),
        (
            StatusCode::OK,
            r#"{"Config": {"Server": true}, "DebugConfig": {"ACLsEnabled": false, "ACLDefaultPolicy": "deny"}}"#,
        ),
        (StatusCode::UNAUTHORIZED, "ACL support disabled"),
        (StatusCode::FORBIDDEN, "ACL not found"),
        (StatusCode::NOT_FOUND, ""),
        (StatusCode::INTERNAL_SERVER_ERROR, "Connect must be enabled in order to use this endpoint"),
        (StatusCode::INTERNAL_SERVER_ERROR, "invalid config entry kind"),
    ];
    for (position, response) in (1..=requests).flat_map(|position| responses.map(|response| (position, response))) {
        *fault.lock() = (position, response, 0);
        if let Ok(read) = consul_api::read(&consul).await {
            datacenter.put(IMPORT).managed().json(&json!(read)).send().await;
            assert_eq!(imported(&datacenter), before, "request {position} got {response:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_in_consul_is_imported_but_that_of_most_objects_needs_the_flag() {
    let datacenter = Datacenter::begin().await;
    let mut remaining = objects();
    import(&datacenter, remaining.clone()).await;

    remaining["Tokens"].as_array_mut().unwrap().pop();
    assert_eq!(import(&datacenter, remaining.clone()).await["Counts"]["token"]["Delete"], 1);

    remaining["Tokens"] = json!([]);
    let conflicts = plan(&datacenter, remaining.clone()).await["Conflicts"].to_string();
    assert!(
        conflicts.contains("2 of the 2 imported objects") && conflicts.contains("--allow-mass-deletion"),
        "{conflicts}"
    );

    // The flag does not cover an object that Consul still has.
    remaining["Options"] = json!({ "AllowMassDeletion": true });
    let mut unreadable = remaining.clone();
    unreadable["Policies"][2]["Rules"] = "not valid {".into();
    datacenter
        .put(IMPORT)
        .managed()
        .json(&export(unreadable))
        .expect(409)
        .await
        .assert_error("conflict", "earlier import");

    // Consul 1.7 omits the auth methods, but the binding rules show that one of them exists.
    remaining["AuthMethods"] = json!([]);
    let report = import(&datacenter, remaining).await;
    assert_eq!(
        (&report["Counts"]["token"]["Delete"], &report["Counts"]["binding rule"]["Unchanged"]),
        (&json!(2), &json!(3))
    );
    assert!(report["Warnings"].to_string().contains("auth method m40: a binding rule or token names it"), "{report}");
    datacenter.get("/v1/acl/auth-method/m40").managed().ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_in_consul_neither_revives_a_token_nor_lifts_a_deny_from_carracks_own() {
    let datacenter = Datacenter::begin().await;
    let mut all = objects();
    all["Policies"][2]["Rules"] = r#"service "db" { policy = "deny" }"#.into();
    import(&datacenter, all.clone()).await;
    let without_last = |table: &str| {
        let mut fewer = all.clone();
        fewer[table].as_array_mut().unwrap().pop();
        fewer
    };

    datacenter.delete(&format!("/v1/acl/token/{}", id(32))).managed().ok().await;
    datacenter.delete(&format!("/v1/acl/role/{}", id(22))).managed().ok().await;
    assert_eq!(import(&datacenter, without_last("Tokens")).await["Changes"][0]["Name"], "r22");
    import(&datacenter, all.clone()).await;
    datacenter.get("/v1/acl/token/self").token(&id(1032)).expect(403).await;

    datacenter.put("/v1/acl/token").managed().json(&json!({ "Policies": [{ "ID": id(12) }] })).ok().await;
    let refused = datacenter.put(IMPORT).managed().json(&export(without_last("Policies"))).expect(409).await;
    refused.assert_error("conflict", "deny rules of the policy `p12`");
}
