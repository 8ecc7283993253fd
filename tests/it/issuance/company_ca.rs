//! A mesh CA under a company CA: DNS name constraints, and the file formats that enterprise CAs export. OpenSSL plays
//! the company.

use std::fs;

use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    csr::{self, CsrKey, San},
    file_program::FileProgram,
    leaf::LeafFiles,
    openssl::expect_openssl,
    ports::free_address,
    roots,
    status::wait_for_trust_problems,
    wait,
};
use serde_json::json;
use tempfile::TempDir;

const CA: &str = "basicConstraints=critical,CA:TRUE\nkeyUsage=critical,digitalSignature,keyCertSign,cRLSign\nsubjectKeyIdentifier=hash\n";
/// AD CS adds a template name (BMPString `SubCA`), a CA version, and LDAP URLs.
const AD_CS: &str = "1.3.6.1.4.1.311.20.2=DER:1e:0a:00:53:00:75:00:62:00:43:00:41\n1.3.6.1.4.1.311.21.1=DER:02:01:00\n\
                     crlDistributionPoints=URI:ldap:///CN=Company\nauthorityInfoAccess=caIssuers;URI:ldap:///CN=Company\n";

/// The directory of a company CA. Its root, `root.pem`, signs the CSR `mesh.csr` to produce `mesh.pem`.
struct Company(TempDir);

impl Company {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("failed to create a temporary directory"))
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Runs OpenSSL. An argument that starts with `@` names a file in the company CA's directory.
    fn openssl(&self, command: &str) {
        let resolve = |word: &str| word.strip_prefix('@').map_or_else(|| word.to_owned(), |name| self.path(name));
        let arguments: Vec<String> = command.split(' ').map(resolve).collect();
        expect_openssl(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    }

    fn generate_request(&self, name: &str) {
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        self.openssl(&format!(
            "req -new {key} -keyout @{name}.key -out @{name}.csr -subj /DC=example/DC=corp/CN={name}"
        ));
    }

    fn sign(&self, root_extensions: &str, mesh_extensions: &str) {
        fs::write(self.path("root.cnf"), format!("{CA}{root_extensions}\n"))
            .expect("failed to write the configuration file");
        fs::write(self.path("mesh.cnf"), format!("{CA}{mesh_extensions}\n"))
            .expect("failed to write the configuration file");

        self.generate_request("root");
        self.openssl("x509 -req -in @root.csr -signkey @root.key -days 7300 -extfile @root.cnf -out @root.pem");
        self.openssl("x509 -req -in @mesh.csr -CA @root.pem -CAkey @root.key -set_serial 2 -days 1800 -extfile @mesh.cnf -out @mesh.pem");
        self.openssl("crl2pkcs7 -nocrl -certfile @root.pem -certfile @mesh.pem -outform DER -out @chain.p7b");
        self.openssl("crl2pkcs7 -nocrl -certfile @root.pem -certfile @mesh.pem -out @chain.p7b.pem");
    }

    /// Waits until a leaf of `db` verifies under the company's root. The mesh CA is in the CA file too, because OpenSSL
    /// would otherwise follow the cross-signed certificate to the former root.
    fn wait_until_trusted(&self, cluster: &Cluster) {
        self.openssl("pkcs7 -in @chain.p7b.pem -print_certs -out @company.pem");
        wait::until("a leaf under the company's root", || {
            cluster.carrack(&["leaf", "get", "db", "--out", &self.path("db")]).output_or_reason()?;
            let [root, chain, leaf] = ["company.pem", "db/chain.pem", "db/db.pem"].map(|name| self.path(name));
            let (code, text) =
                carrack_tests::openssl::openssl(&["verify", "-CAfile", &root, "-untrusted", &chain, &leaf]);
            wait::holds(code == Some(0), || text)
        });
    }
}

#[track_caller]
fn assert_refused(cluster: &Cluster, arguments: &[&str], words: &str) {
    let refused = cluster.carrack(arguments);
    assert!(refused.code != Some(0) && refused.errors.contains(words), "{arguments:?}: {refused:?}");
}

#[test]
fn names_outside_the_constraints_of_any_ca_in_the_chain_are_refused() {
    let cluster = Cluster::form(1);
    let company = Company::new();
    cluster.carrack(&["ca", "csr", "--out", &company.path("mesh.csr")]).expect_output();
    company.sign(
        "nameConstraints=critical,permitted;DNS:corp.example",
        "nameConstraints=critical,excluded;DNS:hr.corp.example",
    );
    let chain = company.path("chain.p7b");

    cluster.carrack(&["service", "names", "db", "--dns", "db.internal", "--dns", "db.corp.example"]).expect_output();
    for import in [&["ca", "import", &chain, "--plan"][..], &["ca", "import", &chain]] {
        assert_refused(&cluster, import, "carrack service names db --remove db.internal");
    }

    cluster.carrack(&["service", "names", "db", "--remove", "db.internal"]).expect_output();
    cluster.carrack(&["ca", "import", &chain]).expect_output();
    assert_refused(
        &cluster,
        &["service", "names", "db", "--dns", "db.internal"],
        "permits only names under `corp.example`",
    );
    company.wait_until_trusted(&cluster);

    assert_refused(&cluster, &["service", "names", "db", "--dns", "db.hr.corp.example"], "excludes `hr.corp.example`");
    assert_refused(&cluster, &["service", "names", "db", "--common-name", "db.internal"], "permits only names under");
    let served = fs::read_to_string(company.path("db/chain.pem")).expect("failed to read db/chain.pem");
    assert!(
        !served.contains(&fs::read_to_string(company.path("root.pem")).expect("failed to read root.pem")),
        "{served}"
    );

    let status = cluster.any().status(&cluster.token).expect("failed to read the server's status");
    let id = format!(
        "spiffe://{}/ns/default/dc/dc1/svc/db",
        status["TrustDomain"].as_str().expect("the status has no trust domain")
    );
    let request = csr::pem(&CsrKey::generate().request(&[San::Uri(&id), San::Dns("db.internal")]));
    for (path, field) in [("/v1/carrack/sign", "Csr"), ("/v1/pki/sign/db", "csr")] {
        let client = cluster.client();
        let response = client.send("PUT", path, Some(&json!({ field: request }))).expect("the HTTP request failed");
        assert!(response.status == 400 && response.body.contains("name constraints"), "{path}: {}", response.body);
    }
}

#[test]
fn a_chain_is_imported_from_each_format_that_ad_cs_and_openssl_export() {
    let cluster = Cluster::form(1);
    let company = Company::new();
    cluster.carrack(&["ca", "csr", "--out", &company.path("mesh.csr")]).expect_output();
    company.sign("", AD_CS);
    company.openssl("x509 -in @mesh.pem -outform DER -out @mesh.cer");
    company.openssl("x509 -in @root.pem -text -addtrust serverAuth -trustout -out @trusted.pem");
    let pkcs7 = fs::read_to_string(company.path("chain.p7b.pem")).expect("failed to read chain.p7b.pem");
    let windows = format!("\u{feff}{}", pkcs7.replace("PKCS7", "CERTIFICATE").replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(company.path("certnew.p7b"), utf16).expect("failed to write the file");

    for files in [&["chain.p7b"][..], &["chain.p7b.pem"], &["certnew.p7b", "mesh.cer"], &["trusted.pem", "mesh.cer"]] {
        let paths: Vec<String> = files.iter().map(|name| company.path(name)).collect();
        let arguments: Vec<&str> =
            ["ca", "import", "--plan"].into_iter().chain(paths.iter().map(String::as_str)).collect();
        assert!(cluster.carrack(&arguments).expect_output().contains("Nothing was changed"));
    }
    assert_refused(&cluster, &["ca", "import", &company.path("root.key")], "is a `PRIVATE KEY`, not a certificate");

    let base64: String = pkcs7.lines().filter(|line| !line.starts_with('-')).collect();
    let client = cluster.client();
    let response = client.send("PUT", "/v1/carrack/ca/root-certificate", Some(&json!({ "Certificates": base64 })));
    let response = response.expect("the HTTP request failed");
    assert_eq!(response.status, 200, "{}", response.body);
    company.wait_until_trusted(&cluster);
}

#[test]
fn root_cert_takes_pkcs7_checks_names_and_can_be_written_again() {
    let cluster = Cluster::form(1);
    let company = Company::new();
    company.generate_request("mesh");
    company.sign("nameConstraints=critical,permitted;DNS:.corp.example", "");
    let key = format!("PrivateKey=@{}", company.path("mesh.key"));
    let chain = format!("RootCert=@{}", company.path("chain.p7b"));

    cluster.carrack(&["service", "names", "db", "--dns", "corp.example"]).expect_output();
    for config in [&["ca", "config", &key, &chain, "--plan"][..], &["ca", "config", &key, &chain]] {
        assert_refused(&cluster, config, "`corp.example` is outside the name constraints");
    }

    cluster.carrack(&["service", "names", "db", "--remove", "corp.example"]).expect_output();
    cluster.carrack(&["ca", "config", &key, &chain]).expect_output();
    company.wait_until_trusted(&cluster);
    cluster.carrack(&["ca", "config", &key, &chain]).expect_output();
}

/// OpenSSL derives the root's ID in another way than carrack does.
#[test]
fn a_program_that_has_loaded_an_imported_root_is_awaited_and_not_reported() {
    let cluster = Cluster::form(1);
    let company = Company::new();
    company.generate_request("mesh");
    company.sign("", "");

    let key = format!("PrivateKey=@{}", company.path("mesh.key"));
    let chain = format!("RootCert=@{}", company.path("chain.p7b"));
    cluster.carrack(&["ca", "config", &key, &chain]).expect_output();
    company.wait_until_trusted(&cluster);

    let program = FileProgram::new("web");
    let _renewal = program.start_renewal(&cluster);
    let plan = |flags: &[&str]| cluster.carrack(&[&["ca", "rotate", "--plan"], flags].concat()).output_or_reason();
    let is_awaited = |plan: &str| plan.contains("waiting for service/default/web/");

    wait::until("the program's report", || {
        let without_cross_signing = plan(&["--without-cross-signing"])?;
        wait::holds(is_awaited(&without_cross_signing), || without_cross_signing.clone())
    });
    assert!(!is_awaited(&plan(&[]).unwrap()), "the program trusts the imported root, which signs the next one");
}

#[test]
fn a_revoked_key_is_refused_in_a_new_certificate_and_in_the_plan() {
    let cluster = Cluster::form(1);
    let company = Company::new();
    company.generate_request("mesh");
    let config =
        [format!("PrivateKey=@{}", company.path("mesh.key")), format!("RootCert=@{}", company.path("chain.p7b"))];
    let supply = ["ca", "config", &config[0], &config[1]];
    company.sign("", "");
    cluster.carrack(&supply).expect_output();
    company.wait_until_trusted(&cluster);

    let root = &roots::active_id(&cluster);
    wait::until("a rotation", || cluster.carrack(&["ca", "rotate"]).output_or_reason());
    wait::until("the revocation", || cluster.carrack(&["ca", "revoke", "--root", root, "--force"]).output_or_reason());

    // Re-sign the revoked key with another subject key identifier, which gives the root a different ID.
    company.sign("", "subjectKeyIdentifier=0102030405060708090a0b0c0d0e0f1011121314");
    for flags in [&["--plan"][..], &[]] {
        assert_refused(&cluster, &[&supply, flags].concat(), "can never be used again");
    }
}

#[test]
fn a_compromise_response_announces_and_reports_that_it_replaces_the_company_root() {
    let cluster = Cluster::form(2);
    let company = Company::new();
    cluster.carrack(&["ca", "csr", "--out", &company.path("mesh.csr")]).expect_output();
    company.sign("", "");
    cluster.carrack(&["ca", "import", &company.path("chain.p7b")]).expect_output();
    company.wait_until_trusted(&cluster);
    cluster
        .carrack(&["leaf", "revoke", "--spiffe-id", &LeafFiles::generate(&cluster, "db", company.0.path()).identity])
        .expect_output();

    let notes = cluster.carrack(&["ca", "revoke", "--server", "b"]).errors;
    assert!(notes.contains("replaces it with a self-signed root"), "{notes}");
    // The revoked server keeps running, but soon loses contact with the leader.
    wait::until("b to lose its leader", || {
        let status = cluster.servers[1].status(&cluster.token)?;
        wait::holds(status["Leader"].is_null(), || status.to_string())
    });
    wait_for_trust_problems(&cluster, &["company_root_replaced"]);

    let roots = cluster.any().client().read("/v1/connect/ca/roots").expect("failed to read the roots");
    cluster
        .carrack(&[
            "ca",
            "dismiss",
            "--root",
            roots["ActiveRootID"].as_str().expect("the response has no ActiveRootID"),
        ])
        .expect_output();
    wait_for_trust_problems(&cluster, &[]);
}

#[test]
fn an_agent_with_https_follows_a_rotation_to_a_ca_that_cannot_certify_loopback_and_reports_it() {
    let cluster = Cluster::form(1);
    let company = Company::new();
    let mut agent = Agent::new("n1", company.0.path());
    agent.flags = vec![format!("--listen-https={}", free_address())];
    agent.start(Some(&cluster.agent_token("n1")));
    agent.wait_until_ready();

    cluster.carrack(&["ca", "csr", "--out", &company.path("mesh.csr")]).expect_output();
    company.sign("nameConstraints=critical,permitted;IP:10.0.0.0/255.0.0.0", "");
    cluster.carrack(&["ca", "import", &company.path("chain.p7b")]).expect_output();

    wait::until("a certificate without the loopback names", || {
        wait::holds(agent.log().matches("renewed the agent's client certificate").count() == 2, || agent.log())
    });
    let readiness = agent.client().send("GET", "/readyz", None).unwrap();
    assert!(readiness.status == 503 && readiness.body.contains("permits only IP addresses"), "{}", readiness.body);
}

#[test]
fn importing_a_ca_without_crl_sign_prints_a_warning() {
    let cluster = Cluster::form(1);
    let company = Company::new();
    let chain = company.path("chain.p7b");
    let warning = "lacks the key usage cRLSign";
    cluster.carrack(&["ca", "csr", "--out", &company.path("mesh.csr")]).expect_output();

    company.sign("", "");
    assert!(!cluster.carrack(&["ca", "import", &chain, "--plan"]).expect_output().contains(warning));

    company.sign("", "keyUsage=critical,keyCertSign");
    assert!(cluster.carrack(&["ca", "import", &chain, "--plan"]).expect_output().contains(warning));

    let imported = cluster.carrack(&["ca", "import", &chain]);
    assert!(imported.code == Some(0) && imported.errors.contains(warning), "{imported:?}");
}
