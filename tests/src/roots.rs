//! Reads the roots in the trust bundle, and checks which root a certificate leads to.

use carrack_authority::{
    key::Der,
    x509::{
        CertificateFacts,
        chain::{Usage, verify_chain},
        pem,
    },
};
use serde_json::Value;

use crate::{
    cluster::Cluster,
    http::{Http, get},
    json::{elements, text},
    leaf::expect_leaf,
    wait,
};

/// Consul's route for the datacenter's trust bundle.
pub const BUNDLE: &str = "/v1/connect/ca/roots";
/// Consul's route for the trust bundle that an agent has cached.
pub const ROOTS: &str = "/v1/agent/connect/ca/roots";

/// Waits until the client's server or agent serves the trust bundle, and returns it.
#[track_caller]
pub fn bundle(client: &Http) -> Value {
    wait::until("the roots", || client.read(BUNDLE))
}

/// Returns the IDs of the roots in the trust bundle, with the active root first.
#[track_caller]
pub fn ids(cluster: &Cluster) -> Vec<String> {
    let bundle = bundle(&cluster.client());
    let mut roots = bundle["Roots"].as_array().expect("the trust bundle has no list of roots").clone();

    roots.sort_by_key(|root| root["Active"] != true);
    roots.iter().map(|root| text(&root["ID"]).to_owned()).collect()
}

/// Returns the ID of the active root.
#[track_caller]
pub fn active_id(cluster: &Cluster) -> String {
    text(&bundle(&cluster.client())["ActiveRootID"]).to_owned()
}

/// Returns the certificate of the active root as PEM.
#[track_caller]
pub fn active_pem(client: &Http) -> String {
    let bundle = bundle(client);
    let active = elements(&bundle["Roots"]).iter().find(|root| root["Active"] == true);
    text(&active.expect("no root is active")["RootCert"]).to_owned()
}

/// Returns the trust bundle as `carrack ca roots --pem` prints it.
#[track_caller]
pub fn bundle_pem(cluster: &Cluster) -> String {
    cluster.carrack(&["ca", "roots", "--pem"]).expect_output()
}

/// Returns each root in the trust bundle, paired with whether it is active.
pub fn certificates(client: &Http, path: &str) -> Vec<(bool, Der)> {
    let bundle = get(client, path).json();
    let roots = bundle["Roots"].as_array().expect("the response has no Roots array").iter().map(|root| {
        let der = pem::decode_certificates(root["RootCert"].as_str().expect("the PEM field is not a string"))
            .expect("failed to decode the PEM text");
        (root["Active"] == true, der[0].clone())
    });
    roots.collect()
}

/// Returns whether a leaf and the chain served with it verify against only `root`.
pub fn leads_to(leaf: &Value, root: &Der) -> bool {
    let certificates = pem::decode_certificates(leaf["CertPEM"].as_str().expect("the leaf response has no CertPEM"))
        .expect("failed to decode the PEM text");
    let chain: Vec<&[u8]> = certificates[1..].iter().map(|der| der.as_bytes()).collect();
    let now = carrack_ports::WallClock::now(&carrack_base::system::SystemClock);
    verify_chain(certificates[0].as_bytes(), &chain, &[root.as_bytes()], now, Usage::Server).is_ok()
}

/// Waits until the agent serves a leaf under the active root.
#[track_caller]
pub fn wait_for_leaf_under(client: &Http, service: &str, root: &Der) -> Value {
    let issued_under = |leaf: &Value| {
        let certificates =
            pem::decode_certificates(leaf["CertPEM"].as_str().expect("the leaf response has no CertPEM"))
                .expect("failed to decode the PEM text");
        let issuer =
            CertificateFacts::read(certificates[1].as_bytes()).expect("failed to parse the issuer certificate");
        let root = CertificateFacts::read(root.as_bytes()).expect("failed to parse the root certificate");
        issuer.authority_key_id == root.key_id
    };

    wait::until("a leaf under the active root", || {
        let leaf = expect_leaf(client, service);
        wait::holds(issued_under(&leaf), || "the leaf is still under the previous root".into())?;
        Ok(leaf)
    })
}
