//! The lifetime of a service's certificates, and `DefaultLeafTTL`.

use carrack_authority::x509::{CertificateFacts, pem};
use carrack_tests::{cluster::Cluster, load, wait};
use serde_json::json;

use super::{assert_refused, names};

/// Issues a certificate, and returns its lifetime rounded to hours, which hides the backdating.
fn issued_hours(cluster: &Cluster, service: &str, ttl: Option<&str>) -> u64 {
    let mut body = json!({ "Csr": load::csr(cluster, service) });
    if let Some(ttl) = ttl {
        body["TTL"] = ttl.into();
    }

    // A change that is replicated between signing and recording makes the request fail.
    let client = cluster.client();
    let signed = wait::until("a certificate", || {
        let response = client.send("PUT", "/v1/carrack/sign", Some(&body))?;
        if response.status == 200 { Ok(response.json()) } else { Err(response.body) }
    });

    let text = signed["CertPEM"].as_str().expect("the response has no CertPEM");
    let chain = pem::decode_certificates(text).expect("the certificate is not PEM");
    let facts = CertificateFacts::read(chain[0].as_bytes()).expect("the certificate is invalid");
    (facts.not_after.since(facts.not_before).as_secs() + 1800) / 3600
}

#[test]
fn a_services_ttl_overrides_the_default_in_every_datacenter() {
    let primary = Cluster::form(1);
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let wait_for_hours = |service: &str, expected: u64| {
        for cluster in [&primary, &secondary] {
            wait::until("the lifetime to apply", || {
                let hours = issued_hours(cluster, service, None);
                wait::holds(hours == expected, || format!("{service} got {hours}h instead of {expected}h"))
            });
        }
    };

    primary.carrack(&["ca", "config", "DefaultLeafTTL=4h"]).expect_output();
    names(&primary, &["db", "--ttl", "48h"]);
    wait_for_hours("web", 4);
    wait_for_hours("db", 48);

    assert_eq!(issued_hours(&secondary, "web", Some("72h")), 4);
    assert_eq!(issued_hours(&secondary, "db", Some("72h")), 48);
    assert_eq!(issued_hours(&secondary, "db", Some("2h")), 2);
    for ttl in ["30m", "73h"] {
        assert_refused(&primary, &["db", "--ttl", ttl], "LeafCertTTL");
    }

    names(&primary, &["db", "--no-ttl"]);
    wait_for_hours("db", 4);

    primary.carrack(&["ca", "config", "DefaultLeafTTL=0s"]).expect_output();
    wait_for_hours("db", 72);
}
