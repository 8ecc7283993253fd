//! Rotations inside a PKI mount, against Vault and OpenBao: every pair of key types, which issuers are adopted, and
//! token expiry.

use std::{fs, path::Path};

use carrack_tests::{
    backup::Operator,
    cluster::Cluster,
    openssl::expect_openssl,
    server::Start,
    status::{problem_messages, wait_for_problem, wait_until_resolved},
    vault_server::VaultServer,
    wait,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{STEP_TIMEOUT, openbao, vault};

/// Key types of successive roots. The sequence covers each rotation from one key type to another exactly once.
const KEY_TYPES: [&str; 10] = ["rsa", "rsa", "ec", "ec", "ed25519", "ed25519", "rsa", "ed25519", "ec", "rsa"];
const CREDENTIALS_EXPOSED: &str = "provider_credentials_exposed";

#[test]
#[ignore = "run by .ci/full providers"]
fn rotations_in_vault() {
    a_revoked_servers_vault_token_is_reported_until_it_and_the_root_are_replaced();
    run_scenarios(&vault());
}

#[test]
#[ignore = "run by .ci/full providers"]
fn a_former_primarys_vault_token_is_reported_until_it_and_the_root_are_replaced() {
    let operator = Operator::new();
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut setup = Setup { vault: VaultServer::start(&vault()), cluster: operator.form(2), directory };
    setup.vault.mount("roots");
    let inherited_root = setup.move_to("roots");

    let dc2 = Cluster::builder(1).secondary("dc2", &setup.cluster).form();
    let _dc1 = std::mem::replace(&mut setup.cluster, dc2);
    setup.run(&["ca", "recovery-key", &operator.recipient]);
    let switchover = ["federation", "switchover", "--to", "dc2", "--recovery-key", "recovery.key"];
    setup
        .cluster
        .any()
        .command(&setup.cluster.token, &switchover)
        .directory(operator.directory())
        .run()
        .expect_output();
    assert_eq!(problem_messages(&setup.cluster, CREDENTIALS_EXPOSED), "");

    let revoked = setup.cluster.carrack(&["ca", "revoke", "--server", "dc1/2"]);
    assert!(revoked.code == Some(0) && revoked.errors.contains("had credentials"), "{revoked:?}");

    let exposed_root = wait::until_within("the response to replace the root", STEP_TIMEOUT, || {
        let active = setup.wait_for_rotation();
        wait::holds(active != inherited_root, || "the inherited root is active".into()).map(|()| active)
    });
    let problem = wait_for_problem(&setup.cluster, CREDENTIALS_EXPOSED, &exposed_root);
    assert!(problem.contains("server 2 of `dc1`"), "{problem}");

    setup.run(&["ca", "config", &format!("Token=@{}", setup.write("token", &setup.vault.token("root")))]);
    setup.run(&["ca", "rotate", "--yes", "--watch"]);
    wait_for_problem(&setup.cluster, CREDENTIALS_EXPOSED, "Remaining steps: run `carrack ca revoke --root ID`");

    setup.run(&["ca", "revoke", "--root", &exposed_root, "--force"]);
    wait_until_resolved(&setup.cluster, CREDENTIALS_EXPOSED);
}

#[test]
#[ignore = "run by .ci/full providers"]
fn the_vault_token_of_a_server_that_was_lost_with_the_quorum_is_reported_until_it_is_dismissed() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut setup = Setup { vault: VaultServer::start(&vault()), cluster: Cluster::form(2), directory };
    setup.vault.mount("roots");
    setup.move_to("roots");
    setup.cluster.wait_until_caught_up();
    setup.cluster.kill_all();

    let survivor = setup.cluster.server("a");
    fs::write(survivor.data_directory().join("go-on-alone"), "").expect("failed to request the recovery");
    survivor.start(Start::Again);
    survivor.wait_until_ready();
    wait_for_problem(&setup.cluster, CREDENTIALS_EXPOSED, "a lost server (server 2)");

    setup.run(&["ca", "dismiss-lost-servers"]);
    wait_until_resolved(&setup.cluster, CREDENTIALS_EXPOSED);
}

#[test]
#[ignore = "run by .ci/full providers"]
fn rotations_in_openbao() {
    run_scenarios(&openbao());
}

fn a_revoked_servers_vault_token_is_reported_until_it_and_the_root_are_replaced() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let setup = Setup { vault: VaultServer::start(&vault()), cluster: Cluster::form(3), directory };
    let problems = || setup.read("/v1/carrack/ca")["TrustProblems"].to_string();
    setup.vault.mount("roots");
    setup.move_to("roots");

    let revoked = setup.cluster.carrack(&["ca", "revoke", "--server", "c"]);
    assert!(
        revoked.errors.contains("had credentials") && !revoked.output.contains("moves to a new root whose key"),
        "{revoked:?}"
    );

    // The same token is no replacement.
    setup.wait_for_rotation();
    setup.move_to("roots");
    assert!(problems().contains("replace the credentials"), "{}", problems());

    setup.run(&["ca", "config", &format!("Token=@{}", setup.write("token", &setup.vault.token("root")))]);
    assert!(problems().contains("Remaining steps: revoke the old credentials"), "{}", problems());

    setup.check_cross_signing(|| drop(setup.run(&["ca", "rotate", "--yes"])));
    assert!(!problems().contains("had credentials"), "{}", problems());

    setup.run(&["ca", "revoke", "--server", "b"]);
    assert!(setup.cluster.carrack(&["status"]).output.contains("(server 2) had credentials"));
    setup.run(&["ca", "dismiss", "--provider-credentials"]);
    assert!(!problems().contains("had credentials"), "{}", problems());
}

fn run_scenarios(program: &Path) {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let setup = Setup { vault: VaultServer::start(program), cluster: Cluster::form(1), directory };
    setup.roots_cross_sign_and_never_return();
    setup.intermediates_cross_sign_and_need_confirmation();
    setup.a_root_with_the_same_name_is_refused();
    setup.a_token_near_its_max_ttl_is_reported();
}

struct Setup {
    vault: VaultServer,
    cluster: Cluster,
    directory: TempDir,
}

impl Setup {
    fn roots_cross_sign_and_never_return(&self) {
        self.vault.mount("roots");
        // Backdate the first root by only 1 second. A later root with Vault's default backdating would then have an
        // earlier `NotBefore`.
        let first = json!({ "common_name": "First", "key_type": "rsa", "ttl": "87600h", "not_before_duration": "1s" });
        self.post("roots/root/generate/internal", &first);
        let mut seen = vec![self.move_to("roots")];

        for key_type in &KEY_TYPES[1..] {
            let key_type = match *key_type {
                "rsa" => "rsa-2048",
                "ec" => "ec-p256",
                other => other,
            };
            let active =
                self.check_cross_signing(|| drop(self.run(&["ca", "rotate", "--yes", "--key-type", key_type])));
            assert!(!seen.contains(&active), "the rotation reactivated the old root {active}");
            seen.push(active);
        }

        self.run(&["ca", "config", "Provider=consul"]);
        self.wait_for_rotation();
        assert!(!seen.contains(&self.move_to("roots")), "an old root is active after the return to Vault");
    }

    fn intermediates_cross_sign_and_need_confirmation(&self) {
        self.vault.mount("company");
        self.vault.mount("mesh");
        let company =
            json!({ "common_name": "Company", "key_type": "ec", "ttl": "87600h", "not_before_duration": "2h" });
        self.post("company/root/generate/internal", &company);
        self.add_intermediate(0);
        self.move_to("mesh");

        for number in 1..KEY_TYPES.len() {
            self.check_cross_signing(|| {
                self.add_intermediate(number);
                // Ignore the result: `ca rotate` fails if the leader has already noticed the new intermediate and
                // started the rotation.
                self.cluster.carrack(&["ca", "rotate"]);
            });
            let chain = fs::read_to_string(self.path("leaf/chain.pem")).expect("failed to read the leaf's chain.pem");
            assert!(chain.matches("BEGIN CERTIFICATE").count() > 2, "the intermediate is not served: {chain}");
        }

        for arguments in
            [&["ca", "rotate", "--plan"][..], &["ca", "rotate", "--yes"], &["ca", "config", "PrivateKeyType=ec"]]
        {
            let errors = self.cluster.carrack(arguments).errors;
            assert!(errors.contains("--allow-self-signed"), "{arguments:?}: {errors}");
        }

        let plan = self.run(&["ca", "rotate", "--plan", "--allow-self-signed"]);
        assert!(plan.contains("generated at") && plan.contains("company's CA"), "{plan}");
        self.check_cross_signing(|| drop(self.run(&["ca", "rotate", "--allow-self-signed"])));
        self.run(&["ca", "rotate", "--plan"]);
    }

    fn a_root_with_the_same_name_is_refused(&self) {
        self.vault.mount("named");
        self.add_default_root("Same", "10m");
        let first = self.move_to("named");

        self.add_default_root("Same", "5m");
        for arguments in [&["ca", "rotate", "--plan"][..], &["ca", "rotate"]] {
            let errors = self.cluster.carrack(arguments).errors;
            assert!(errors.contains("different common name"), "{errors}");
        }
        self.wait_for_problem("different common name");
        assert_eq!(self.wait_for_rotation(), first);

        self.add_default_root("Other", "2m");
        wait::until_within("the watcher to follow the new root", STEP_TIMEOUT, || {
            wait::holds(self.wait_for_rotation() != first, || "the first root is active".into())
        });
    }

    fn a_token_near_its_max_ttl_is_reported(&self) {
        // carrack learns the max TTL of Vault's auth method only when it renews its token, after half of the token's
        // TTL.
        self.post("sys/auth/token/tune", &json!({ "default_lease_ttl": "50s", "max_lease_ttl": "60s" }));
        self.vault.allow("named", "path \"named/*\" { capabilities = [\"list\", \"read\", \"update\"] }");
        let created = self.post("auth/token/create", &json!({ "policies": ["named"], "ttl": "50s" }));
        let token =
            self.write("token", created["auth"]["client_token"].as_str().expect("Vault returned no client token"));

        self.run(&["ca", "config", &format!("Token=@{token}")]);
        self.wait_for_problem("reaches its max TTL");
    }

    /// Rotates, verifies a new leaf against the old root alone, and revokes the old root. Returns the new root's ID.
    fn check_cross_signing(&self, rotate: impl FnOnce()) -> String {
        let old = self.active_root();
        let old_id = old["ID"].as_str().expect("the root has no ID");
        let anchor = self.write("old.pem", old["RootCert"].as_str().expect("the root has no RootCert"));

        rotate();
        let active = self.wait_for_rotation();
        assert_ne!(active, old_id);

        wait::until("a leaf", || {
            self.cluster.carrack(&["leaf", "get", "web", "--out", &self.path("leaf")]).output_or_reason()
        });
        expect_openssl(&[
            "verify",
            "-CAfile",
            &anchor,
            "-untrusted",
            &self.path("leaf/chain.pem"),
            &self.path("leaf/web.pem"),
        ]);

        wait::until("the old root to leave the bundle", || {
            // `ca revoke` fails harmlessly if the servers have already pruned the root.
            let errors =
                self.cluster.carrack(&["ca", "revoke", "--root", old_id, "--force", "--reason", "test"]).errors;
            wait::holds(self.roots().iter().all(|root| root["ID"] != old_id), || errors)
        });
        active
    }

    /// Adds an intermediate CA to Vault's `mesh` mount as its default issuer. Each is backdated less than the previous
    /// one, so its `NotBefore` is later even if both are signed in the same second.
    fn add_intermediate(&self, number: usize) {
        let name = format!("Mesh {number}");
        let key = json!({ "common_name": name, "key_type": KEY_TYPES[number] });
        let csr = self.post("mesh/intermediate/generate/internal", &key)["data"]["csr"].clone();

        let backdating = format!("{}m", 60 - number);
        let request = json!({ "csr": csr, "common_name": name, "ttl": "43800h", "not_before_duration": backdating });
        let signed = self.post("company/root/sign-intermediate", &request);

        let imported =
            self.post("mesh/intermediate/set-signed", &json!({ "certificate": signed["data"]["certificate"] }));
        self.post("mesh/config/issuers", &json!({ "default": imported["data"]["imported_issuers"][0] }));
    }

    fn add_default_root(&self, name: &str, backdating: &str) {
        let root = json!({ "common_name": name, "key_type": "ec", "ttl": "87600h", "not_before_duration": backdating });
        let generated = self.post("named/root/generate/internal", &root);
        self.post("named/config/issuers", &json!({ "default": generated["data"]["issuer_id"] }));
    }

    fn move_to(&self, mount: &str) -> String {
        let address = format!("Address={}", self.vault.address);
        let token = format!("Token=@{}", self.write("token", "root"));
        self.run(&["ca", "config", "Provider=vault", &address, &format!("RootPKIPath={mount}"), &token]);
        self.wait_for_rotation()
    }

    /// Returns the ID of the active root once no rotation is running.
    fn wait_for_rotation(&self) -> String {
        wait::until_within("the rotation to finish", STEP_TIMEOUT, || {
            let status = self.read("/v1/carrack/ca");
            wait::holds(status["Rotation"].is_null(), || status["Rotation"].to_string())
        });
        self.active_root()["ID"].as_str().expect("the root has no ID").to_owned()
    }

    fn wait_for_problem(&self, text: &str) {
        wait::until_within(&format!("status and the log to report `{text}`"), STEP_TIMEOUT, || {
            let status = self.cluster.carrack(&["status"]).output;
            wait::holds(status.contains(text) && self.cluster.any().log().contains(text), || status)
        });
    }

    fn active_root(&self) -> Value {
        self.roots().into_iter().find(|root| root["Active"] == true).expect("no root is active")
    }

    fn roots(&self) -> Vec<Value> {
        self.read("/v1/connect/ca/roots")["Roots"].as_array().cloned().expect("the response has no list of roots")
    }

    fn read(&self, path: &str) -> Value {
        wait::until(path, || self.cluster.client().read(path))
    }

    fn run(&self, arguments: &[&str]) -> String {
        self.cluster.carrack(arguments).expect_output()
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        self.vault.send_request("POST", path, Some(body)).expect("a POST request to Vault failed")
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).expect("failed to write a test file");
        self.path(name)
    }
}
