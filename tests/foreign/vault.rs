//! Vault's own command line: it logs in by a service account, has a request signed in each form, looks at its token and
//! gives it back.

use std::{fs, path::Path};

use carrack_tests::{
    cluster::Cluster,
    command::{Carrack, Ended},
    kubernetes::Kubernetes,
    openssl::expect_openssl,
    program,
};
use serde_json::{Value, json};

struct Vault<'a> {
    program: &'a Path,
    directory: &'a Path,
    address: String,
}

impl Vault<'_> {
    fn command(&self, token: &str, arguments: &[&str]) -> Carrack {
        let command = Carrack::of(self.program, arguments).directory(self.directory);
        let home = self.directory.display().to_string();
        // It tries again what may pass: a test wants to know at once.
        let command = command.env("VAULT_ADDR", &self.address).env("VAULT_MAX_RETRIES", "0").env("HOME", home);
        if token.is_empty() { command } else { command.env("VAULT_TOKEN", token) }
    }

    fn run(&self, token: &str, arguments: &[&str]) -> Ended {
        self.command(token, arguments).run()
    }

    #[track_caller]
    fn json(&self, token: &str, arguments: &[&str]) -> Value {
        self.command(token, arguments).env("VAULT_FORMAT", "json").run().expect_json()
    }
}

#[test]
fn vaults_command_line_logs_in_and_has_a_request_signed() {
    let program = program::find("vault", "vault=1.21.4").expect("Vault's command line can be installed");
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let cluster = Cluster::form(1);
    let client = cluster.any().client().with_token(&cluster.token);
    let config =
        json!({ "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer });
    let rule = json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}" });
    for (path, body) in [
        ("/v1/acl/auth-method", json!({ "Name": "k8s", "Type": "kubernetes", "Config": config })),
        ("/v1/acl/binding-rule", rule),
    ] {
        let made = client.send("PUT", path, Some(&body)).expect("an answer comes");
        assert_eq!(made.status, 200, "{}", made.body);
    }
    let status = cluster.any().status(&cluster.token).expect("a status");
    let id = format!("spiffe://{}/ns/default/dc/dc1/svc/web", status["TrustDomain"].as_str().expect("it has one"));
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    fs::write(path("token"), kubernetes.token("shop", "web", &[])).expect("it is written");
    let request = |name: &str, names: &str| {
        let make = ["req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-subj", "/"];
        expect_openssl(&[&make[..], &["-addext", names, "-keyout", &path("key"), "-out", &path(name)]].concat());
    };
    request("web.csr", &format!("subjectAltName=URI:{id}"));
    request("dns.csr", "subjectAltName=DNS:web.example.org");

    let vault =
        Vault { program: &program, directory: directory.path(), address: format!("http://{}", cluster.any().http) };
    let login = vault.json("", &["write", "auth/k8s/login", "role=web", "jwt=@token"]);
    let token = login["auth"]["client_token"].as_str().expect("a login has one");
    assert_eq!(login["auth"]["policies"], json!(["web"]));

    let signed = vault.json(token, &["write", "pki/sign/web", "csr=@web.csr", "ttl=1h"]);
    assert_eq!(signed["warnings"], Value::Null, "{signed}");
    let text = |value: &Value| value.as_str().expect("PEM").to_owned() + "\n";
    fs::write(path("leaf"), text(&signed["data"]["certificate"])).expect("it is written");
    fs::write(path("issuer"), text(&signed["data"]["issuing_ca"])).expect("it is written");
    fs::write(path("root"), text(&signed["data"]["ca_chain"][1])).expect("it is written");
    expect_openssl(&["verify", "-x509_strict", "-CAfile", &path("root"), "-untrusted", &path("issuer"), &path("leaf")]);
    // For people, and in one text.
    let bundle = ["write", "-field=certificate", "pki/sign/web", "csr=@web.csr", "format=pem_bundle"];
    assert_eq!(vault.run(token, &bundle).output.matches("BEGIN CERTIFICATE").count(), 3);

    let refused = vault.run(token, &["write", "pki/sign/web", "csr=@dns.csr"]);
    assert_eq!(refused.code, Some(2), "{}", refused.output);
    for words in ["Code: 400", "write `uris: [spiffe://"] {
        assert!(refused.errors.contains(words), "{}", refused.errors);
    }
    let elsewhere = vault.run(token, &["read", "pki/roles/web"]);
    assert!(elsewhere.errors.contains("certificates are signed at /v1/pki/sign/<service>"), "{}", elsewhere.errors);

    let own = vault.json(token, &["token", "lookup"]);
    assert_eq!((&own["data"]["policies"], &own["data"]["path"]), (&json!(["web"]), &json!("auth/k8s/login")));
    let kept = vault.run("", &["login", token]);
    assert_eq!(kept.code, Some(0), "{}{}", kept.output, kept.errors);
    assert_eq!(vault.run("", &["token", "revoke", "-self"]).code, Some(0));
    let ended = vault.run(token, &["write", "pki/sign/web", "csr=@web.csr"]);
    assert!(ended.errors.contains("Code: 403") && ended.errors.contains("log in again"), "{}", ended.errors);
}
