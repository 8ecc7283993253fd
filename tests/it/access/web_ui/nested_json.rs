//! The form for an intention's HTTP rules parses JSON.

use carrack_tests::{
    cluster::Cluster,
    nested_json::{self, BODY_BYTES, assert_survived},
};

use super::{csrf_token, from_own_page, sign_in};

/// RUSTSEC-2026-0650 (serde_json): nested JSON bypassed the parser's depth limit.
#[test]
fn nested_http_rules_are_refused() {
    let cluster = Cluster::form(1);
    let client = from_own_page(cluster.any()).with_header("cookie", &sign_in(cluster.any(), &cluster.token));

    let rules = nested_json::value(BODY_BYTES);
    let form = format!("csrf={}&source=a&destination=b&effect=permissions&permissions=[{rules}]", csrf_token(&client));
    let page = client.post_form("/ui/actions/save-intention", &form).expect("the server did not respond");

    assert!(page.body.contains("The HTTP rules are not a JSON list"), "{}", page.body);
    assert_survived(&cluster);
}
