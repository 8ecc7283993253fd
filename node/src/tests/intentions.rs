//! Tests of intentions and their config entries: Consul's wire format, ACL checks and blocking queries.

use std::time::Duration;

use carrack_client::header::WARNINGS;
use futures::future::join_all;
use serde_json::{Value, json};

use super::datacenter::{Datacenter, TestResponse};

const EXACT: &str = "/v1/connect/intentions/exact";
const CONFIG: &str = "/v1/config/service-intentions";

fn exact(source: &str, destination: &str) -> String {
    format!("{EXACT}?source={source}&destination={destination}")
}

impl Datacenter {
    async fn intend(&self, source: &str, destination: &str, action: &str) {
        let body = json!({ "Action": action });
        let response = self.put(&exact(source, destination)).managed().json(&body).ok().await;
        assert_eq!(response, true);
    }

    async fn is_allowed(&self, source: &str, destination: &str) -> Value {
        let path = format!("/v1/connect/intentions/check?source={source}&destination={destination}");
        self.get(&path).managed().ok().await["Allowed"].clone()
    }

    async fn put_entry(&self, entry: &Value) -> TestResponse {
        self.put("/v1/config").managed().json(entry).send().await
    }
}

/// `web => db`, and so on, in their order.
fn pairs(rows: &Value) -> Vec<String> {
    let text = |row: &Value, field: &str| row[field].as_str().unwrap().to_owned();
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| format!("{} => {}", text(row, "SourceName"), text(row, "DestinationName"))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn intentions_are_written_read_matched_checked_and_deleted_by_their_names() {
    let datacenter = Datacenter::begin().await;
    assert_eq!(datacenter.get("/v1/connect/intentions").managed().ok().await, json!([]));
    assert_eq!(datacenter.is_allowed("web", "db").await, false, "ACLs deny by default");

    let described = json!({
        "SourceName": "web", "DestinationName": "db", "SourceType": "consul", "Action": "allow", "Description": "it reads"
    });
    let path = exact("web", "db");
    assert_eq!(datacenter.put(&path).managed().json(&described).ok().await, true);

    let read = datacenter.get(&path).managed().expect(200).await;
    let index = read.index();
    let read = read.json();
    assert_eq!(read["ModifyIndex"], index);
    let expected = json!({
        "Description": "it reads", "SourceNS": "default", "SourceName": "web", "DestinationNS": "default",
        "DestinationName": "db", "SourceType": "consul", "Action": "allow", "Precedence": 9,
        "CreatedAt": read["CreatedAt"], "UpdatedAt": read["UpdatedAt"], "CreateIndex": index, "ModifyIndex": index,
    });
    assert_eq!(read, expected);

    datacenter.intend("*", "db", "deny").await;
    datacenter.intend("web", "*", "deny").await;
    datacenter.intend("*", "*", "allow").await;
    let listed = datacenter.get("/v1/connect/intentions").managed().expect(200).await;
    assert_eq!(listed.header("x-consul-results-filtered-by-acls"), "false");
    assert_eq!(pairs(&listed.json()), ["web => db", "* => db", "web => *", "* => *"]);

    let matched = "/v1/connect/intentions/match";
    let by_destination = datacenter.get(&format!("{matched}?by=destination&name=db&name=cache")).managed().ok().await;
    assert_eq!(pairs(&by_destination["db"]), ["web => db", "* => db", "web => *", "* => *"]);
    assert_eq!(pairs(&by_destination["cache"]), ["web => *", "* => *"]);
    let by_wildcard = datacenter.get(&format!("{matched}?by=source&name=*")).managed().ok().await;
    assert_eq!(pairs(&by_wildcard["*"]), ["* => db", "* => *"]);
    let by_source = datacenter.get(&format!("{matched}?by=source&name=default/web")).managed().ok().await;
    assert_eq!(pairs(&by_source["default/web"]), ["web => db", "* => db", "web => *", "* => *"]);

    let allowed = [("web", "db", true), ("api", "db", false), ("web", "cache", false), ("api", "cache", true)];
    for (source, destination, is_allowed) in allowed {
        assert_eq!(datacenter.is_allowed(source, destination).await, is_allowed, "{source} => {destination}");
    }

    let named = json!({ "SourceName": "other", "DestinationName": "x", "Action": "allow" });
    assert_eq!(datacenter.put(&exact("new1", "new2")).managed().json(&named).ok().await, true);
    assert_eq!(datacenter.is_allowed("new1", "new2").await, true, "the query overrides the names in the body");

    for round in 0..2 {
        assert_eq!(datacenter.delete(&path).managed().ok().await, true, "{round}: deletion is idempotent");
        assert_eq!(datacenter.get(&path).managed().expect(404).await.reason(), "intention_not_found");
    }
    assert_eq!(datacenter.is_allowed("web", "db").await, false, "the next intention by precedence applies");
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_permissions_match_the_request_and_deny_a_check_without_one() {
    let datacenter = Datacenter::begin().await;
    let http = json!({ "PathPrefix": "/admin", "Methods": ["GET"], "Header": [{ "Name": "X-Team", "Exact": "a" }] });
    let permissions = json!([{ "Action": "allow", "HTTP": http }, { "Action": "deny", "HTTP": { "PathPrefix": "/" } }]);
    let path = exact("web", "db");
    datacenter.put(&path).managed().json(&json!({ "Permissions": permissions })).ok().await;
    datacenter.intend("*", "db", "allow").await;
    let read = datacenter.get(&path).managed().ok().await;
    assert_eq!((&read["Permissions"], read.get("Action")), (&permissions, None), "{read}");
    assert_eq!(datacenter.is_allowed("web", "db").await, false);

    let explain = async |query: &str| {
        let path = format!("/v1/carrack/intention/explain?source=web&destination=db{query}");
        datacenter.get(&path).managed().ok().await
    };
    let without = explain("").await;
    assert_eq!(without["Reason"], "Matched L7 intention: default/web => default/db (Precedence: 9, Permissions: 2)");
    assert_eq!((&without["Allowed"], pairs(&without["Beaten"])), (&json!(false), vec!["* => db".to_owned()]));
    assert!(without["Detail"].as_str().unwrap().contains("no HTTP request was supplied"), "{without}");

    let matching = explain("&path=/admin/x&header=x-team:%20a").await;
    assert_eq!(
        (&matching["Allowed"], &matching["Detail"]),
        (&json!(true), &json!("L7 permission 1 of 2 is the first match: allow"))
    );

    let other = explain("&path=/admin/x&method=POST").await;
    assert_eq!(
        (&other["Allowed"], &other["Detail"]),
        (&json!(false), &json!("L7 permission 2 of 2 is the first match: deny"))
    );

    let double_encoded = explain("&path=/a%2561dmin").await;
    assert_eq!(double_encoded["Allowed"], false, "{double_encoded}");
    let without_path = "/v1/carrack/intention/explain?source=web&destination=db&method=GET";
    assert!(datacenter.get(without_path).managed().expect(400).await.text.contains("needs a `path`"));

    let none = datacenter.get("/v1/carrack/intention/explain?source=web&destination=x").managed().ok().await;
    assert_eq!((&none["Reason"], &none["Intention"]), (&json!("Default behavior configured by ACLs"), &Value::Null));
    assert_eq!((&none["Default"], &none["DefaultFrom"]), (&json!("deny"), &json!("acl")));
    assert_eq!(none.get("SimilarSource"), None);

    let similar = datacenter.get("/v1/carrack/intention/explain?source=Web&destination=DB").managed().ok().await;
    assert_eq!(similar["SimilarSource"], "web", "{similar}");
}

#[tokio::test(flavor = "multi_thread")]
async fn config_entry_replaces_all_sources_and_supports_check_and_set() {
    let datacenter = Datacenter::begin().await;
    let missing = datacenter.get(&format!("{CONFIG}/db")).managed().expect(404).await;
    missing.assert_error("not_found", "Config entry not found");

    let entry = json!({
        "Kind": "service-intentions", "Name": "db", "Meta": { "team": "a" },
        "Sources": [
            { "Name": "*", "Action": "deny" },
            { "Name": "web", "Action": "allow", "Description": "it reads" },
        ],
    });
    let put = async |query: &str, entry: &Value| {
        datacenter.put(&format!("/v1/config{query}")).managed().json(entry).ok().await
    };
    assert_eq!(put("?cas=7", &entry).await, false, "the entry does not exist yet");
    assert_eq!(put("?cas=0", &entry).await, true);

    let read = datacenter.get(&format!("{CONFIG}/db")).managed().expect(200).await;
    let index = read.index();
    let read = read.json();
    assert_eq!(
        (&read["CreateIndex"], &read["ModifyIndex"], &read["Meta"]),
        (&json!(index), &json!(index), &entry["Meta"])
    );
    let sources = json!([
        { "Name": "web", "Action": "allow", "Precedence": 9, "Type": "consul", "Description": "it reads" },
        { "Name": "*", "Action": "deny", "Precedence": 8, "Type": "consul" },
    ]);
    assert_eq!(read["Sources"], sources);
    assert_eq!(datacenter.get(CONFIG).managed().ok().await, json!([read]));

    for old in [0, 1, index - 1] {
        assert_eq!(put(&format!("?cas={old}"), &entry).await, false, "a stale index fails even for identical content");
    }
    assert_eq!(put(&format!("?cas={index}"), &read).await, true, "the entry round-trips");

    // An individually written intention joins the entry, inherits its Meta and changes its index.
    datacenter.intend("api", "db", "allow").await;
    let row = datacenter.get(&exact("api", "db")).managed().ok().await;
    assert_eq!(row["Meta"], entry["Meta"]);
    let other = json!({ "Kind": "service-intentions", "Name": "db", "Sources": [{ "Name": "web", "Action": "deny" }] });
    assert_eq!(put(&format!("?cas={index}"), &other).await, false);

    let delete = async |query: &str| datacenter.delete(&format!("{CONFIG}/db{query}")).managed().ok().await;
    assert_eq!(delete(&format!("?cas={index}")).await, false);
    assert_eq!(put("", &other).await, true);
    assert_eq!(pairs(&datacenter.get("/v1/connect/intentions").managed().ok().await), ["web => db"]);
    let now = datacenter.get(&format!("{CONFIG}/db")).managed().ok().await["ModifyIndex"].clone();
    assert_eq!(delete(&format!("?cas={now}")).await, true);
    assert_eq!(delete("").await, json!({}), "deletion is idempotent");

    datacenter.put("/v1/config?cas=x").managed().json(&other).expect(400).await;
    let kind = json!({ "Kind": "proxy-defaults", "Name": "global" });
    assert!(datacenter.put_entry(&kind).await.text.contains("`proxy-defaults` are not supported"));
    datacenter.get("/v1/config/proxy-defaults").managed().expect(501).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_deprecated_api_names_intentions_by_ids() {
    let datacenter = Datacenter::begin().await;
    let draft = json!({ "SourceName": "web", "DestinationName": "db", "Action": "deny", "Meta": { "k": "v" } });
    let create = || datacenter.ask("POST", "/v1/connect/intentions").managed().json(&draft);
    let created = create().ok().await;
    let id = created["ID"].as_str().unwrap();
    let path = format!("/v1/connect/intentions/{id}");
    let read = datacenter.get(&path).managed().ok().await;
    assert_eq!((&read["ID"], &read["Action"], &read["Meta"]["k"]), (&json!(id), &json!("deny"), &json!("v")));

    let twice = create().expect(409).await;
    assert!(twice.text.starts_with("duplicate intention found: web => db"), "{}", twice.text);

    let moved = json!({ "SourceName": "web", "DestinationName": "cache", "Action": "allow" });
    let refused = datacenter.put(&path).managed().json(&moved).expect(400).await;
    assert!(
        refused.text.starts_with("cannot modify DestinationName for an intention once it exists"),
        "{}",
        refused.text
    );

    let changed = json!({ "ID": id, "SourceName": "web", "DestinationName": "db", "Action": "allow" });
    assert_eq!(datacenter.put(&path).managed().json(&changed).ok().await["ID"], id);
    assert_eq!(datacenter.is_allowed("web", "db").await, true);

    let with_id = json!({ "ID": id, "SourceName": "x", "DestinationName": "db", "Action": "allow" });
    let refused = datacenter.ask("POST", "/v1/connect/intentions").managed().json(&with_id).expect(400).await;
    refused.assert_error("bad_request", "ID must be empty");

    assert_eq!(datacenter.delete(&path).managed().ok().await, true);
    assert_eq!(datacenter.get(&path).managed().expect(404).await.reason(), "intention_not_found");
    let gone = datacenter.put(&path).managed().json(&changed).expect(404).await;
    assert_eq!(gone.code(), "not_found");
    datacenter.delete(&path).managed().expect(404).await;
    assert_eq!(
        datacenter.get(&format!("{path}x")).managed().expect(400).await.text,
        "the intention's ID is not a UUID"
    );

    // Writing the intention by name removes its ID.
    let created = create().ok().await;
    datacenter.intend("web", "db", "allow").await;
    let path = format!("/v1/connect/intentions/{}", created["ID"].as_str().unwrap());
    datacenter.get(&path).managed().expect(404).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_with_keep_id_preserves_the_id_meta_and_jwt_requirement() {
    let datacenter = Datacenter::begin().await;
    let rules = json!([{ "Action": "allow", "HTTP": { "PathPrefix": "/v1" } }]);
    let id = "11111111-2222-3333-4444-555555555555";
    let entry = json!({
        "Kind": "service-intentions", "Name": "db", "Meta": { "owner": "data" },
        "JWT": { "Providers": [{ "Name": "okta" }] },
        "Sources": [
            { "Name": "api", "Action": "deny" },
            { "Name": "web", "Action": "deny", "LegacyID": id, "LegacyMeta": { "owner": "payments" } },
        ],
    });
    datacenter.put("/v1/config").managed().json(&entry).ok().await;

    for source in ["api", "web"] {
        let path = format!("{}&keep-id=true", exact(source, "db"));
        let before = datacenter.get(&path).managed().ok().await;

        for edit in [json!({ "Permissions": rules }), json!({ "Action": "allow", "Meta": before["Meta"] })] {
            datacenter.put(&path).managed().json(&edit).ok().await;

            let after = datacenter.get(&path).managed().ok().await;
            assert_eq!(after["Action"], edit["Action"]);
            for field in ["ID", "Meta", "JWT", "CreatedAt"] {
                assert_eq!(after[field], before[field], "{field} of {source}");
            }
        }

        let other_meta = json!({ "Action": "allow", "Meta": { "owner": "other" } });
        datacenter.put(&path).managed().json(&other_meta).expect(400).await;
    }
    datacenter.get(&format!("/v1/connect/intentions/{id}")).managed().expect(200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_intention_is_rejected_with_consuls_message() {
    let datacenter = Datacenter::begin().await;
    let entry = |sources: Value| json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources });
    let permissions = json!([{ "Action": "allow", "HTTP": { "PathExact": "/" } }]);
    let any = json!({ "Kind": "service-intentions", "Name": "*", "Sources": [{ "Name": "web", "Permissions": permissions }] });
    let both = json!([{ "Name": "web", "Action": "allow", "Permissions": permissions }]);
    for (entry, message) in [
        (entry(json!([])), "At least one source is required"),
        (entry(json!([{ "Action": "allow" }])), "Sources[0].Name is required"),
        (entry(json!([{ "Name": "web" }])), "Sources[0].Action must be set to 'allow' or 'deny'"),
        (entry(both), "Sources[0].Action must be omitted if Permissions are specified"),
        (any, "Sources[0].Permissions cannot be specified on intentions with wildcarded destinations"),
        (
            entry(json!([{ "Name": "we*", "Action": "allow" }])),
            "wildcard character '*' cannot be used with partial values",
        ),
        (json!({ "Kind": "service-intentions", "Sources": [] }), "Name is required"),
        (json!({ "Name": "db" }), "Kind is required"),
    ] {
        let refused = datacenter.put_entry(&entry).await;
        assert_eq!(refused.status.as_u16(), 400, "{}", refused.text);
        assert!(refused.text.contains(message), "{message}: {}", refused.text);
    }

    let allow = json!({ "Action": "allow" });
    let put = |path: String, body: &Value| datacenter.put(&path).managed().json(body);
    for (path, body, message) in [
        (EXACT.to_owned(), allow.clone(), "required query parameter 'source' not set"),
        (exact("web", ""), allow.clone(), "required query parameter 'destination' not set"),
        (exact("a/b/c/d", "db"), allow.clone(), "source is invalid"),
        (exact("ns2/web", "db"), allow.clone(), "namespace `ns2` not found"),
        (exact("web", "db"), json!({ "Action": "allow", "Meta": { "a": "b" } }), "Meta must not be specified"),
        (
            exact("web", "db"),
            json!({ "Action": "allow", "Description": "x".repeat(513) }),
            "Description exceeds maximum length 512",
        ),
        (exact("web", "db"), json!({ "Acton": "allow" }), "unknown field `Acton`"),
    ] {
        let refused = put(path, &body).expect(400).await;
        assert!(refused.text.contains(message), "{message}: {}", refused.text);
    }

    for (query, message) in [
        ("match?name=db", "required query parameter 'by' not set"),
        ("match?by=x&name=db", "'by' parameter must be one of 'source' or 'destination'"),
        ("match?by=source", "required query parameter 'name' not set"),
        ("match?by=source&by=destination&name=db", "\"by\" is repeated with different values"),
        ("check?source=web", "required query parameter 'destination' not set"),
        ("check?source=web&destination=db&source-type=vm", "unsupported SourceType: \"vm\""),
        ("exact?source=web", "required query parameter 'destination' not set"),
    ] {
        let refused = datacenter.get(&format!("/v1/connect/intentions/{query}")).managed().expect(400).await;
        assert!(refused.text.contains(message), "{message}: {}", refused.text);
    }

    let filter = datacenter.get("/v1/connect/intentions?filter=action==allow").managed().expect(400).await;
    assert!(filter.text.contains("Selector \"action\" is not valid"), "{}", filter.text);
    let names: String = (0..33).map(|number| format!("&name=s{number}")).collect();
    datacenter.get(&format!("/v1/connect/intentions/match?by=destination{names}")).managed().expect(400).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn intention_reads_and_writes_require_separate_permissions() {
    let datacenter = Datacenter::begin().await;
    for destination in ["db", "cache", "*"] {
        datacenter.intend("web", destination, "allow").await;
    }
    let db = datacenter.token_with_rules("db", r#"service "db" { policy = "write" }"#).await;
    let writer =
        datacenter.token_with_rules("writer", r#"service "db" { policy = "read" intentions = "write" }"#).await;
    let all = datacenter.token_with_rules("all", r#"service_prefix "" { policy = "read" intentions = "write" }"#).await;

    let listed = datacenter.get("/v1/connect/intentions").token(&db).expect(200).await;
    assert_eq!(pairs(&listed.json()), ["web => db", "web => *"]);
    assert_eq!(listed.header("x-consul-results-filtered-by-acls"), "true");
    let entries = datacenter.get(CONFIG).token(&db).expect(200).await;
    assert_eq!(entries.json().as_array().unwrap().len(), 2, "{}", entries.text);

    let allow = json!({ "Action": "deny" });
    let assert_denied = |response: TestResponse, permission: &str, resource: &str| {
        assert!(
            response.text.ends_with(&format!("lacks permission '{permission}' on \"{resource}\"")),
            "{}",
            response.text
        );
    };
    let put = |token: &str, destination: &str| datacenter.put(&exact("api", destination)).token(token).json(&allow);
    assert_denied(put(&db, "db").expect(403).await, "intention:write", "db");
    put(&writer, "db").ok().await;
    assert_denied(put(&writer, "cache").expect(403).await, "intention:write", "cache");
    assert_denied(put(&writer, "*").expect(403).await, "intention:write", "*");
    put(&all, "*").ok().await;

    let get = |path: String| datacenter.get(&path).token(&db);
    get(exact("web", "db")).ok().await;
    assert_denied(get(exact("web", "cache")).expect(403).await, "intention:read", "cache");
    assert_denied(get(exact("no", "cache")).expect(403).await, "intention:read", "cache");
    let other = get("/v1/connect/intentions/match?by=destination&name=db&name=cache".into()).expect(403).await;
    assert_denied(other, "intention:read", "cache");
    get("/v1/connect/intentions/check?source=x&destination=db".into()).ok().await;
    let check = get("/v1/connect/intentions/check?source=x&destination=cache".into()).expect(403).await;
    assert_denied(check, "service:read", "cache");
    let explain = get("/v1/carrack/intention/explain?source=x&destination=cache".into()).expect(403).await;
    assert_denied(explain, "intention:read", "cache");
    assert_denied(get(format!("{CONFIG}/cache")).expect(403).await, "intention:read", "cache");

    assert_denied(datacenter.delete(&format!("{CONFIG}/db")).token(&db).expect(403).await, "intention:write", "db");
    let entry =
        json!({ "Kind": "service-intentions", "Name": "cache", "Sources": [{ "Name": "x", "Action": "allow" }] });
    assert_denied(
        datacenter.put("/v1/config").token(&writer).json(&entry).expect(403).await,
        "intention:write",
        "cache",
    );
    let draft = json!({ "SourceName": "x", "DestinationName": "cache", "Action": "allow" });
    let posted = datacenter.ask("POST", "/v1/connect/intentions").token(&writer).json(&draft).expect(403).await;
    assert_denied(posted, "intention:write", "cache");

    let created = datacenter.ask("POST", "/v1/connect/intentions").managed().json(&draft).ok().await;
    let path = format!("/v1/connect/intentions/{}", created["ID"].as_str().unwrap());
    // An unauthorized caller cannot learn whether an ID exists.
    let absent = "/v1/connect/intentions/11111111-2222-3333-4444-555555555555";
    for method in ["GET", "PUT", "DELETE"] {
        let request = |path: &str| datacenter.ask(method, path).token(&writer).json(&json!({ "Action": "deny" }));
        assert_eq!(request(&path).expect(404).await.text, request(absent).expect(404).await.text, "{method}");
    }
    datacenter.get(&path).managed().ok().await;
}

/// The raw path segment `default%2Fpayments` starts with `d`, but the destination `payments` does not.
#[tokio::test(flavor = "multi_thread")]
async fn acl_check_uses_the_parsed_destination_instead_of_the_raw_path() {
    let datacenter = Datacenter::begin().await;
    for destination in ["payments", "db"] {
        datacenter.intend("web", destination, "deny").await;
    }
    let rules = r#"service_prefix "d" { policy = "write" intentions = "write" }"#;
    let prefix_token = datacenter.token_with_rules("of-d", rules).await;
    let rules = r#"service "payments" { policy = "write" intentions = "write" }"#;
    let payments_token = datacenter.token_with_rules("of-payments", rules).await;

    for payments in ["payments", "default%2Fpayments", "default%2Fdefault%2Fpayments"] {
        let path = format!("{CONFIG}/{payments}");
        for refused in [datacenter.get(&path), datacenter.delete(&path)] {
            let refused = refused.token(&prefix_token).expect(403).await;
            assert!(refused.text.ends_with("on \"payments\""), "{}", refused.text);
        }

        let exact = exact("web", payments);
        for refused in [datacenter.get(&exact), datacenter.delete(&exact)] {
            let refused = refused.token(&prefix_token).expect(403).await;
            assert!(refused.text.ends_with("on \"payments\""), "{}", refused.text);
        }
        datacenter.get(&path).token(&payments_token).ok().await;
        datacenter.get(&exact).token(&payments_token).ok().await;
    }

    datacenter.delete(&format!("{CONFIG}/default%2Fpayments")).token(&payments_token).ok().await;
    datacenter.get(&format!("{CONFIG}/payments")).managed().expect(404).await;
    datacenter.delete(&format!("{CONFIG}/default%2Fdb")).token(&prefix_token).ok().await;
}

/// As in Consul, `DB` and `db` are the same destination. This also applies to ACL rules for its intentions.
#[tokio::test(flavor = "multi_thread")]
async fn destination_is_case_insensitive() {
    let datacenter = Datacenter::begin().await;
    datacenter.intend("*", "Pay", "deny").await;
    datacenter.intend("*", "*", "allow").await;
    assert_eq!(datacenter.is_allowed("web", "pay").await, false);

    datacenter.intend("web", "PAY", "allow").await;
    let entry = datacenter.get(&format!("{CONFIG}/pay")).managed().ok().await;
    assert_eq!((&entry["Name"], entry["Sources"].as_array().unwrap().len()), (&json!("Pay"), 2), "{entry}");
    assert_eq!(datacenter.get(CONFIG).managed().ok().await.as_array().unwrap().len(), 2);
    assert_eq!(datacenter.get(&exact("web", "pay")).managed().ok().await["DestinationName"], "Pay");
    assert_eq!(datacenter.is_allowed("web", "pay").await, true);

    // Both allow and deny rules apply regardless of case.
    let owner = datacenter.token_with_rules("pay", r#"service "pay" { policy = "write" intentions = "write" }"#).await;
    datacenter.put(&exact("api", "pay")).token(&owner).json(&json!({ "Action": "allow" })).ok().await;
    let listed = datacenter.get("/v1/connect/intentions").token(&owner).ok().await;
    assert_eq!(pairs(&listed), ["api => Pay", "web => Pay", "* => Pay", "* => *"]);

    let rules = r#"service_prefix "" { policy = "write" intentions = "write" } service "pay" { policy = "deny" }"#;
    let denied = datacenter.token_with_rules("all-but-pay", rules).await;
    for spelling in ["pay", "Pay", "PAY"] {
        let put = datacenter.put(&exact("*", spelling)).token(&denied).json(&json!({ "Action": "allow" }));
        for refused in [put, datacenter.delete(&format!("{CONFIG}/{spelling}")).token(&denied)] {
            let refused = refused.expect(403).await;
            assert!(refused.text.ends_with(&format!("'intention:write' on \"{spelling}\"")), "{}", refused.text);
        }
    }

    datacenter.delete(&exact("web", "pAY")).managed().ok().await;
    assert_eq!(datacenter.is_allowed("web", "pay").await, false);
    datacenter.delete(&format!("{CONFIG}/pay")).managed().ok().await;
    assert_eq!(datacenter.is_allowed("web", "Pay").await, true, "the wildcard intention applies");
}

/// As in Consul, the caller needs both `service:write` and `intention:read` on the target.
#[tokio::test(flavor = "multi_thread")]
async fn authorize_requires_intention_read_on_the_target() {
    let datacenter = Datacenter::begin().await;
    datacenter.intend("web", "api", "allow").await;
    let body = json!({ "Target": "api", "ClientCertURI": "spiffe://test.carrack/ns/default/dc/dc1/svc/web" });
    let request = |token: &str| datacenter.ask("POST", "/v1/agent/connect/authorize").token(token).json(&body);

    let open = datacenter.token_with_rules("open", r#"service "api" { policy = "write" }"#).await;
    assert_eq!(request(&open).ok().await["Authorized"], true);

    let rules = r#"service "api" { policy = "write" intentions = "deny" }"#;
    let closed = datacenter.token_with_rules("closed", rules).await;
    let refused = request(&closed).expect(403).await;
    assert!(refused.text.ends_with("lacks permission 'intention:read' on \"api\""), "{}", refused.text);
}

/// Istio's proxies have certificates with the names of their service accounts.
#[tokio::test(flavor = "multi_thread")]
async fn an_intention_names_a_service_account_of_kubernetes_by_its_full_id() {
    let datacenter = Datacenter::begin().await;
    let web = "spiffe://test.carrack/ns/shop/sa/web";
    let api = "spiffe://test.carrack/ns/shop/sa/api";
    datacenter.intend(web, "db", "allow").await;
    datacenter.intend("*", "db", "allow").await;

    let read = datacenter.get(&exact(web, "db")).managed().ok().await;
    assert_eq!(
        (&read["SourceName"], &read["SourceNS"], &read["Precedence"]),
        (&web.into(), &"default".into(), &9.into())
    );
    let sources = datacenter.get("/v1/config/service-intentions/db").managed().ok().await["Sources"].clone();
    assert_eq!(sources[0]["Name"], web);
    for (source, is_allowed) in [(web, true), (api, false), ("web", true)] {
        assert_eq!(datacenter.is_allowed(source, "db").await, is_allowed, "{source}");
    }

    let body = |client: &str| json!({ "Target": "db", "ClientCertURI": client });
    for (client, is_allowed) in [(web, true), (api, false)] {
        let request = datacenter.ask("POST", "/v1/agent/connect/authorize").managed().json(&body(client));
        assert_eq!(request.ok().await["Authorized"], is_allowed, "{client}");
    }

    for (source, destination, reason) in [
        ("spiffe://other.org/ns/shop/sa/web", "db", "not federated with the local trust domain test.carrack"),
        ("spiffe://test.carrack/ns/default/dc/dc1/svc/web", "db", "use the plain service name"),
        ("web", web, "is not a valid service name"),
    ] {
        let refused = datacenter.put(&exact(source, destination)).managed().json(&json!({ "Action": "allow" }));
        let refused = refused.expect(400).await;
        assert!(refused.text.contains(reason), "{}", refused.text);
    }
}

/// Consul wakes every watcher of intentions at each write of one.
#[tokio::test(flavor = "multi_thread")]
async fn write_wakes_only_the_watchers_of_its_destination() {
    const EACH: usize = 50;
    let datacenter = Datacenter::begin().await;
    for destination in ["db", "cache"] {
        datacenter.intend("web", destination, "allow").await;
    }

    let watching = |datacenter: &Datacenter| datacenter.server.context().replica.status().watchers;
    let path = |destination: &str| format!("/v1/connect/intentions/match?by=destination&name={destination}");
    let blocked = async |destination: &str| {
        let index = datacenter.get(&path(destination)).managed().expect(200).await.index();
        let path = format!("{}&index={index}&wait=50s", path(destination));
        (0..EACH).map(|_| datacenter.get(&path).managed().expect(200)).collect::<Vec<_>>()
    };
    let db = join_all(blocked("db").await);
    let cache = join_all(blocked("cache").await);

    // Each query has three watchers: its destination, `*` and its token.
    let write_db = async {
        datacenter.until(|datacenter| watching(datacenter) >= 6 * EACH).await;
        datacenter.intend("api", "db", "allow").await;
    };
    let scenario = async {
        let (db, ()) = tokio::join!(db, write_db);
        assert!(db.iter().all(|response| pairs(&response.json()["db"]).len() == 2));
        assert!(watching(&datacenter) >= 3 * EACH, "the other destination's queries must still be blocked");
        datacenter.intend("*", "*", "deny").await;
    };

    let both = async { tokio::join!(cache, scenario) };
    let (cache, ()) = tokio::time::timeout(Duration::from_secs(45), both).await.unwrap();
    let woken_by_other = cache.iter().filter(|response| pairs(&response.json()["cache"]) != ["web => cache", "* => *"]);
    assert_eq!(woken_by_other.count(), 0, "of {EACH}; only the wildcard write may wake them");
}

#[tokio::test]
async fn dropped_traffic_marks_the_edges_and_the_mtls_status_of_its_namespace() {
    let datacenter = Datacenter::begin().await;
    let feed = &datacenter.server.context().agent_feed;
    datacenter.put("/v1/namespace").managed().json(&json!({ "Name": "other" })).ok().await;

    feed.traffic.note_dropped("default");
    feed.port_traffic.note_dropped("shop");

    // The replicated state has the marks, so they outlast this server.
    let replica = &datacenter.server.context().replica;
    datacenter.until(|_| replica.state().state.access().dropped_traffic().count() == 2).await;

    for (namespace, is_incomplete) in [("default", true), ("*", true), ("other", false)] {
        let edges = datacenter.get(&format!("/v1/carrack/edges?ns={namespace}")).managed().expect(200).await;
        assert_eq!(edges.header(WARNINGS).contains("incomplete_traffic"), is_incomplete, "{namespace}");
    }
    for (namespace, is_incomplete) in [("shop", true), ("other", false)] {
        let status = datacenter.get(&format!("/v1/carrack/mtls?kubernetes-namespace={namespace}")).managed().ok().await;
        assert_eq!(status[0]["Problems"].to_string().contains("has dropped"), is_incomplete, "{status}");
    }
}
