//! Tests of the output for observed traffic, intentions and federated bundles.

use super::*;

fn edge(source: &str, destination: &str) -> Value {
    json!({ "Source": source, "Destination": destination, "Allowed": 3, "LastAllowed": true, "LastSeen": "now" })
}

#[test]
fn suggestions_need_a_client_that_was_seen() {
    let suggested = |edges: Value| {
        let server = Canned::start(vec![("GET /v1/carrack/edges", 200, edges.to_string())]);
        server.output(&["intention", "suggest"])
    };

    assert!(suggested(json!([])).starts_with("No client has been seen yet."));
    assert!(suggested(json!([edge("web", "db")])).starts_with("Every client that was seen has an intention"));
}

#[test]
fn edge_filter_has_the_same_case_rules_as_intentions() {
    let edges = json!([edge("web", "Stock"), edge("Stock", "db")]).to_string();
    let server = Canned::start(vec![("GET /v1/carrack/edges", 200, edges)]);
    let destinations = |service: &str| {
        let printed: Value = serde_json::from_str(&server.output(&["edges", service, "--format", "json"])).unwrap();
        let rows = printed.as_array().unwrap().iter();
        rows.map(|row| row["Destination"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };

    assert_eq!(destinations("stock"), ["Stock"], "source names are case-sensitive");
    assert_eq!(destinations("Stock"), ["Stock", "db"]);
}

#[test]
fn deleting_a_missing_intention_succeeds_with_a_note() {
    let similar = json!({ "SimilarSource": "web" }).to_string();
    let server = Canned::start(vec![
        ("GET /v1/connect/intentions/exact?source=Web&destination=db", 404, "Intention not found".into()),
        ("GET /v1/connect/intentions/exact?source=wbe&destination=db", 404, "Intention not found".into()),
        ("GET /v1/carrack/intention/explain?source=Web&destination=db", 200, similar),
        ("GET /v1/carrack/intention/explain?source=wbe&destination=db", 200, "{}".into()),
    ]);

    for (source, next) in
        [("Web", "case-sensitive, and there are intentions for the source web"), ("wbe", "`carrack intention list`")]
    {
        let (code, output, errors) = server.run(&["intention", "delete", source, "db"]);
        assert_eq!((code, output.as_str()), (ExitCode::SUCCESS, ""), "deletion is idempotent: {errors}");
        assert!(errors.contains(&format!("there is no intention {source} => db")) && errors.contains(next), "{errors}");
    }
    assert!(server.seen().iter().all(|(request, ..)| request.starts_with("GET")));
}

#[test]
fn federate_reports_whether_the_bundle_has_been_fetched() {
    let url = "https://acme.example/bundle";
    let federated = |bundle: Value| {
        let response = json!({ "TrustDomain": "acme.example", "Bundle": bundle, "Roots": 1, "JWTKeys": 2, "URL": url });
        let server = Canned::start(vec![("PUT /v1/carrack/bundles/acme.example", 200, response.to_string())]);
        server.output(&["bundle", "federate", "acme.example", url])
    };

    assert!(federated(Value::Null).starts_with("carrack is fetching the bundle."));
    let fetched = federated(json!({ "keys": [] }));
    assert!(
        fetched.starts_with("The bundle of this trust domain now has 1 root, and 2 keys for verifying JWT-SVIDs."),
        "{fetched}"
    );
}
