//! Runs npm's `oidc-provider`, with its development pages for login and consent.

use std::path::Path;

use serde_json::{Value, json};

use super::{CLIENT_ID, CLIENT_SECRET, auth_method};
use crate::{foreign::Node, http::Http, ports::free_address, processes::ServerProcesses};

/// A running `oidc-provider`, which is killed on drop. The account `NAME` accepts any password, and has the email
/// address `NAME@example.com`.
pub struct NpmProvider {
    /// The issuer, which is also the discovery URL. Its host is `localhost`, a different site than `127.0.0.1`.
    pub issuer: String,
    redirect_uri: String,
    _process: ServerProcesses,
}

impl NpmProvider {
    /// Starts the provider, and waits until it responds. `groups` maps each account's name to a list of groups.
    pub fn start(node: &Node, redirect_uri: &str, groups: &Value) -> anyhow::Result<Self> {
        let address = free_address();
        let issuer = format!("http://localhost:{}", address.port());
        let setup = json!({
            "directory": node.directory(),
            "issuer": issuer,
            "client": { "client_id": CLIENT_ID, "client_secret": CLIENT_SECRET, "redirect_uris": [redirect_uri] },
            "groups": groups,
        });

        let mut process = ServerProcesses::new()?;
        process.spawn(Path::new("node"), &["-e", include_str!("npm.js"), "--", &setup.to_string()])?;

        let client = Http::new(address);
        process.retry(|| client.read("/.well-known/openid-configuration").map_err(anyhow::Error::msg))?;
        Ok(Self { issuer, redirect_uri: redirect_uri.to_owned(), _process: process })
    }

    /// Returns an [`auth_method`] for this provider.
    pub fn method(&self, name: &str) -> Value {
        auth_method(name, &self.issuer, &[&self.redirect_uri])
    }
}
