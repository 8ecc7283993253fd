//! Runs a Vault or OpenBao server in dev mode on loopback. The server is unsealed, and its data is lost on drop.

use std::{
    path::Path,
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::{http::Http, ports::free_address, wait};

/// The root token of the dev server.
const ROOT_TOKEN: &str = "root";

/// A running Vault or OpenBao process, which is killed on drop.
pub struct VaultServer {
    /// The base URL.
    pub address: String,
    client: Http,
    child: Child,
}

impl VaultServer {
    /// Starts `program` in dev mode, and waits until it responds.
    ///
    /// # Panics
    /// Panics if the server does not start in time.
    pub fn start(program: &Path) -> Self {
        let address = free_address();
        let listen = format!("-dev-listen-address={address}");
        let mut command = Command::new(program);
        command.args(["server", "-dev", "-dev-no-store-token", "-dev-root-token-id", ROOT_TOKEN, &listen]);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let child = child.unwrap_or_else(|error| panic!("failed to start {}: {error}", program.display()));

        let client = Http::new(address).with_header("X-Vault-Token", ROOT_TOKEN);
        let server = Self { address: format!("http://{address}"), client, child };
        wait::until("Vault to respond", || server.send_request("GET", "sys/health", None).map(drop));
        server
    }

    /// Sends a request to `/v1/{path}` with the root token.
    pub fn send_request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, String> {
        let response = self.client.send(method, &format!("/v1/{path}"), body)?;
        let is_success = (200..300).contains(&response.status);
        wait::holds(is_success, || format!("{method} {path}: {} {}", response.status, response.body))?;
        Ok(if response.body.is_empty() { Value::Null } else { response.json() })
    }

    /// Mounts a PKI secrets engine with a maximum TTL of ten years.
    ///
    /// # Panics
    /// Panics if the request fails.
    pub fn mount(&self, path: &str) {
        let body = json!({ "type": "pki", "config": { "max_lease_ttl": "87600h" } });
        self.send_request("POST", &format!("sys/mounts/{path}"), Some(&body)).expect("failed to mount the PKI engine");
    }

    /// Writes a policy.
    ///
    /// # Panics
    /// Panics if the request fails.
    pub fn allow(&self, name: &str, policy: &str) {
        self.send_request("POST", &format!("sys/policies/acl/{name}"), Some(&json!({ "policy": policy })))
            .expect("failed to write the policy");
    }

    /// Creates a token with the given policy.
    ///
    /// # Panics
    /// Panics if the request fails.
    pub fn token(&self, policy: &str) -> String {
        let created =
            self.send_request("POST", "auth/token/create", Some(&json!({ "policies": [policy], "ttl": "1h" })));
        created.expect("failed to create a token")["auth"]["client_token"]
            .as_str()
            .expect("Vault's response has no `client_token`")
            .to_owned()
    }

    /// Pauses the server with SIGSTOP, so that requests hang.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Resumes the server with SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let process = Pid::from_raw(self.child.id().cast_signed()).expect("invalid process ID");
        kill_process(process, signal).expect("failed to signal the process");
    }
}

impl Drop for VaultServer {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
