//! A client in a renewal loop is reported and can be rate limited. A fleet that shares a token is not affected.

use carrack_tests::{
    acme::{AcmeClient, create_credential},
    cluster::Cluster,
    csr::{CsrKey, San},
    http::HttpResponse,
    load, wait,
};
use serde_json::json;

/// More than the 50 renewals at which the status reports a client.
const REQUESTS: usize = 55;

fn sign(cluster: &Cluster, csr: &str, slot: &str) -> HttpResponse {
    let client = cluster.client();
    let body = json!({ "Csr": csr, "Slot": slot });
    client.send("PUT", "/v1/carrack/sign", Some(&body)).expect("the server did not respond")
}

#[test]
fn the_status_reports_a_renewal_loop_but_not_a_fleet() {
    let cluster = Cluster::form(1);

    let fleet_csr = load::csr(&cluster, "fleet");
    for host in (0..REQUESTS).chain(0..REQUESTS) {
        assert_eq!(sign(&cluster, &fleet_csr, &format!("host-{host}")).status, 200);
    }

    let looping_csr = load::csr(&cluster, "looping");
    for _ in 0..REQUESTS {
        assert_eq!(sign(&cluster, &looping_csr, "host-0").status, 200);
    }

    wait::until("the status to report the renewal loop", || {
        let status = cluster.any().status(&cluster.token)?.to_string();
        assert!(!status.contains("/svc/fleet"), "{status}");
        wait::holds(status.contains("renewal_loop") && status.contains("/svc/looping"), || status)
    });
}

#[test]
fn the_rate_limit_applies_to_each_slot_and_to_acme_accounts() {
    let cluster = Cluster::builder(1).flags(&["--client-renewals-per-hour", "2"]).form();
    let csr = load::csr(&cluster, "web");

    for slot in ["host-1", "host-2"] {
        for status in [200, 200, 429] {
            let response = sign(&cluster, &csr, slot);
            assert_eq!(response.status, status, "{}", response.body);
        }
    }

    let mut client = AcmeClient::new(&cluster.servers);
    client.register(&create_credential(&cluster, "web"));
    for _ in 0..2 {
        client.obtain("web.internal", &CsrKey::generate(), json!({}));
    }

    let order = client.order("web.internal", json!({})).json();
    let refused = client.finalize(&order, &CsrKey::generate(), &[San::Dns("web.internal")]);
    assert_eq!(refused.json()["type"], "urn:ietf:params:acme:error:rateLimited", "{}", refused.body);
    assert!(refused.header("retry-after").is_some());
}
