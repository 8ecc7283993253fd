//! OpenSSL and Python verify leaves, chains, keys and a server's own TLS certificate.

use std::fs;

use carrack_tests::{
    cluster::Cluster,
    foreign::Python,
    leaf::LeafFiles,
    openssl::{assert_verified, expect_openssl, openssl},
};

#[test]
fn openssl_and_python_verify_leaves_of_each_key_type() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let cluster = Cluster::form(1);

    for kind in ["ec-p256", "ec-p384", "rsa-2048"] {
        let issued = LeafFiles::generate_with_key_type(&cluster, "web", kind, directory.path());
        assert_verified(&issued, &issued.roots);
        expect_openssl(&["x509", "-in", &issued.leaf, "-noout", "-checkend", "259000"]);
        assert_eq!(openssl(&["x509", "-in", &issued.leaf, "-noout", "-checkend", "260000"]).0, Some(1));
        let names = expect_openssl(&["x509", "-in", &issued.leaf, "-noout", "-ext", "subjectAltName"]);
        assert!(names.contains(&format!("URI:{}", issued.identity)), "{names}");
        let public_key = expect_openssl(&["pkey", "-in", &issued.key, "-pubout"]);
        assert_eq!(expect_openssl(&["x509", "-in", &issued.leaf, "-noout", "-pubkey"]), public_key);
        let files = [&*issued.roots, &*issued.chain, &*issued.leaf, &*issued.identity];
        python.run(include_str!("cryptography_verifies.py"), &files).unwrap();
    }
}

#[test]
fn an_openssl_csr_is_signed_and_the_servers_tls_certificate_verifies() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let cluster = Cluster::form(1);
    let path = |name: &str| directory.path().join(name).display().to_string();
    let status = cluster.any().status(&cluster.token).expect("failed to read the server's status");
    let id = format!(
        "spiffe://{}/ns/default/dc/dc1/svc/api",
        status["TrustDomain"].as_str().expect("the status has no TrustDomain")
    );

    let key = path("api.key");
    let request = path("api.csr");
    let leaf = path("api.pem");
    let roots = path("roots.pem");
    let names = format!("subjectAltName=URI:{id}");
    let new = ["req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=api"];
    expect_openssl(&[&new[..], &["-addext", &names, "-keyout", &key, "-out", &request]].concat());

    let server = cluster.any();
    let signed = server.carrack(&cluster.token, &["sign", "--csr", &request]).expect_output();
    fs::write(&leaf, &signed).expect("failed to write the leaf");
    let bundle = server.carrack("", &["ca", "roots", "--pem"]).expect_output();
    fs::write(&roots, &bundle).expect("failed to write the roots");

    let verified = expect_openssl(&["verify", "-x509_strict", "-CAfile", &roots, "-untrusted", &leaf, &leaf]);
    assert_eq!(verified, format!("{leaf}: OK\n"));
    let public_key = expect_openssl(&["pkey", "-in", &key, "-pubout"]);
    assert_eq!(expect_openssl(&["x509", "-in", &leaf, "-noout", "-pubkey"]), public_key);

    let trusted = server.data_directory().join("server-ca.pem").display().to_string();
    for address in [server.https.to_string(), server.grpc.to_string()] {
        let handshake = ["s_client", "-brief", "-verify_return_error", "-tls1_3", "-CAfile", &trusted];
        let output = expect_openssl(&[&handshake[..], &["-verify_ip", "127.0.0.1", "-connect", &address]].concat());
        assert!(output.contains("Verification: OK"), "{output}");
        let old = openssl(&["s_client", "-brief", "-tls1_2", "-CAfile", &trusted, "-connect", &address]);
        assert_ne!(old.0, Some(0), "{}", old.1);
    }
}
