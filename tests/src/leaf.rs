//! Issues certificates through the HTTP API or with `carrack leaf get`, and locates the files that the command writes.

use std::path::Path;

use serde_json::Value;

use crate::{
    cluster::Cluster,
    http::{Http, get},
};

/// The identity of a leaf certificate and the paths of its files.
#[derive(Clone, Debug)]
pub struct LeafFiles {
    /// The SPIFFE ID.
    pub identity: String,
    /// Path of the trust bundle of the issuing datacenter.
    pub roots: String,
    /// Path of the intermediate certificates.
    pub chain: String,
    /// Path of the certificate, followed by its chain.
    pub leaf: String,
    /// Path of the private key.
    pub key: String,
}

impl LeafFiles {
    /// Issues a certificate for `service`, and writes its files to a subdirectory of `directory`.
    ///
    /// # Panics
    /// Panics if issuance fails.
    #[track_caller]
    pub fn generate(cluster: &Cluster, service: &str, directory: &Path) -> Self {
        Self::generate_with_key_type(cluster, service, "ec-p256", directory)
    }

    /// Like [`Self::generate`], with a key of the given type.
    ///
    /// # Panics
    /// Panics if issuance fails.
    #[track_caller]
    pub fn generate_with_key_type(cluster: &Cluster, service: &str, kind: &str, directory: &Path) -> Self {
        let out = directory.join(format!("{service}-{kind}"));
        let out = out.to_str().expect("the path is not UTF-8");
        let arguments = ["leaf", "get", service, "--key", kind, "--out", out, "--format", "json"];
        let output: Value = cluster.carrack(&arguments).expect_json();

        let file = |name: &str| format!("{out}/{name}");
        Self {
            identity: output["SpiffeID"].as_str().expect("the `leaf get` output has no `SpiffeID`").to_owned(),
            roots: file("roots.pem"),
            chain: file("chain.pem"),
            leaf: file(&format!("{service}.pem")),
            key: file(&format!("{service}.key")),
        }
    }
}

/// Returns the path of Consul's route for the certificate of `service`.
pub fn leaf_path(service: &str) -> String {
    format!("/v1/agent/connect/ca/leaf/{service}")
}

/// Requests the certificate of `service`, and asserts that the status is 200.
#[track_caller]
pub fn expect_leaf(client: &Http, service: &str) -> Value {
    let response = get(client, &leaf_path(service));
    assert_eq!(response.status, 200, "{}", response.body);
    response.json()
}
