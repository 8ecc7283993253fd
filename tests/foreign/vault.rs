//! The Vault CLI logs in with a service account, gets a CSR signed in each output format, and looks up and revokes its
//! token.

use std::{fs, path::Path};

use carrack_tests::{
    cluster::Cluster,
    command::{Carrack, CommandResult},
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
        // The CLI retries transient errors by default, which would delay or hide a failure.
        let command = command.env("VAULT_ADDR", &self.address).env("VAULT_MAX_RETRIES", "0").env("HOME", home);
        if token.is_empty() { command } else { command.env("VAULT_TOKEN", token) }
    }

    fn run(&self, token: &str, arguments: &[&str]) -> CommandResult {
        self.command(token, arguments).run()
    }

    #[track_caller]
    fn json(&self, token: &str, arguments: &[&str]) -> Value {
        self.command(token, arguments).env("VAULT_FORMAT", "json").run().expect_json()
    }
}

#[test]
fn the_vault_cli_logs_in_and_gets_a_csr_signed() {
    let program = program::find("vault", "vault=1.21.4").expect("failed to install the Vault CLI");
    let (kubernetes, reviewer) = Kubernetes::with_reviewer();
    let cluster = Cluster::form(1);
    let client = cluster.client();
    let config =
        json!({ "Host": kubernetes.address.to_string(), "CACert": kubernetes.ca, "ServiceAccountJWT": reviewer });
    let rule = json!({ "AuthMethod": "k8s", "BindType": "service", "BindName": "${serviceaccount.name}" });
    for (path, body) in [
        ("/v1/acl/auth-method", json!({ "Name": "k8s", "Type": "kubernetes", "Config": config })),
        ("/v1/acl/binding-rule", rule),
    ] {
        let response = client.send("PUT", path, Some(&body)).expect("the server did not respond");
        assert_eq!(response.status, 200, "{}", response.body);
    }

    let status = cluster.any().status(&cluster.token).expect("failed to read the server's status");
    let id = format!(
        "spiffe://{}/ns/default/dc/dc1/svc/web",
        status["TrustDomain"].as_str().expect("the status has no TrustDomain")
    );
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    fs::write(path("token"), kubernetes.token("shop", "web", &[])).expect("failed to write a test file");
    let request = |name: &str, names: &str| {
        let generate =
            ["req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-subj", "/"];
        expect_openssl(&[&generate[..], &["-addext", names, "-keyout", &path("key"), "-out", &path(name)]].concat());
    };
    request("web.csr", &format!("subjectAltName=URI:{id}"));
    request("dns.csr", "subjectAltName=DNS:web.example.org");

    let vault =
        Vault { program: &program, directory: directory.path(), address: format!("http://{}", cluster.any().http) };
    let login = vault.json("", &["write", "auth/k8s/login", "role=web", "jwt=@token"]);
    let token = login["auth"]["client_token"].as_str().expect("the login response has no client_token");
    assert_eq!(login["auth"]["policies"], json!(["web"]));

    let signed = vault.json(token, &["write", "pki/sign/web", "csr=@web.csr", "ttl=1h"]);
    assert_eq!(signed["warnings"], Value::Null, "{signed}");
    let text = |value: &Value| value.as_str().expect("a certificate field is not a string").to_owned() + "\n";
    fs::write(path("leaf"), text(&signed["data"]["certificate"])).expect("failed to write a test file");
    fs::write(path("issuer"), text(&signed["data"]["issuing_ca"])).expect("failed to write a test file");
    fs::write(path("root"), text(&signed["data"]["ca_chain"][1])).expect("failed to write a test file");
    expect_openssl(&["verify", "-x509_strict", "-CAfile", &path("root"), "-untrusted", &path("issuer"), &path("leaf")]);
    // The `pem_bundle` format returns the whole chain in one field.
    let bundle = ["write", "-field=certificate", "pki/sign/web", "csr=@web.csr", "format=pem_bundle"];
    assert_eq!(vault.run(token, &bundle).output.matches("BEGIN CERTIFICATE").count(), 3);

    let refused = vault.run(token, &["write", "pki/sign/web", "csr=@dns.csr"]);
    assert_eq!(refused.code, Some(2), "{}", refused.output);
    for words in ["Code: 400", "is not assigned to service `web`"] {
        assert!(refused.errors.contains(words), "{}", refused.errors);
    }

    let unsupported = vault.run(token, &["read", "pki/roles/web"]);
    assert!(unsupported.errors.contains("certificates are signed at /v1/pki/sign/<service>"), "{}", unsupported.errors);

    let lookup = vault.json(token, &["token", "lookup"]);
    assert_eq!((&lookup["data"]["policies"], &lookup["data"]["path"]), (&json!(["web"]), &json!("auth/k8s/login")));

    let stored_login = vault.run("", &["login", token]);
    assert_eq!(stored_login.code, Some(0), "{}{}", stored_login.output, stored_login.errors);
    assert_eq!(vault.run("", &["token", "revoke", "-self"]).code, Some(0));
    let after_revocation = vault.run(token, &["write", "pki/sign/web", "csr=@web.csr"]);
    assert!(
        after_revocation.errors.contains("Code: 403") && after_revocation.errors.contains("log in again"),
        "{}",
        after_revocation.errors
    );
}
