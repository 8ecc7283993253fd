//! Chains served during a root rotation must verify for clients that trust only the old or only the new root. The tests
//! cover each pair of key types, and roots that a company's CA has signed.

use std::path::Path;

use carrack_authority::key::KeyKind;
use carrack_tests::{
    cluster::Cluster,
    foreign::Python,
    gnutls::assert_trusted,
    mesh_ca::{IsInBundle, MeshCa, ServedFiles, write_roots},
    openssl::{expect_openssl, openssl},
    wait,
};

/// Verifies a leaf with OpenSSL against only `roots`, as a TLS server and as a TLS client.
fn expect_openssl_verifies(served: &ServedFiles, roots: &str, options: &[&str]) {
    for purpose in ["sslserver", "sslclient"] {
        let verify = ["verify", "-x509_strict", "-purpose", purpose, "-no-CApath", "-CAfile", roots];
        let chain_arguments = ["-untrusted", &*served.chain, &*served.leaf];
        let verified = expect_openssl(&[&verify[..], options, &chain_arguments].concat());
        assert_eq!(verified, format!("{}: OK\n", served.leaf));
    }
}

/// Verifies a leaf with both OpenSSL and GnuTLS.
fn expect_verified(served: &ServedFiles, roots: &str, options: &[&str]) {
    expect_openssl_verifies(served, roots, options);
    assert_trusted(&served.full, roots);
}

#[test]
fn openssl_gnutls_and_python_verify_cross_signing_for_each_pair_of_key_types() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let ca = MeshCa::default();
    let mut python_arguments = Vec::new();
    let old = KeyKind::CLASSICAL.map(|kind| (kind, ca.mesh(kind)));
    let new = KeyKind::CLASSICAL.map(|kind| (kind, ca.mesh(kind)));

    for (old_kind, old) in &old {
        for (new_kind, new) in &new {
            let directory = directory.path().join(format!("{old_kind}-{new_kind}"));
            let served = ca.write_served(Some((old, IsInBundle(true))), new, &directory);
            let without = ca.write_served(None, new, &directory.join("without"));
            let old_root = write_roots(&[&old.root], &directory, "old.pem");
            let new_root = write_roots(&[&new.root], &directory, "new.pem");

            // Python's `cryptography` follows the Web PKI rules, so it rejects Ed25519 keys in a chain.
            let is_for_python = ![old_kind, new_kind].contains(&&KeyKind::Ed25519);
            for (served, root) in [(&served, &old_root), (&served, &new_root), (&without, &new_root)] {
                expect_verified(served, root, &[]);
                let files = [root, &served.chain, &served.leaf, &served.identity].map(Clone::clone);
                python_arguments.extend(files.into_iter().filter(|_| is_for_python));
            }

            let refused =
                openssl(&["verify", "-no-CApath", "-CAfile", &old_root, "-untrusted", &without.chain, &without.leaf]);
            assert_ne!(refused.0, Some(0), "{}", refused.1);
        }
    }

    let files: Vec<&str> = python_arguments.iter().map(String::as_str).collect();
    python.run(include_str!("chains_verify.py"), &files).unwrap();
}

/// A company's root, and a mesh CA that it has signed. `openssl` generates both, with Active Directory style names.
struct Company {
    root: String,
    mesh_key: String,
    mesh: String,
}

const EXTENSIONS: &str = "basicConstraints = critical,CA:TRUE,pathlen:2\nkeyUsage = critical,keyCertSign,cRLSign\n\
                          subjectKeyIdentifier = hash\nauthorityKeyIdentifier = keyid:always\nnameConstraints = critical,permitted;DNS:example.org\n";

impl Company {
    fn generate(directory: &Path, mesh_key: &[&str]) -> Self {
        let path = |name: &str| directory.join(name).display().to_string();
        let root_key = path("root.key");
        let root = path("root.pem");
        let csr = path("mesh.csr");
        let key = path("mesh.key");
        let mesh = path("mesh.pem");
        let extensions = path("extensions");
        std::fs::create_dir_all(directory).expect("failed to create a directory");
        std::fs::write(&extensions, EXTENSIONS).expect("failed to write a test file");

        let new = [
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-days",
            "5000",
            "-subj",
            "/DC=org/DC=example/CN=Example Root",
        ];
        let usages = ["-addext", "keyUsage=critical,keyCertSign,cRLSign"];
        expect_openssl(&[&new[..], &usages, &["-keyout", &root_key, "-out", &root]].concat());

        expect_openssl(&[&["genpkey", "-out", &*key][..], mesh_key].concat());
        expect_openssl(&[
            "req",
            "-new",
            "-key",
            &key,
            "-subj",
            "/DC=org/DC=example/OU=PKI/OU=Mesh/CN=Example Mesh CA",
            "-out",
            &csr,
        ]);
        let sign = ["x509", "-req", "-in", &csr, "-CA", &root, "-CAkey", &root_key, "-CAcreateserial", "-days", "3000"];
        expect_openssl(&[&sign[..], &["-extfile", &extensions, "-out", &mesh]].concat());

        let read = |path: &str| std::fs::read_to_string(path).expect("failed to read an output file of openssl");
        Self { mesh_key: read(&key), mesh: read(&mesh), root }
    }
}

#[test]
fn a_company_ca_from_openssl_becomes_a_root_and_cross_signs_in_both_directions() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let ca = MeshCa::default();
    let mut python_arguments = Vec::new();
    let own = ca.mesh(KeyKind::EcP256);
    let own_root = write_roots(&[&own.root], directory.path(), "own.pem");
    let kinds: [(&str, &[&str]); 3] = [
        ("ec", &["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-384"]),
        ("rsa", &["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"]),
        ("ed25519", &["-algorithm", "ED25519"]),
    ];

    for (kind, mesh_key) in kinds {
        let directory = directory.path().join(kind);
        let company = Company::generate(&directory, mesh_key);
        let top = std::fs::read_to_string(&company.root).expect("failed to read an output file of openssl");
        let supplied = ca.import(&company.mesh_key, &format!("{}{top}", company.mesh));
        let anchor = write_roots(&[&supplied.root], &directory, "anchor.pem");
        let bundle = write_roots(&[&own.root, &supplied.root], &directory, "bundle.pem");

        let own_in_bundle = Some((&own, IsInBundle(true)));
        let supplied_in_bundle = Some((&supplied, IsInBundle(true)));
        let alone = ca.write_served(None, &supplied, &directory.join("alone"));
        let to_supplied = ca.write_served(own_in_bundle, &supplied, &directory.join("to"));
        let from_supplied = ca.write_served(supplied_in_bundle, &own, &directory.join("from"));
        let pruned = ca.write_served(Some((&supplied, IsInBundle(false))), &own, &directory.join("pruned"));

        // OpenSSL accepts a trust anchor that is not self-signed only with this flag.
        let partial = ["-partial_chain"];
        for (served, root, options) in [
            (&alone, &company.root, &[][..]),
            (&alone, &anchor, &partial),
            (&to_supplied, &own_root, &[]),
            (&to_supplied, &anchor, &partial),
            (&to_supplied, &bundle, &partial),
            (&from_supplied, &bundle, &partial),
            (&from_supplied, &anchor, &partial),
            (&from_supplied, &company.root, &[]),
            (&pruned, &own_root, &[]),
            (&pruned, &anchor, &partial),
        ] {
            expect_verified(served, root, options);
            let files = [root, &served.chain, &served.leaf, &served.identity].map(Clone::clone);
            python_arguments.extend(files.into_iter().filter(|_| kind != "ed25519"));
        }

        // Verify this case with OpenSSL only. The verifier must ignore the certificates after the cross-signed one, and
        // GnuTLS does that only if it trusts the full bundle.
        expect_openssl_verifies(&from_supplied, &own_root, &[]);
    }

    let files: Vec<&str> = python_arguments.iter().map(String::as_str).collect();
    python.run(include_str!("chains_verify.py"), &files).unwrap();
}

/// An operator imports a company's CA by setting `PrivateKey` and `RootCert` from files.
#[test]
fn an_operator_imports_a_company_ca_and_openssl_verifies_a_leaf_under_it() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let company = Company::generate(
        &directory.path().join("company"),
        &["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-384"],
    );
    let path = |name: &str| directory.path().join(name).display().to_string();
    let key = path("mesh.key");
    let certificates = path("mesh.pem");
    let top = std::fs::read_to_string(&company.root).expect("failed to read an output file of openssl");
    std::fs::write(&key, &company.mesh_key).expect("failed to write a test file");
    std::fs::write(&certificates, format!("{}{top}", company.mesh)).expect("failed to write a test file");

    let cluster = Cluster::form(1);
    let client = cluster.client();
    let get = |path: &str| client.send("GET", path, None).expect("the HTTP request failed").body;
    std::fs::write(path("own.pem"), get("/v1/connect/ca/roots?pem=true")).expect("failed to write a test file");

    let key = format!("PrivateKey=@{key}");
    let certificates = format!("RootCert=@{certificates}");
    let without_key = cluster.any().command(&cluster.token, &["ca", "config", &certificates]).run();
    assert_eq!(without_key.code, Some(1), "{}", without_key.output);
    assert!(
        without_key.errors.contains("must provide a private key when providing a root cert"),
        "{}",
        without_key.errors
    );

    let configured = cluster.any().command(&cluster.token, &["ca", "config", &key, &certificates]).run();
    assert_eq!(configured.code, Some(0), "{}", configured.errors);
    assert!(!configured.output.contains("PRIVATE"), "{}", configured.output);

    let served = wait::until("a leaf under the company's CA", || {
        let leaf = client.read("/v1/agent/connect/ca/leaf/web")?;
        let chain = leaf["CertPEM"].as_str().unwrap_or_default().to_owned();
        // The leaf, its issuer, the cross-signed certificate and the company's mesh CA.
        wait::holds(chain.matches("BEGIN CERTIFICATE").count() == 4, || chain.clone())?;
        Ok(chain)
    });
    std::fs::write(path("served.pem"), served).expect("failed to write a test file");
    std::fs::write(path("bundle.pem"), get("/v1/connect/ca/roots?pem=true")).expect("failed to write a test file");
    let served = path("served.pem");

    // With default OpenSSL options, the chain verifies against the old root alone and against the full bundle.
    for roots in ["own.pem", "bundle.pem"] {
        let verify = ["verify", "-x509_strict", "-purpose", "sslserver", "-no-CApath", "-CAfile", &path(roots)];
        expect_openssl(&[&verify[..], &["-untrusted", &served, &served]].concat());
    }

    let log = cluster.any().log();
    assert!(!log.contains("PRIVATE KEY"), "{log}");
}
