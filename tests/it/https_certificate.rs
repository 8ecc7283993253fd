//! The names in a server's HTTPS certificate, an operator's own certificate, and the CLI's TLS server name.

use std::{fs, path::Path};

use carrack_tests::{
    cluster::Cluster,
    command::{Carrack, Ended},
    openssl::expect_openssl,
    server::{Server, Start},
    wait,
};
use tempfile::TempDir;

fn request(server: &Server, ca: &Path, name: &str) -> Ended {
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
    let mut cluster = Cluster::form_with(1, &["--https-name", "Carrack.example.org,192.0.2.7"]);
    let (server, ca) = (cluster.any(), cluster.any().data_directory().join("server-ca.pem"));
    wait_for_names(server, |names| names.contains("DNS:carrack.example.org") && names.contains("192.0.2.7"));
    for name in ["carrack.example.org", "server.dc1.consul", ""] {
        request(server, &ca, name).expect_output();
    }
    assert_eq!(request(server, &ca, "other.example.org").code, Some(1));
    assert_eq!(request(server, &ca, "example.org:443").code, Some(2));

    let shown =
        Carrack::new(["config", "show", "--advertise-address=192.0.2.1", "--advertise-address=192.0.2.2"]).run();
    assert!(shown.errors.contains("cannot be used multiple times"), "unlike https.names, it is no list: {shown:?}");

    let server = cluster.server("a");
    server.stop();
    server.flags = vec!["--advertise-address=127.0.0.2".into()];
    server.start(Start::Again);
    wait_for_names(server, |names| names.contains("127.0.0.2") && !names.contains("example.org"));
}

#[test]
fn an_operators_certificate_is_reloaded_on_sighup_unless_it_is_invalid() {
    let directory = TempDir::new().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    for (name, key) in [("first", "rsa:2048"), ("second", "ed25519")] {
        let (key_file, file) = (path(&format!("{name}.key")), path(name));
        let names = ["-subj", "/CN=carrack", "-addext", "subjectAltName=DNS:*.example.org"];
        let request = ["req", "-x509", "-nodes", "-newkey", key, "-keyout", &key_file, "-out", &file];
        expect_openssl(&[&request[..], &names, &["-addext", "basicConstraints=CA:FALSE"]].concat());
    }
    expect_openssl(&["rsa", "-traditional", "-in", &path("first.key"), "-out", &path("key")]);
    let windows_text = fs::read_to_string(path("first")).expect("a certificate").replace('\n', "\r\n");
    fs::write(path("cert"), format!("\u{feff}{windows_text}\r\n")).expect("a file can be written");
    let cluster = Cluster::form_with(2, &["--https-cert-file", &path("cert"), "--https-key-file", &path("key")]);
    let server = cluster.any();
    let verifies_with = |ca: &str| request(server, Path::new(&path(ca)), "ca.example.org").output_or_reason();
    verifies_with("first").expect("the operator's certificate");

    fs::copy(path("second"), path("cert")).expect("a file can be copied");
    server.hang_up();
    wait::until("the mismatch to be logged", || {
        wait::holds(server.log().contains("does not belong"), || server.log_tail())
    });
    verifies_with("first").expect("the previous certificate");
    fs::copy(path("second.key"), path("key")).expect("a file can be copied");
    server.hang_up();
    wait::until("the second certificate", || verifies_with("second"));
    assert!(verifies_with("first").is_err());

    expect_openssl(&["x509", "-in", &path("second"), "-signkey", &path("key"), "-days", "0", "-out", &path("cert")]);
    wait::until("the expiry to be logged", || {
        let is_refused = server.log().contains("is valid only from");
        server.hang_up();
        wait::holds(is_refused, || server.log_tail())
    });
    verifies_with("second").expect("the previous certificate");
}
