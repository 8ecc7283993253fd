//! Tests the routes for prepared queries within one datacenter.

use carrack_authority::catalog::FAILOVER_DATACENTERS_MAX;
use serde_json::{Value, json};

use super::{catalog::with_instances, datacenter::Datacenter, namespaces::team};

fn definition(name: &str) -> Value {
    json!({ "Name": name, "Service": { "Service": "web" } })
}

/// Creates a query, and returns its path.
async fn create(datacenter: &Datacenter, definition: &Value) -> String {
    let created = datacenter.ask("POST", "/v1/query").managed().json(definition).ok().await;
    format!("/v1/query/{}", created["ID"].as_str().unwrap())
}

/// Executes a query, and returns the sorted IDs of its instances.
async fn execute(datacenter: &Datacenter, path: &str, parameters: &str) -> Vec<String> {
    let result = datacenter.get(&format!("{path}/execute?{parameters}")).managed().ok().await;
    assert_eq!((&result["Datacenter"], &result["Failovers"]), (&json!("dc1"), &json!(0)));

    let entries = result["Nodes"].as_array().unwrap();
    let mut ids = Vec::from_iter(entries.iter().map(|entry| entry["Service"]["ID"].as_str().unwrap().to_owned()));
    ids.sort();
    ids
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_selects_instances_until_it_is_deleted() {
    let datacenter = with_instances().await;
    team(&datacenter, "team-a").await;
    let path = create(&datacenter, &definition("nearest")).await;
    datacenter.ask("POST", "/v1/query").managed().json(&definition("NEAREST")).expect(409).await;

    assert_eq!(execute(&datacenter, "/v1/query/Nearest", "limit=0&index=999999").await, ["web-1", "web-2"]);
    assert_eq!(execute(&datacenter, &path, "connect=true&ns=team-a").await, ["sidecar"]);
    assert_eq!(execute(&datacenter, &path, "limit=1").await.len(), 1);

    // A definition that is sent back keeps its service, regardless of the request's namespace.
    let in_team = format!("{path}?ns=team-a");
    let mut stored = datacenter.get(&path).managed().ok().await[0].clone();
    stored["Service"]["OnlyPassing"] = json!(true);
    datacenter.put(&in_team).managed().json(&stored).ok().await;
    assert_eq!(execute(&datacenter, &path, "").await, ["web-1"]);

    let unnamed = json!({ "Service": { "Service": "web", "Failover": { "Datacenters": ["unknown"] } } });
    datacenter.put(&in_team).managed().json(&unnamed).ok().await;
    assert_eq!(execute(&datacenter, &path, "").await, Vec::<String>::new());

    datacenter.delete(&path).managed().ok().await;
    for request in [
        datacenter.get(&path),
        datacenter.get(&format!("{path}/execute")),
        datacenter.put(&path).json(&stored),
        datacenter.delete(&path),
    ] {
        assert_eq!(request.managed().expect(404).await.text, "Query not found");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_fields_are_accepted_only_with_their_defaults() {
    let datacenter = Datacenter::begin().await;
    let too_many = Vec::from_iter((0..=FAILOVER_DATACENTERS_MAX).map(|number| format!("other-{number}")));

    // Terraform's provider sends every field.
    let defaults = json!({
        "ID": "", "Name": "", "Session": "", "Token": "", "DNS": { "TTL": "" },
        "Template": { "Type": "", "Regexp": "", "RemoveEmptyTags": false },
        "Service": {
            "Service": "web", "Near": "", "IgnoreCheckIDs": [], "Tags": [], "NodeMeta": {}, "ServiceMeta": {},
            "OnlyPassing": false, "Connect": false, "Failover": { "NearestN": 0, "Datacenters": null, "Targets": null },
        },
    });
    let path = create(&datacenter, &defaults).await;

    // Any empty value is accepted, such as the list that PHP sends for an empty map.
    let service = json!({ "Service": "web", "ServiceMeta": [], "Tags": "", "Near": false });
    create(&datacenter, &json!({ "Service": service, "Template": { "Type": false } })).await;

    for (field, value) in [
        ("ID", json!("mine")),
        ("Name", json!("a b")),
        ("Session", json!("session")),
        ("Token", json!(datacenter.management)),
        ("DNS.TTL", json!("10s")),
        ("Template.Type", json!("regexp")),
        ("Service.Service", json!("")),
        ("Service.Near", json!("_ip")),
        ("Service.NodeMeta", json!({ "rack": "a" })),
        ("Service.Failover.Targets", json!([{ "Peer": "other" }])),
        ("Service.Failover.Datacenters", json!(too_many)),
    ] {
        let mut body = defaults.clone();
        *body.pointer_mut(&format!("/{}", field.replace('.', "/"))).unwrap() = value;

        for request in [datacenter.ask("POST", "/v1/query"), datacenter.put(&path)] {
            let refusal = request.managed().json(&body).expect(400).await.text;
            assert!(refusal.contains(field) && !refusal.contains(&datacenter.management), "{field}: {refusal}");
        }
    }

    for parameter in ["near", "limit", "connect"] {
        let refusal = datacenter.get(&format!("{path}/execute?{parameter}=x")).managed().expect(400).await;
        refusal.assert_error("bad_request", parameter);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_need_query_permissions_and_execution_needs_the_services() {
    let datacenter = with_instances().await;
    let own = create(&datacenter, &definition("shop-web")).await;
    let other = create(&datacenter, &definition("bank")).await;
    let author = datacenter.token_with_rules("author", r#"query_prefix "shop-" { policy = "write" }"#).await;

    for request in [
        datacenter.ask("POST", "/v1/query").json(&definition("")),
        datacenter.put(&own).json(&definition("bank-2")),
        datacenter.put(&other).json(&definition("shop-2")),
        datacenter.get(&other),
        datacenter.delete(&other),
        datacenter.get(&format!("{own}/execute")),
    ] {
        request.token(&author).expect(403).await;
    }

    datacenter.put(&own).token(&author).json(&definition("shop-2")).ok().await;
    let listed = datacenter.get("/v1/query").token(&author).ok().await;
    assert_eq!(listed, datacenter.get(&own).token(&author).ok().await);
    datacenter.delete(&own).token(&author).ok().await;

    let (client, _) = datacenter.service_token("api").await;
    let result = datacenter.get("/v1/query/bank/execute").token(&client).ok().await;
    assert_eq!(result["Nodes"].as_array().map(Vec::len), Some(2));
}

fn template(prefix: &str, service: &str) -> Value {
    json!({ "Name": prefix, "Template": { "Type": "name_prefix_match" }, "Service": { "Service": service } })
}

#[tokio::test(flavor = "multi_thread")]
async fn tags_and_metadata_select_the_instances() {
    let datacenter = with_instances().await;

    for (filter, expected) in [
        (json!({ "Tags": ["a", "B"] }), &["web-1"][..]),
        (json!({ "Tags": ["!b"] }), &["web-2"]),
        (json!({ "Tags": ["!b"], "OnlyPassing": true }), &[]),
        (json!({ "Tags": ["a"], "ServiceMeta": { "zone": "a" } }), &[]),
    ] {
        let mut query = json!({ "Service": filter });
        query["Service"]["Service"] = "web".into();
        let path = create(&datacenter, &query).await;
        assert_eq!(execute(&datacenter, &path, "").await, expected, "{query}");

        // Terraform sends back what it has read, which must keep the filter.
        let stored = datacenter.get(&path).managed().ok().await[0].clone();
        assert_eq!(stored["Service"]["Namespace"], "default");
        datacenter.put(&path).managed().json(&stored).ok().await;
        assert_eq!(execute(&datacenter, &path, "").await, expected, "{stored}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_template_grants_neither_its_author_nor_its_callers_more_access() {
    let datacenter = with_instances().await;
    let rules = r#"query_prefix "geo-" { policy = "write" } query "shop" { policy = "write" }"#;
    let author = datacenter.token_with_rules("author", rules).await;

    for prefix in ["", "geo", "shop"] {
        datacenter.ask("POST", "/v1/query").token(&author).json(&template(prefix, "web")).expect(403).await;
    }
    datacenter.ask("POST", "/v1/query").token(&author).json(&template("geo-", "${name.suffix}")).ok().await;

    let explained = datacenter.get("/v1/query/geo-web/explain").token(&author).ok().await;
    assert_eq!(explained["Query"]["Service"]["Service"], "web");
    datacenter.get("/v1/query/geo-web/execute").token(&author).expect(403).await;

    let reader = datacenter
        .token_with_rules("reader", r#"service "web" { policy = "read" } node_prefix "" { policy = "read" }"#)
        .await;
    let result = datacenter.get("/v1/query/geo-web/execute").token(&reader).ok().await;
    assert_eq!(result["Nodes"].as_array().map(Vec::len), Some(2));
    for path in ["/v1/query/geo-db/execute", "/v1/query/geo-web/explain"] {
        datacenter.get(path).token(&reader).expect(403).await;
    }
}
