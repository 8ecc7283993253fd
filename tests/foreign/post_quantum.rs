//! ML-DSA roots: a live federation, OpenSSL 3.5, and the size limits.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use carrack_authority::{
    key::KeyKind,
    x509::{CertificateFacts, pem},
};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    command::CommandResult,
    leaf::LeafFiles,
    mesh::{Leaf, Mesh},
    ports::free_address,
    program,
    proxy::{EchoClient, Proxy, start_echo_server},
    roots,
    steady::SteadyLoad,
    wait,
    wan::Wan,
};
use rustix::process::getuid;

fn carrack(cluster: &Cluster, line: &str) -> CommandResult {
    cluster.carrack(&Vec::from_iter(line.split(' ')))
}

/// Waits until a command fails with the expected text. The failure may be delayed, because secondary datacenters report
/// their state to the primary only periodically.
fn expect_refusal(cluster: &Cluster, line: &str, expected: &str) {
    wait::until(expected, || match carrack(cluster, line).output_or_reason() {
        Err(reason) if reason.contains(expected) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

fn wait_for_rotation(cluster: &Cluster) {
    wait::until("the end of the rotation", || {
        wait::holds(carrack(cluster, "ca status --format json").expect_json()["Rotation"].is_null(), String::new)
    });
    cluster.wait_until_all_issue();
}

/// Runs OpenSSL 3.5 in `directory`, with the file `input` as its standard input if that exists.
fn openssl(directory: &Path, line: &str) -> String {
    let program = program::install("openssl=3.5.9").expect("failed to install OpenSSL").join("bin/openssl");
    let input = fs::File::open(directory.join("input")).map_or_else(|_| Stdio::null(), Stdio::from);
    let output = Command::new(program).args(line.split(' ')).current_dir(directory).stdin(input).output();
    let output = output.expect("failed to run OpenSSL");
    assert!(output.status.success(), "openssl {line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into()
}

/// Returns the key types of a leaf and its issuer.
fn key_types(leaf: &Leaf) -> [KeyKind; 2] {
    let chain = pem::decode_certificates(&leaf.chain_pem).expect("the chain is not valid PEM");
    [0, 1].map(|index| {
        CertificateFacts::read(chain[index].as_bytes()).expect("failed to parse a certificate").public_key.kind
    })
}

fn start_agent(cluster: &Cluster, directory: &Path, leaf_key_type: &str) -> Agent {
    let mut agent = Agent::new(leaf_key_type, directory);
    let socket = directory.join(format!("{leaf_key_type}.sock"));
    agent.flags = vec![format!("--leaf-key-type={leaf_key_type}"), format!("--listen-socket={}", socket.display())];
    agent.start(Some(&cluster.agent_token(leaf_key_type)));
    agent.wait_until_ready();
    agent
}

#[test]
#[ignore = "run by .ci/full slow"]
fn two_datacenters_rotate_to_ml_dsa_and_back_without_a_failed_handshake() {
    let directory = tempfile::tempdir().unwrap();
    let wan = Wan::new(Duration::from_millis(1));
    let directory = directory.path();
    let primary = Cluster::builder(3).wan(&wan).form();
    let secondary = Cluster::builder(1).secondary("dc2", &primary).form();
    let agents = [start_agent(&primary, directory, "ml-dsa-65"), start_agent(&secondary, directory, "ec-p256")];
    let mesh = Mesh::start(&agents.each_ref().map(|agent| agent.client().with_token(&primary.token)), 5);
    assert_eq!(key_types(&mesh.hosts()[0].workloads()[0].leaf()), [KeyKind::MlDsa65, KeyKind::EcP256]);

    let selector = format!("--selector=unix.uid=={}", getuid().as_raw());
    carrack(
        &primary,
        &format!("acl binding-rule create --method unix {selector} --bind-type service --bind-name echo"),
    )
    .expect_output();
    carrack(&primary, "intention create --allow echo echo").expect_output();

    let inbound = free_address();
    let outbound = free_address();
    let application = start_echo_server();
    let flags = format!("--listen={inbound} --to={application} --upstream=echo={outbound}@{inbound}");
    let _proxy = Proxy::start("echo", &directory.join("ml-dsa-65.sock"), &Vec::from_iter(flags.split(' ')));
    wait::until("the proxy", || EchoClient::connect(outbound));
    let load = SteadyLoad::start(move || EchoClient::connect(outbound).map(drop));

    expect_refusal(&secondary, "ca rotate --key-type ml-dsa-65", "May break in dc2: clients of an agent");
    expect_refusal(&primary, "ca config PrivateKeyType=ml-dsa", "Envoy and SPIFFE libraries: echo");
    let plan = carrack(&primary, "ca rotate --key-type ml-dsa-65 --plan").expect_output();
    assert!(plan.contains("OpenSSL 3.0") && plan.contains("stay classical"), "{plan}");

    let active_root = || roots::active_pem(&primary.any().client());
    fs::write(directory.join("input"), "?").unwrap();
    for (command, kind) in [
        ("ca rotate --key-type ml-dsa-65 --yes", KeyKind::MlDsa65),
        ("ca rollback", KeyKind::EcP256),
        ("ca config PrivateKeyType=ml-dsa-65 --yes", KeyKind::MlDsa65),
        ("ca rotate --key-type ec-p256", KeyKind::EcP256),
    ] {
        fs::write(directory.join("old.pem"), active_root()).unwrap();
        carrack(&secondary, command).expect_output();
        wait::until(command, || {
            let is_finished = carrack(&primary, "ca status --format json").expect_json()["Rotation"].is_null();
            wait::holds(
                is_finished && mesh.workloads().all(|workload| key_types(&workload.leaf())[1] == kind),
                String::new,
            )
        });
        load.wait_for(20);

        fs::write(directory.join("new.pem"), active_root()).unwrap();
        let host = &mesh.hosts()[0];
        let leaf = mesh.hosts()[0].workloads()[1].leaf();
        fs::write(directory.join("leaf.pem"), format!("{}{}", leaf.chain_pem, leaf.key_pem)).unwrap();
        // After `ca rollback`, verify against the active root only: the root that it replaces has not cross-signed it.
        for roots in ["new.pem", "old.pem"].iter().take(if command == "ca rollback" { 1 } else { 2 }) {
            openssl(directory, &format!("verify -x509_strict -CAfile {roots} -untrusted leaf.pem leaf.pem"));
            let server = format!("-connect {} -servername {}.mesh.test", host.accepts, host.workloads()[0].service);
            let client = format!("-verify_return_error -CAfile {roots} -cert leaf.pem -cert_chain leaf.pem");
            assert_eq!(openssl(directory, &format!("s_client -quiet {server} {client}")), "!");
        }
    }

    load.expect_no_failure();
    assert!(mesh.handshakes() > 0);
    assert_eq!(mesh.failures(), Vec::<String>::new());
}

#[test]
fn a_return_to_a_classical_root_warns_if_chains_keep_an_ml_dsa_signature() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::form(1);
    let rotate = |flags: &str| {
        let plan = carrack(&cluster, &format!("ca rotate --plan {flags}")).expect_output();
        let errors = carrack(&cluster, &format!("ca rotate {flags}")).errors;
        wait_for_rotation(&cluster);
        [plan, errors].map(|text| text.contains("cannot load them"))
    };
    let has_ml_dsa = || {
        let leaf = LeafFiles::generate(&cluster, "web", directory.path()).leaf;
        openssl(directory.path(), &format!("storeutl -noout -text {leaf}")).contains("ML-DSA")
    };

    rotate("--key-type ml-dsa-65 --yes");
    assert_eq!((rotate("--key-type ec-p256"), has_ml_dsa()), ([true; 2], true));
    assert_eq!((rotate("--key-type ec-p256"), has_ml_dsa()), ([false; 2], false));

    rotate("--key-type ml-dsa-65 --yes");
    assert!(has_ml_dsa());
    assert_eq!((rotate("--key-type ec-p256 --without-cross-signing"), has_ml_dsa()), ([false; 2], false));
}

#[test]
fn leaf_get_warns_when_it_replaces_an_ml_dsa_key_with_a_classical_one() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::form(1);
    let warnings = [" --key ml-dsa-65", " --key ml-dsa-65", "", ""].map(|flag| {
        let result = carrack(&cluster, &format!("leaf get web --out {}{flag}", directory.path().display()));
        result.errors.contains("`--key ml-dsa-65`")
    });
    assert_eq!(warnings, [false, false, true, false]);
}

#[test]
fn a_full_bundle_of_imported_and_generated_ml_dsa_87_roots_fits_every_limit() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::form(1);
    let directory = directory.path();
    let path = directory.display();
    let vault = "Provider=vault Address=https://localhost:1 RootPKIPath=pki";
    expect_refusal(&cluster, &format!("ca config {vault} PrivateKeyType=ml-dsa --plan"), "does not support ml-dsa-65");
    expect_refusal(&cluster, "ca csr Provider=pkcs11 --key-type ml-dsa-44", "does not support ml-dsa-44");

    let mut agent = start_agent(&cluster, directory, "ml-dsa-87");
    let rotate = |command: &str| {
        // Issue a leaf first, because an unexpired leaf keeps the old root in the trust bundle after the rotation.
        LeafFiles::generate_with_key_type(&cluster, "web", "ml-dsa-44", tempfile::tempdir().unwrap().path());
        carrack(&cluster, command).expect_output();
        wait_for_rotation(&cluster);
    };
    let extensions = "-addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign,cRLSign";
    let create_ca = |name: &str, format: &str| {
        openssl(
            directory,
            &format!("genpkey -algorithm ML-DSA-87 -provparam ml-dsa.output_formats={format} -out {name}.key"),
        );
        openssl(
            directory,
            &format!("req -x509 -key {name}.key -subj /CN={name} -days 4000 {extensions} -out {name}.pem"),
        );
    };

    create_ca("company", "seed-only");
    carrack(&cluster, &format!("ca csr --key-type ml-dsa-87 --out {path}/root.csr")).expect_output();
    openssl(
        directory,
        &format!("req -in root.csr -CA company.pem -CAkey company.key -days 3000 {extensions} -out root.pem"),
    );
    let import = format!("ca import {path}/root.pem {path}/company.pem");
    expect_refusal(&cluster, &import, "needs confirmation");
    rotate(&format!("{import} --yes"));

    for format in ["seed-only", "priv-only", "seed-priv"] {
        create_ca(format, format);
        rotate(&format!("ca config PrivateKey=@{path}/{format}.key RootCert=@{path}/{format}.pem"));
    }
    (0..4).for_each(|_| rotate("ca rotate"));
    assert!(carrack(&cluster, "ca inspect").expect_output().contains("ML-DSA-87"));

    let label = "a".repeat(61);
    let names = Vec::from_iter((10..42).map(|number| format!("{number}{label}.aa{label}.aa{label}.{label}")));
    carrack(&cluster, &format!("service names web --dns {}", names.join(" --dns "))).expect_output();

    agent.kill();
    agent.start(None);
    agent.wait_until_ready();
    let leaf = wait::until("a certificate", || {
        agent.client().with_token(&cluster.token).read("/v1/agent/connect/ca/leaf/web")
    });

    fs::write(directory.join("leaf.pem"), leaf["CertPEM"].as_str().unwrap()).unwrap();
    fs::write(directory.join("roots.pem"), carrack(&cluster, "ca roots --pem").expect_output()).unwrap();
    openssl(
        directory,
        &format!("verify -verify_hostname {} -CAfile roots.pem -untrusted leaf.pem leaf.pem", names[31]),
    );

    let bundle = cluster.any().client().read("/v1/carrack/bundle").unwrap();
    let partner = Cluster::form(1);
    let partner = partner.client();
    let stored =
        partner.send("PUT", "/v1/carrack/bundles/other.example", Some(&serde_json::json!({ "Bundle": bundle })));
    assert_eq!(stored.unwrap().status, 200);
    assert_eq!(partner.read("/v1/carrack/bundles").unwrap().to_string().matches("ML-DSA-87").count(), 8);
}
