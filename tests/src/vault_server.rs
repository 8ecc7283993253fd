//! A Vault or OpenBao server of a test's own: unsealed, on loopback, and gone with everything when the test lets go of
//! it.

use std::{
    path::Path,
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::{http::Http, ports::free_address, wait};

/// The token that may do everything there.
const ROOT_TOKEN: &str = "root";

/// See the module.
pub struct VaultServer {
    /// Its URL.
    pub address: String,
    client: Http,
    child: Child,
}

impl VaultServer {
    /// Starts the server that the program is, and waits until it answers.
    ///
    /// # Panics
    /// Panics if it does not.
    pub fn start(program: &Path) -> Self {
        let address = free_address();
        let listen = format!("-dev-listen-address={address}");
        let mut command = Command::new(program);
        command.args(["server", "-dev", "-dev-no-store-token", "-dev-root-token-id", ROOT_TOKEN, &listen]);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let child = child.unwrap_or_else(|error| panic!("{} cannot be started: {error}", program.display()));
        let client = Http::new(address).with_header("X-Vault-Token", ROOT_TOKEN);
        let server = Self { address: format!("http://{address}"), client, child };
        wait::until("Vault to answer", || server.ask("GET", "sys/health", None).map(drop));
        server
    }

    /// Asks for something as the root token.
    pub fn ask(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, String> {
        let answer = self.client.send(method, &format!("/v1/{path}"), body)?;
        let is_good = (200..300).contains(&answer.status);
        wait::holds(is_good, || format!("{method} {path}: {} {}", answer.status, answer.body))?;
        Ok(if answer.body.is_empty() { Value::Null } else { answer.json() })
    }

    /// Mounts a PKI engine in which roots may live for ten years.
    ///
    /// # Panics
    /// Panics if that fails.
    pub fn mount(&self, path: &str) {
        let body = json!({ "type": "pki", "config": { "max_lease_ttl": "87600h" } });
        self.ask("POST", &format!("sys/mounts/{path}"), Some(&body)).expect("a PKI engine can be mounted");
    }

    /// Writes a policy.
    ///
    /// # Panics
    /// Panics if it is refused.
    pub fn allow(&self, name: &str, policy: &str) {
        self.ask("POST", &format!("sys/policies/acl/{name}"), Some(&json!({ "policy": policy }))).expect("a policy");
    }

    /// A token with a policy.
    ///
    /// # Panics
    /// Panics if none is made.
    pub fn token(&self, policy: &str) -> String {
        let made = self.ask("POST", "auth/token/create", Some(&json!({ "policies": [policy], "ttl": "1h" })));
        made.expect("a token")["auth"]["client_token"].as_str().expect("a token is a text").to_owned()
    }

    /// It answers nobody until it goes on.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// It goes on.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let process = Pid::from_raw(self.child.id().cast_signed()).expect("a process has an id");
        kill_process(process, signal).expect("a child can be signalled");
    }
}

impl Drop for VaultServer {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
