//! A revocation lasts as long as its certificate, even if `--until` is too early.

use std::time::Duration;

use carrack_base::system::SystemClock;
use carrack_ports::WallClock;
use carrack_tests::{cluster::Cluster, leaf::expect_leaf, server::Start, wait};
use serde_json::{Value, json};

fn revoke_for_one_minute(cluster: &Cluster, leaf: &Value) {
    let until = SystemClock.now().plus(Duration::from_secs(60));
    let body = json!({ "SerialNumber": leaf["SerialNumber"], "NotAfter": until.to_string() });

    let client = cluster.client();
    let response = client.send("PUT", "/v1/carrack/revocation", Some(&body)).expect("the HTTP request failed");
    assert_eq!(response.status, 200, "{}", response.body);
}

fn check_revoked_until_expiry(cluster: &Cluster, leaf: &Value) -> Result<(), String> {
    let all = cluster.carrack(&["leaf", "revoked", "--format", "json"]).expect_json();
    let entry = all.as_array().into_iter().flatten().find(|entry| entry["SerialNumber"] == leaf["SerialNumber"]);

    let not_after = leaf["ValidBefore"].as_str().expect("the leaf has no expiry time");
    let until = entry.and_then(|entry| entry["Until"].as_str());
    wait::holds(until >= Some(not_after), || format!("revoked until {until:?}, but valid until {not_after}"))
}

#[test]
fn an_early_expiry_time_does_not_shorten_the_revocation_of_a_secondarys_certificate() {
    let primary = Cluster::form(1);
    let mut secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let client = secondary.client();
    let [first, second] = ["api", "web"].map(|service| expect_leaf(&client, service));

    secondary.server("a").kill();
    revoke_for_one_minute(&primary, &first);
    check_revoked_until_expiry(&primary, &first).unwrap();

    // With a lower TTL, only the secondary knows how long the certificate is valid.
    primary.carrack(&["ca", "config", "LeafCertTTL=1h"]).expect_output();
    revoke_for_one_minute(&primary, &second);
    secondary.server("a").start(Start::Again);
    secondary.server("a").wait_until_ready();

    for cluster in [&secondary, &primary] {
        wait::until("the extended revocation", || check_revoked_until_expiry(cluster, &second));
    }
}
