//! The list of revocations, with the verifiers that have not loaded them.

use carrack_tests::{
    cluster::Cluster,
    http::{Http, put},
    json::text,
    tokens::team_administrator,
    wait,
};
use serde_json::{Value, json};

use super::search::{browser_for, issue, listed_serials, submit};

const SEARCH: &str = "/ui/revocations?search=";

/// Reports that the verifier `edge-1` has loaded the current CRLs.
fn acknowledge_crls(operator: &Http, expires_at: &Value) {
    let changes = operator.read("/v1/carrack/crl/changes").expect("failed to read the CRLs");
    let body = json!({ "Name": "edge-1", "Acknowledged": changes["Revision"], "ExpiresAt": expires_at });
    put(operator, "/v1/carrack/crl/subscription/nginx", &body);
}

#[test]
fn a_revocation_names_a_verifier_until_it_has_loaded_the_crl() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let browser = browser_for(&cluster, &operator);
    assert!(submit(&browser, SEARCH, "").contains("No certificate is revoked"));

    let leaves = ["web", "db"].map(|service| issue(&operator, service));
    let [first, second] = leaves.each_ref().map(|leaf| text(&leaf["SerialNumber"]));
    let revoke = |serial: &str, reason: &str| {
        put(&operator, "/v1/carrack/revocation", &json!({ "SerialNumber": serial, "Reason": reason }));
    };

    revoke(first, "Lost laptop");
    wait::until("the verifier to enforce the first revocation", || {
        acknowledge_crls(&operator, &leaves[0]["ValidBefore"]);
        let page = submit(&browser, SEARCH, "");
        wait::holds(page.contains(">1 of 1<") && !page.contains("Not yet"), || page.clone())
    });

    let team_browser = browser_for(&cluster, &team_administrator(&operator));
    let page = submit(&team_browser, SEARCH, first);
    assert!(page.contains("</code> is revoked") && !page.contains("laptop"), "{page}");
    assert!(submit(&team_browser, SEARCH, second).contains("has no revocation"));

    revoke(second, "");
    let page = submit(&browser, SEARCH, &format!("serial={}", second.replace(':', "").to_uppercase()));
    assert_eq!(listed_serials(&page), [second]);
    assert!(page.contains(">0 of 1<") && page.contains("edge-1"), "{page}");

    let page = submit(&browser, SEARCH, "LAPTOP");
    assert_eq!(listed_serials(&page), [first]);
    assert!(!page.contains("edge-1"), "{page}");
}

#[test]
fn a_revoked_issuer_is_listed_and_its_certificates_are_reported_as_revoked() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let browser = browser_for(&cluster, &operator);

    let leaf = issue(&operator, "web");
    let records = operator.read("/v1/carrack/leaves?service=web").unwrap();
    let issuer = text(&records["Leaves"][0]["Issuer"]);
    put(&operator, "/v1/carrack/issuer-revocation", &json!({ "IssuerID": issuer, "Force": true }));

    assert!(submit(&browser, "/ui/revocations?kind=", "issuers").contains(&format!("id=\"issuer-{issuer}\"")));
    assert!(submit(&browser, SEARCH, text(&leaf["SerialNumber"])).contains("its issuer is revoked"));
}
