//! The file options of `leaf get` without `--renew`.

use std::{fs, os::unix::fs::PermissionsExt};

use carrack_tests::{cluster::Cluster, openssl::expect_openssl};

#[test]
fn leaf_get_sets_the_mode_and_writes_a_pkcs12_file() {
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let password = path("password");
    fs::write(&password, "changeit\n").unwrap();

    let out = path("out");
    let arguments = ["leaf", "get", "web", "--out", &out, "--mode", "0640", "--pkcs12-password-file", &password];
    cluster.carrack(&arguments).expect_output();

    let mode = |name: &str| fs::metadata(path(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode("out"), 0o750);
    for name in ["out/web.key", "out/web.pem", "out/web.p12", "out/chain.pem", "out/roots.pem"] {
        assert_eq!(mode(name), 0o640, "{name}");
    }

    let keystore = path("out/web.p12");
    let decoded = path("decoded.pem");
    expect_openssl(&["pkcs12", "-in", &keystore, "-passin", "pass:changeit", "-nodes", "-out", &decoded]);

    let certified_key = expect_openssl(&["x509", "-in", &path("out/web.pem"), "-noout", "-pubkey"]);
    assert_eq!(expect_openssl(&["pkey", "-in", &decoded, "-pubout"]), certified_key);
}
