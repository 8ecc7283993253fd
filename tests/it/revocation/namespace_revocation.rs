//! Deleting a namespace revokes its certificates.

use carrack_authority::x509::{CertificateFacts, pem};
use carrack_tests::{cluster::Cluster, wait};

/// Issues a certificate for the service `cart` in a namespace, and returns its serial number.
fn issue(cluster: &Cluster, namespace: &str) -> String {
    let client = cluster.client();
    let path = format!("/v1/agent/connect/ca/leaf/cart?ns={namespace}");
    let leaf = wait::until("the namespace to be replicated", || client.read(&path));

    let text = leaf["CertPEM"].as_str().expect("the response has no CertPEM");
    let chain = pem::decode_certificates(text).expect("the certificate is not PEM");
    CertificateFacts::read(chain[0].as_bytes()).expect("the certificate is invalid").serial.to_string()
}

#[test]
fn a_deleted_namespaces_certificates_are_revoked_in_every_datacenter() {
    let primary = Cluster::form(1);
    for namespace in ["shop", "other"] {
        primary.carrack(&["namespace", "create", namespace]).expect_output();
    }

    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let clusters = [&primary, &secondary];
    let deleted = clusters.map(|cluster| issue(cluster, "shop"));
    let unaffected = clusters.map(|cluster| issue(cluster, "other"));

    primary.carrack(&["namespace", "delete", "shop", "--force"]).expect_output();

    for cluster in clusters {
        wait::until("the namespace's certificates to be revoked", || {
            let revoked = cluster.carrack(&["leaf", "revoked", "--format", "json"]).output_or_reason()?;
            assert!(!unaffected.iter().any(|serial| revoked.contains(serial)), "{revoked}");
            wait::holds(deleted.iter().all(|serial| revoked.contains(serial)), || revoked)
        });
    }
}
