//! The requirements that go-spiffe and java-spiffe add to the standards.

use std::path::Path;

use carrack_authority::{
    key::Der,
    x509::{CertificateFacts, der, pem::encode_certificates},
};
use carrack_proto::workload::{X509svidRequest, X509svidResponse, spiffe_workload_api_client::SpiffeWorkloadApiClient};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    http::runtime,
    socket::{self, workload_request},
    wait,
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, SanType};
use serde_json::json;

use super::{DOMAIN, put};

const GO: &str = "grpc-go/1.79.0";
const JAVA: &str = "grpc-java-netty/1.79.0";

fn fetch_svids(directory: &Path, user_agent: &str) -> Result<X509svidResponse, String> {
    runtime().block_on(async {
        let channel =
            socket::connect_as(&directory.join("agent.sock"), user_agent).await.map_err(|error| error.to_string())?;
        let stream = SpiffeWorkloadApiClient::new(channel).fetch_x509svid(workload_request(X509svidRequest {})).await;
        let mut stream = stream.map_err(|status| status.to_string())?.into_inner();

        let message = stream.message().await.map_err(|status| status.to_string())?;
        message.ok_or_else(|| "the stream ended without a message".to_owned())
    })
}

/// Returns a root in which `replacement` overwrites the first occurrence of `original`.
fn altered_root(original: &[u8], replacement: &[u8]) -> Der {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.distinguished_name.push(DnType::CommonName, "root");
    parameters.subject_alt_names = vec![SanType::URI("spiffe://partner.test".try_into().expect("invalid URI"))];
    let key = KeyPair::generate().expect("failed to generate a key");
    let mut root = parameters.self_signed(&key).expect("failed to sign the root").der().to_vec();

    let start = root.windows(original.len()).position(|bytes| bytes == original).expect("the text is not in the root");
    root[start..start + original.len()].copy_from_slice(replacement);
    root.into()
}

#[test]
fn the_workload_api_omits_malformed_federated_roots_only_for_go() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::join_with_socket(&cluster, directory.path(), &["web"]);

    let named = |name: &[u8; 6]| altered_root(b"\x0c\x04root", name);
    let usable = [b"\x0c\x04r_ot", b"\x13\x04r&ot", b"\x14\x04r\xf6ot", b"\x1e\x04\0r\0t"].map(named);
    let malformed = [b"\x0c\x04r\xffot", b"\x13\x04r_ot", b"\x16\x04r\xf6ot", b"\x1e\x04\xd8r\0t"].map(named);
    let empty_label = altered_root(b"partner.test", b"partner..est");
    for (domain, roots) in [("other.test", vec![empty_label]), (DOMAIN, [malformed, usable.clone()].concat())] {
        put(&cluster, domain, &json!({ "Bundle": encode_certificates(&roots) })).unwrap();
    }

    let bundles = wait::until("a federated bundle", || {
        let bundles = fetch_svids(directory.path(), GO)?.federated_bundles;
        wait::holds(!bundles.is_empty(), || agent.log()).map(|()| bundles)
    });
    assert_eq!(bundles.keys().collect::<Vec<_>>(), ["spiffe://partner.test"]);
    assert_eq!(der::split(&bundles["spiffe://partner.test"]).unwrap(), usable);
    wait::until("the warning", || wait::holds(agent.log().contains("omits a federated root"), || agent.log()));

    let unfiltered = fetch_svids(directory.path(), JAVA).unwrap().federated_bundles;
    assert_eq!(der::split(&unfiltered["spiffe://partner.test"]).unwrap().len(), 8);
    assert!(unfiltered.contains_key("spiffe://other.test"));
}

#[test]
fn short_chains_omit_the_cross_signed_certificate() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().unwrap();
    let mut agent = Agent::join_with_socket(&cluster, directory.path(), &["web"]);
    let fetch_chain =
        || fetch_svids(directory.path(), JAVA).map(|response| der::split(&response.svids[0].x509_svid).unwrap());

    cluster.carrack(&["ca", "rotate", "--watch"]).expect_output();
    let full = wait::until("a cross-signed chain", || {
        let chain = fetch_chain()?;
        wait::holds(chain.len() == 3, || format!("{} certificates", chain.len())).map(|()| chain)
    });

    assert!(agent.stop());
    agent.flags.push("--short-chains".into());
    agent.start(None);

    let short = wait::until("a certificate", fetch_chain);
    let new_root = CertificateFacts::read(full[2].as_bytes()).unwrap().subject;
    assert_eq!(short.len(), 2);
    assert_eq!(CertificateFacts::read(short[1].as_bytes()).unwrap().issuer, new_root);
}
