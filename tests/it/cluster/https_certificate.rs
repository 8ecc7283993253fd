//! The names in a server's HTTPS certificate, an operator's own certificate, and the CLI's TLS server name.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::Stdio,
    time::{Duration, UNIX_EPOCH},
};

use carrack_tests::{
    cluster::Cluster,
    command::{Carrack, CommandResult},
    openssl::expect_openssl,
    renewal::Renewal,
    server::{Server, Start},
    status::{wait_for_problem_on, wait_until_resolved_on},
    wait,
};
use tempfile::TempDir;

fn request(server: &Server, ca: &Path, name: &str) -> CommandResult {
    let command = Carrack::new(["ca", "roots", "--http-addr", &format!("https://{}", server.https)]);
    command.env("CARRACK_CACERT", ca).env("CONSUL_TLS_SERVER_NAME", name).run()
}

fn wait_for_names(server: &Server, is_expected: impl Fn(&str) -> bool) {
    let script =
        format!("openssl s_client -connect {} </dev/null | openssl x509 -noout -ext subjectAltName", server.https);
    wait::until("the names in the certificate", || {
        let names = Carrack::of(Path::new("sh"), ["-c", &script]).run().output;
        wait::holds(names.contains("localhost") && is_expected(&names), || names)
    });
}

#[test]
fn the_certificate_follows_the_configured_names_and_the_advertised_address() {
    let mut cluster = Cluster::builder(1).flags(&["--https-name", "Carrack.example.org,192.0.2.7"]).form();
    let server = cluster.any();
    let ca = server.data_directory().join("server-ca.pem");
    wait_for_names(server, |names| names.contains("DNS:carrack.example.org") && names.contains("192.0.2.7"));

    for name in ["carrack.example.org", "server.dc1.consul", ""] {
        request(server, &ca, name).expect_output();
    }
    assert_eq!(request(server, &ca, "other.example.org").code, Some(1));
    assert_eq!(request(server, &ca, "example.org:443").code, Some(2));

    let result =
        Carrack::new(["config", "show", "--advertise-address=192.0.2.1", "--advertise-address=192.0.2.2"]).run();
    assert!(
        result.errors.contains("cannot be used multiple times"),
        "expected a repeated flag to be refused: {result:?}"
    );

    let server = cluster.server("a");
    server.stop();
    server.flags = vec!["--advertise-address=127.0.0.2".into()];
    server.start(Start::Again);
    wait_for_names(server, |names| names.contains("127.0.0.2") && !names.contains("example.org"));
}

#[test]
fn an_operators_certificate_is_reloaded_unless_it_is_invalid() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    for (name, key) in [("first", "rsa:2048"), ("second", "ed25519")] {
        let key_file = path(&format!("{name}.key"));
        let file = path(name);
        let names = ["-subj", "/CN=carrack", "-addext", "subjectAltName=DNS:*.example.org"];
        let request = ["req", "-x509", "-nodes", "-newkey", key, "-keyout", &key_file, "-out", &file];
        expect_openssl(&[&request[..], &names, &["-addext", "basicConstraints=CA:FALSE"]].concat());
    }

    expect_openssl(&["rsa", "-traditional", "-in", &path("first.key"), "-out", &path("key")]);
    let windows_text = fs::read_to_string(path("first")).expect("failed to read the certificate").replace('\n', "\r\n");
    fs::write(path("cert"), format!("\u{feff}{windows_text}\r\n")).expect("failed to write the file");

    let cluster =
        Cluster::builder(2).flags(&["--https-cert-file", &path("cert"), "--https-key-file", &path("key")]).form();
    let server = cluster.any();
    let verifies_with = |ca: &str| request(server, Path::new(&path(ca)), "ca.example.org").output_or_reason();
    verifies_with("first").expect("failed to verify the server with the operator's certificate");

    fs::copy(path("second"), path("cert")).expect("failed to copy the certificate");
    server.send_sighup();
    wait::until("the mismatch to be logged", || {
        wait::holds(server.log().contains("does not belong"), || server.log_tail())
    });
    wait_for_problem_on(server, &cluster.token, "task_failing", "reload the HTTPS certificate");
    verifies_with("first").expect("the server stopped presenting the previous certificate");

    fs::copy(path("second.key"), path("key")).expect("failed to copy the key");
    wait::until("the second certificate", || verifies_with("second"));
    assert!(verifies_with("first").is_err());
    wait_until_resolved_on(server, &cluster.token, "task_failing");

    expect_openssl(&["x509", "-in", &path("second"), "-signkey", &path("key"), "-days", "0", "-out", &path("cert")]);
    wait::until("the expiry to be logged", || {
        let is_refused = server.log().contains("is valid only from");
        server.send_sighup();
        wait::holds(is_refused, || server.log_tail())
    });
    verifies_with("second").expect("the server does not present the new certificate");
}

#[test]
fn the_expiry_of_an_operators_certificate_is_exported_and_reported() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let [key, expiring] = ["key", "expiring"].map(|name| directory.path().join(name).display().to_string());
    let pair = rcgen::KeyPair::generate().expect("failed to generate a key");
    fs::write(&key, pair.serialize_pem()).expect("failed to write the file");
    let write_certificate = |days_left: u64| {
        // rcgen's default validity starts in 1975.
        let mut params = rcgen::CertificateParams::default();
        let now = UNIX_EPOCH.elapsed().expect("the system clock is before 1970");
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + now + Duration::from_secs(days_left * 86_400);
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
        fs::write(&expiring, params.self_signed(&pair).expect("failed to create a certificate").pem())
            .expect("failed to write the file");
    };

    write_certificate(29);
    let cluster = Cluster::builder(1).flags(&["--https-cert-file", &expiring, "--https-key-file", &key]).form();
    wait::until("the status to report the expiring certificate", || {
        let problems = cluster.carrack(&["status", "--quiet"]).output;
        wait::holds(problems.contains("the chain in https.cert_file"), || problems)
    });
    let metrics = cluster.any().client().send("GET", "/metrics", None).expect("failed to read the metrics").body;
    assert!(metrics.contains(r#"carrack_certificate_expiry_timestamp_seconds{kind="https",id="a"}"#), "{metrics}");

    cluster.carrack(&["bundle", "set", "partner.example", &expiring]).expect_output();
    assert!(cluster.carrack(&["status", "--quiet"]).output.contains("partner.example"));
    cluster.carrack(&["bundle", "delete", "partner.example"]).expect_output();

    write_certificate(31);
    wait::until("the problem to clear", || cluster.carrack(&["status", "--quiet"]).output_or_reason());
}

#[test]
fn long_running_commands_reread_the_ca_file_and_survive_a_restart() {
    let directory = TempDir::new().expect("failed to create a temporary directory");
    let [key, cert] = ["key", "cert"].map(|name| directory.path().join(name).display().to_string());
    let replace_certificate = || {
        let new = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).expect("failed to create a certificate");
        fs::write(&key, new.signing_key.serialize_pem()).expect("failed to write the file");
        fs::write(&cert, new.cert.pem()).expect("failed to write the file");
    };

    replace_certificate();
    let mut cluster = Cluster::builder(1).flags(&["--https-cert-file", &cert, "--https-key-file", &key]).form();
    let flags = ["--http-addr", &format!("https://{}", cluster.any().https), "--cacert", &cert];
    let renewal = Renewal::start(&cluster, "web", &directory.path().join("tls"), &flags);
    let first = renewal.wait_for_new_leaf("");

    let follow = cluster.any().command(&cluster.token, &[&["issuance", "export", "--follow"], &flags[..]].concat());
    let mut follow = follow.into_command().stdout(Stdio::piped()).spawn().expect("failed to start carrack");
    let mut records =
        BufReader::new(follow.stdout.take().expect("the command's stdout is not piped")).lines().map_while(Result::ok);
    assert!(records.any(|record| record.contains("svc/web")));

    let server = cluster.server("a");
    server.stop();
    replace_certificate();
    server.start(Start::Again);
    server.wait_until_ready();

    cluster.carrack(&["ca", "rotate"]).expect_output();
    renewal.wait_for_new_leaf(&first);
    assert!(records.any(|record| record.contains("svc/web")));

    follow.kill().and_then(|()| follow.wait()).expect("failed to kill the command");
}
