//! `carrack config create-secret`: generates a new datacenter's secrets inside a Kubernetes cluster.

use std::collections::BTreeMap;

use carrack_cli::{
    error::CliError,
    output::{Format, Output},
};
use carrack_integrations::auth::kubernetes::Pod;
use clap::Args;
use serde_json::json;

use super::init::{management_token, random_secret};

/// The arguments of `carrack config create-secret`.
#[derive(Clone, Debug, Args)]
pub struct CreateSecretArgs {
    /// Name of the Secret, in the namespace of the pod that runs this command
    #[arg(value_name = "NAME")]
    name: String,
    /// Omit the management token, because a secondary datacenter uses the primary's
    #[arg(long)]
    secondary: bool,
}

impl CreateSecretArgs {
    pub(super) async fn run(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        let pod = Pod::from_env();
        if !pod.is_in_cluster() {
            let message = "this command runs only in a Kubernetes pod, but KUBERNETES_SERVICE_HOST is not set";
            return Err(CliError::usage(message, "use `carrack config init` to write the secrets to files"));
        }

        // Generating these also seeds the random number generator before the TLS handshake.
        let join_secret = random_secret();
        let token = management_token();
        let mut data = BTreeMap::from([("join-secret", join_secret.trim())]);
        if !self.secondary {
            data.insert("management-token", token.trim());
        }

        let created = pod.create_secret(&self.name, &data).await;
        let is_created = created.map_err(|source| CliError::Setup { what: "the Secret", source: source.into() })?;

        match output.format() {
            Format::Json => output.json(&json!({ "Secret": self.name, "Created": is_created })),
            Format::Table if is_created => output.line(&format!("Created the Secret {}.", self.name)),
            Format::Table => output.line(&format!("The Secret {} already exists; nothing was changed.", self.name)),
        }
    }
}
