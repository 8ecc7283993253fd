//! A workload exchanges a platform-signed JWT for a leaf, using only the CLI. OpenSSL signs in place of the platform.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_tests::{cluster::Cluster, openssl::expect_openssl};
use serde_json::json;

/// Returns a JWT like a Kubernetes service account token: RS256, with the account in `sub` and in `kubernetes.io`.
fn service_account_jwt(directory: &Path, namespace: &str, account: &str) -> String {
    let claims = json!({
        "aud": ["carrack"], "iss": "https://kubernetes.default.svc", "nbf": 1, "exp": 32_503_680_000_u64,
        "sub": format!("system:serviceaccount:{namespace}:{account}"),
        "kubernetes.io": { "namespace": namespace, "serviceaccount": { "name": account } },
    });
    let parts = [r#"{"alg":"RS256","typ":"JWT"}"#.to_owned(), claims.to_string()];
    let text = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");

    let path = |name: &str| directory.join(name).display().to_string();
    fs::write(path("signed"), &text).expect("failed to write the file");
    expect_openssl(&["dgst", "-sha256", "-sign", &path("platform.key"), "-out", &path("signature"), &path("signed")]);
    let signature = fs::read(path("signature")).expect("failed to read the file");
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
}

#[test]
fn a_pod_logs_in_and_gets_the_leaf_of_its_service_and_no_other() {
    let cluster = Cluster::form(3);
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    expect_openssl(&[
        "genpkey",
        "-algorithm",
        "RSA",
        "-pkeyopt",
        "rsa_keygen_bits:2048",
        "-out",
        &path("platform.key"),
    ]);
    expect_openssl(&["pkey", "-in", &path("platform.key"), "-pubout", "-out", &path("platform.pub")]);

    let config = json!({
        "BoundAudiences": ["carrack"], "BoundIssuer": "https://kubernetes.default.svc",
        "ClaimMappings": { "/kubernetes.io/namespace": "namespace", "/kubernetes.io/serviceaccount/name": "account" },
    });
    // A BOM and CRLF, as a Windows editor might save the file.
    fs::write(path("config.json"), format!("\u{feff}{config:#}\r\n")).expect("failed to write the file");
    fs::write(path("pod"), service_account_jwt(directory.path(), "shop", "web") + "\n")
        .expect("failed to write the file");
    fs::write(path("other"), service_account_jwt(directory.path(), "other", "web")).expect("failed to write the file");

    let manage = |arguments: &[&str]| cluster.carrack(arguments).expect_output();
    let settings = ["--config", &path("config.json"), "--keys", &path("platform.pub")];
    manage(&[&["acl", "auth-method", "create", "--name", "kubernetes"], &settings[..]].concat());
    let binding =
        ["--bind-type", "service", "--bind-name", "${value.account}", "--selector", "value.namespace == shop"];
    manage(&[&["acl", "binding-rule", "create", "--method", "kubernetes"], &binding[..]].concat());

    let test = ["acl", "binding-rule", "test", "--method", "kubernetes", "--bearer-token-file"];
    assert!(manage(&[&test[..], &[&path("pod")]].concat()).contains("the service web"));
    assert!(manage(&[&test[..], &[&path("other")]].concat()).contains("the rule's selector does not match this login"));

    let without_token = |arguments: &[&str]| cluster.any().carrack("", arguments);
    let login = ["login", "--method", "kubernetes", "--bearer-token-file"];
    let refused = without_token(&[&login[..], &[&path("other")]].concat()).output_or_reason().unwrap_err();
    assert!(refused.contains("carrack acl binding-rule test"), "{refused}");

    let sink = path("run/token");
    without_token(&[&login[..], &[&path("pod"), "--token-sink-file", &sink, "--meta", "pod=web-1"]].concat())
        .expect_output();
    assert_eq!(fs::metadata(&sink).expect("failed to read the file's metadata").permissions().mode() & 0o777, 0o600);
    let secret = fs::read_to_string(&sink).expect("failed to read the file");

    let leaf = |service: &str| cluster.any().carrack(&secret, &["leaf", "get", service, "--out", &path(service)]);
    cluster.wait_until_known(&secret);
    leaf("web").expect_output();
    leaf("api").output_or_reason().unwrap_err();

    cluster.any().carrack(&secret, &["logout"]).expect_output();
    leaf("web").output_or_reason().unwrap_err();
}
