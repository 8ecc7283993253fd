//! Servers protect their keys with a wrapping key in OpenBao, in Vault and in an HSM.

use std::{fs, path::Path, process::Command};

use carrack_tests::{
    cluster::Cluster,
    key_encryption::{assert_no_key, expect_refused_start, migrate_under_load, plaintext_keys, set_wrapping_keys},
    server::{Server, Start},
    status::{wait_for_problem, wait_for_problem_on, wait_until_resolved, wait_until_resolved_on},
    vault_server::VaultServer,
    wait,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Hsm, PIN, openbao, softhsm, vault};
use crate::programs::code_blocks;

const GUIDE: &str = include_str!("../../../docs/operations/key-encryption.md");
const UNAVAILABLE: &str = "wrapping_key_unavailable";
const EXPOSED: &str = "wrapping_key_exposed";

#[track_caller]
fn post(vault: &VaultServer, path: &str, body: &Value) -> Value {
    vault.send_request("POST", path, Some(body)).expect("a request to Vault failed")
}

/// Starts Vault with the transit keys `carrack` and `other`, and with the guide's policy for both.
fn start_transit(program: &Path) -> VaultServer {
    let vault = VaultServer::start(program);
    post(&vault, "sys/mounts/transit", &json!({ "type": "transit" }));
    let blocks = code_blocks(GUIDE, "Vault or OpenBao");
    let policy = blocks.iter().find(|block| block.starts_with("path ")).expect("the guide has no policy");
    vault.allow("carrack", &format!("{policy}\n{}", policy.replace("/carrack", "/other")));
    for name in ["carrack", "other"] {
        post(&vault, &format!("transit/keys/{name}"), &json!({}));
    }
    vault
}

fn write(directory: &TempDir, name: &str, text: &str) -> String {
    let path = directory.path().join(name);
    fs::write(&path, format!("{text}\r\n")).expect("failed to write a test file");
    path.display().to_string()
}

fn documented_keygen() -> String {
    code_blocks(GUIDE, "An HSM").remove(0)
}

/// Runs a `pkcs11-tool` command for the test's token. The last value of a repeated flag applies.
fn generate_hsm_key(directory: &TempDir, label: &str, command: &str) {
    let mut generate = Command::new("pkcs11-tool");
    generate.args(command.split_whitespace().skip(1));
    generate.args(["--module", softhsm(), "--token-label", "roots", "--pin", PIN, "--label", label]);
    generate.env("SOFTHSM2_CONF", directory.path().join("softhsm2.conf"));

    let output = generate.output().expect("failed to run pkcs11-tool");
    assert!(output.status.success(), "{output:?}");
}

fn restart_with_keys(server: &mut Server, key: &str, previous: Option<&str>) {
    server.kill();
    set_wrapping_keys(server, (key, previous));
    server.start(Start::Again);
    server.wait_until_ready();
}

/// Starts the server, and checks that it is live and explains why it waits.
#[track_caller]
fn start_waiting(server: &mut Server, phrase: &str) {
    server.start(Start::Again);
    wait::until("the server to wait for its wrapping key", || {
        let ready = server.client().send("GET", "/readyz", None)?;
        wait::holds(ready.status == 503 && ready.body.contains(phrase), || ready.body)
    });
    assert_eq!(server.client().send("GET", "/livez", None).map(|response| response.status), Ok(200));
}

#[test]
#[ignore = "run by .ci/full providers"]
fn three_servers_move_their_wrapping_key_from_openbao_to_an_hsm_under_load() {
    let directory = TempDir::new().unwrap();
    let hsm = Hsm::new(directory.path());
    let bao = start_transit(&openbao());
    for label in ["carrack", "other"] {
        generate_hsm_key(&directory, label, &documented_keygen());
    }
    let token = write(&directory, "token", &bao.token("carrack"));
    let in_bao = |name| format!("vault:Address={},KeyName={name},TokenFile={token}", bao.address);
    let in_hsm =
        |name| format!("pkcs11:Module={},TokenLabel=roots,KeyLabel={name},PinFile={}", softhsm(), hsm.pin.display());
    let mut cluster = Cluster::builder(3).program(&hsm.program).form();
    let needles = plaintext_keys(&mut cluster);

    migrate_under_load(&mut cluster, (&in_bao("carrack"), None));
    bao.pause();
    cluster.server("c").kill();
    start_waiting(cluster.server("c"), "cannot reach Vault");
    wait_for_problem(&cluster, UNAVAILABLE, "on server b, a restart would fail");
    cluster.time_until_issuing("web");

    bao.resume();
    cluster.server("c").wait_until_ready();
    wait_until_resolved(&cluster, UNAVAILABLE);

    cluster.kill_all();
    for server in &mut cluster.servers {
        assert_no_key(&server.data_directory(), &needles);
        expect_refused_start(server, ("off", None), "no wrapping key of the type `vault`");
        expect_refused_start(server, (&in_bao("other"), None), "is a different key");
        set_wrapping_keys(server, (&in_bao("carrack"), None));
        server.start(Start::Again);
    }
    cluster.servers.iter_mut().for_each(Server::wait_until_ready);

    migrate_under_load(&mut cluster, (&in_hsm("carrack"), Some(&in_bao("carrack"))));
    cluster.kill_all();
    for server in &mut cluster.servers {
        assert_no_key(&server.data_directory(), &needles);
        expect_refused_start(server, (&in_bao("carrack"), None), "no wrapping key of the type `pkcs11`");
        expect_refused_start(server, (&in_hsm("other"), None), "is a different key");
        expect_refused_start(server, (&in_hsm("missing"), None), "has 0 secret keys");
        set_wrapping_keys(server, (&in_hsm("carrack"), None));
    }

    // A server that exited would be restarted with the wrong PIN until the token is locked.
    fs::write(&hsm.pin, "000000").unwrap();
    cluster.servers.iter_mut().for_each(|server| start_waiting(server, "rejected this PIN earlier"));
    fs::write(&hsm.pin, PIN).unwrap();
    cluster.servers.iter_mut().for_each(Server::wait_until_ready);
    cluster.time_until_issuing("api");
}

#[test]
#[ignore = "run by .ci/full providers"]
fn a_server_logs_in_to_vault_and_moves_to_a_new_version_of_its_transit_key() {
    let directory = TempDir::new().unwrap();
    let vault = start_transit(&vault());
    for method in ["approle", "userpass"] {
        post(&vault, &format!("sys/auth/{method}"), &json!({ "type": method }));
    }
    post(&vault, "auth/userpass/users/ca", &json!({ "password": "a secret", "token_policies": ["carrack"] }));
    post(&vault, "auth/approle/role/ca", &json!({ "token_policies": ["carrack"] }));
    post(&vault, "auth/approle/role/ca/role-id", &json!({ "role_id": "ca" }));

    let secret = post(&vault, "auth/approle/role/ca/secret-id", &json!({}));
    let secret = write(&directory, "secret-id", secret["data"]["secret_id"].as_str().unwrap());
    let role = write(&directory, "role-id", "ca");
    let password = write(&directory, "password", "a secret");
    let [approle, userpass] = [
        format!("AuthMethod=approle,RoleIDFile={role},SecretIDFile={secret}"),
        format!("AuthMethod=userpass,Username=ca,PasswordFile={password}"),
    ]
    .map(|login| format!("vault:Address={},KeyName=carrack,{login}", vault.address));
    let mut cluster = Cluster::form(1);
    let server = cluster.server("a");

    // A policy that cannot decrypt must not cost the server its plaintext keys.
    let policy = vault.send_request("GET", "sys/policies/acl/carrack", None).unwrap();
    vault.allow("carrack", "path \"transit/encrypt/carrack\" { capabilities = [\"update\"] }");
    server.kill();
    set_wrapping_keys(server, (&approle, None));
    start_waiting(server, "transit/decrypt/carrack");
    assert!(server.data_directory().join("keys/sealing.key").exists());
    vault.allow("carrack", policy["data"]["policy"].as_str().unwrap());
    server.wait_until_ready();

    post(&vault, "transit/keys/carrack/rotate", &json!({}));
    for minimum in [1, 2] {
        post(&vault, "transit/keys/carrack/config", &json!({ "min_decryption_version": minimum }));
        server.kill();
        set_wrapping_keys(server, (&userpass, None));
        server.start(Start::Again);
        server.wait_until_ready();
    }

    post(&vault, "transit/keys/carrack/rotate", &json!({}));
    post(&vault, "transit/keys/carrack/config", &json!({ "min_decryption_version": 3 }));
    wait_for_problem(&cluster, UNAVAILABLE, "lower its min_decryption_version");
    assert!(cluster.server("a").stop().success());
    start_waiting(cluster.server("a"), "too old");

    post(&vault, "transit/keys/carrack/config", &json!({ "min_decryption_version": 2 }));
    cluster.server("a").wait_until_ready();
    wait::until("the server's tokens to be revoked", || {
        let accessors = vault.send_request("GET", "auth/token/accessors?list=true", None)?;
        // A token can outlive each of the four processes that were stopped during a check. One more is the root token.
        wait::holds(accessors["data"]["keys"].as_array().is_some_and(|keys| keys.len() <= 5), || accessors.to_string())
    });
}

#[test]
#[ignore = "run by .ci/full providers"]
fn an_hsm_key_that_needs_no_pin_is_reported_until_the_documented_key_replaces_it() {
    let directory = TempDir::new().unwrap();
    let hsm = Hsm::new(directory.path());
    generate_hsm_key(&directory, "public", &documented_keygen().replace("--private", ""));
    generate_hsm_key(&directory, "documented", &documented_keygen());
    let in_hsm =
        |name| format!("pkcs11:Module={},TokenLabel=roots,KeyLabel={name},PinFile={}", softhsm(), hsm.pin.display());
    let mut cluster = Cluster::builder(2).program(&hsm.program).form();

    restart_with_keys(cluster.server("b"), &in_hsm("public"), None);
    wait_for_problem_on(&cluster.servers[0], &cluster.token, EXPOSED, "on server b, the key `public`");

    restart_with_keys(cluster.server("b"), &in_hsm("documented"), Some(&in_hsm("public")));
    wait_until_resolved_on(&cluster.servers[1], &cluster.token, EXPOSED);
}

#[test]
#[ignore = "run by .ci/full providers"]
fn a_rejected_password_and_tokens_that_cannot_be_revoked_are_reported() {
    for program in [vault(), openbao()] {
        let directory = TempDir::new().unwrap();
        let vault = start_transit(&program);
        let user = json!({ "password": "valid", "token_policies": ["carrack"], "token_no_default_policy": true });
        post(&vault, "sys/auth/userpass", &json!({ "type": "userpass" }));
        post(&vault, "auth/userpass/users/ca", &user);

        let password = write(&directory, "password", "stale");
        let login = format!("AuthMethod=userpass,Username=ca,PasswordFile={password}");
        let key = format!("vault:Address={},KeyName=carrack,{login}", vault.address);
        let mut cluster = Cluster::form(1);
        cluster.kill_all();
        set_wrapping_keys(cluster.server("a"), (&key, None));
        start_waiting(cluster.server("a"), "To avoid Vault's user lockout");

        write(&directory, "password", "valid");
        cluster.server("a").wait_until_ready();
        wait_until_resolved(&cluster, EXPOSED);

        vault.allow("carrack", r#"path "transit/+/carrack" { capabilities = ["update"] }"#);
        restart_with_keys(cluster.server("a"), &key, None);
        wait_for_problem(&cluster, EXPOSED, "auth/token/revoke-self");

        // Neither kind of token remains in Vault.
        for settings in [json!({ "token_num_uses": 1 }), json!({ "token_num_uses": 0, "token_type": "batch" })] {
            post(&vault, "auth/userpass/users/ca", &settings);
            restart_with_keys(cluster.server("a"), &key, None);
            wait_until_resolved(&cluster, EXPOSED);
        }
    }
}
