//! The Explain page shows the API's diagnosis, whatever the token may read. `tests/foreign/web_ui.rs` has real traffic.

use carrack_tests::{cluster::Cluster, http::get, tokens, wait};
use serde_json::json;

use super::services::{assert_contains, between, page, signed_in, write_intention};

const PAIR: &str = "source=api&destination=web";

#[track_caller]
fn cause(page: &str) -> &str {
    between(page, "<section id=\"cause\"", "</section>")
}

#[test]
fn an_allowed_pair_that_cannot_connect_gets_no_green_verdict() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let browser = signed_in(&cluster, &operator);
    write_intention(&operator, "api", "web", "allow");

    let shown = page(&browser, &format!("/ui/intentions/explain?{PAIR}"));
    assert_contains(cause(&shown), "verdict bad");
    assert_contains(&shown, "api may reach web");
    assert!(!shown.contains("verdict ok"), "{shown}");

    let diagnosis = operator.read(&format!("/v1/carrack/diagnose?{PAIR}")).unwrap();
    for step in diagnosis["Steps"].as_array().unwrap() {
        let [name, status] = ["Name", "Status"].map(|field| step[field].as_str().unwrap());
        let heading = between(&shown, &format!("id=\"step-{name}\""), "</p>");
        assert_contains(&heading.to_lowercase(), &format!(">{status}<"));
    }

    // These sources are not services, so only their intentions can be explained.
    for source in ["any-other", "spiffe://partner.example/billing"] {
        let shown = page(&browser, &format!("/ui/intentions/explain?source={source}&destination=web"));
        assert_contains(&shown, "may not reach web");
        assert!(!shown.contains("id=\"steps\"") && !shown.contains("unavailable"), "{shown}");
    }

    let invalid = page(&browser, "/ui/intentions/explain?source=a+b&destination=web");
    assert!(invalid.contains("notice bad") && !invalid.contains("id=\"cause\""), "{invalid}");
}

#[test]
fn a_token_without_permissions_gets_unknown_steps_and_causes_no_refused_request() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let token = tokens::create(&operator, &json!({}));
    let browser = signed_in(&cluster, &operator.with_token(tokens::secret(&token)));
    write_intention(&operator, "api", "web", "allow");

    let shown = page(&browser, &format!("/ui/intentions/explain?{PAIR}"));
    assert_contains(cause(&shown), "cannot be checked");
    assert_contains(between(&shown, "id=\"decision\"", "</section>"), "intention:read");
    assert!(!shown.contains("verdict ok") && !shown.contains("may reach"), "{shown}");

    assert_contains(&page(&browser, "/ui/intentions?view=traffic"), "You may not read the traffic");
    assert_contains(
        between(&page(&browser, "/ui/services/details?service=web"), "id=\"topology\"", "</section>"),
        "needs",
    );

    // The log keeps its order, so any refusal of a page's request precedes this one.
    let refused = get(&operator.with_token(tokens::secret(&token)), "/v1/carrack/status");
    let request_id = refused.header("x-carrack-request-id").unwrap();
    let accessor = token["AccessorID"].as_str().unwrap();

    let refusals = wait::until("the refusal in the audit log", || {
        let records = cluster.carrack(&["audit", "list", "--log", "denials", "--actor", accessor, "--format", "json"]);
        let records = records.expect_output();
        wait::holds(records.contains(request_id), || records.clone())?;
        Ok(records)
    });
    assert_eq!(refusals.lines().count(), 1, "{refusals}");
}

#[test]
fn a_pair_in_other_datacenters_exposes_no_token_without_the_users_choice() {
    let primary = Cluster::form(1);
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let operator = primary.client();
    let explain = format!("/ui/intentions/explain?{PAIR}");

    let remote_caller = page(&signed_in(&primary, &operator), &format!("{explain}&dc=dc2&destination_dc=dc1"));
    assert_contains(cause(&remote_caller), "from api in dc2 to web in dc1");

    let local = tokens::create(&operator, &json!({ "Local": true, "Policies": [{ "Name": "global-management" }] }));
    let browser = signed_in(&primary, &operator.with_token(tokens::secret(&local)));
    assert_contains(cause(&page(&browser, &format!("{explain}&dc=dc2"))), "The token is local");

    let linked = signed_in(&secondary, &operator).with_header("sec-fetch-site", "cross-site");
    for field in ["dc", "destination_dc"] {
        assert_contains(&get(&linked, &format!("{explain}&{field}=dc3")).body, "Open this page?");
    }
}
