//! `carrack inject`, which adds the sidecars to Kubernetes manifests without contacting a server or a cluster.

use std::path::PathBuf;

use carrack_base::input_file;
use carrack_cli::{error::CliError, files, output::Output};
use carrack_inject::{
    DEFAULT_AUTH_METHOD, DEFAULT_SERVER_URL, DEFAULT_SERVICE_NAME, DEFAULT_TOKEN_AUDIENCE, Settings, SettingsInput,
    manifest::{self, INPUT_BYTES_MAX},
};
use clap::Args;

/// Arguments of `carrack inject`.
#[derive(Args)]
pub struct InjectArgs {
    /// YAML or JSON file of Kubernetes objects, or - for standard input
    file: PathBuf,
    /// carrack's container image, for both sidecars
    #[arg(long)]
    image: String,
    /// Pull policy of the image: Always, IfNotPresent or Never
    #[arg(long, value_name = "POLICY")]
    image_pull_policy: Option<String>,
    /// HTTPS URL at which pods reach the servers
    #[arg(long, value_name = "URL", default_value = DEFAULT_SERVER_URL)]
    server_url: String,
    /// CA certificates that pods trust for that URL [default: the ConfigMap carrack-server-ca]
    #[arg(long, value_name = "FILE")]
    server_ca_file: Option<PathBuf>,
    /// Kubernetes auth method with which pods log in
    #[arg(long, value_name = "NAME", default_value = DEFAULT_AUTH_METHOD)]
    auth_method: String,
    /// Audience of the agent's token, as in the servers' inject.token_audience; empty for the Kubernetes API's
    #[arg(long, value_name = "AUDIENCE", default_value = DEFAULT_TOKEN_AUDIENCE)]
    token_audience: String,
    /// Form of the service names that the auth method's binding rule grants
    #[arg(long, value_name = "PATTERN", default_value = DEFAULT_SERVICE_NAME)]
    service_name: String,
    /// CPU request of each sidecar, such as 10m
    #[arg(long, value_name = "QUANTITY")]
    cpu_request: Option<String>,
    /// CPU limit of each sidecar
    #[arg(long, value_name = "QUANTITY")]
    cpu_limit: Option<String>,
    /// Memory request of each sidecar, such as 32Mi
    #[arg(long, value_name = "QUANTITY")]
    memory_request: Option<String>,
    /// Memory limit of each sidecar
    #[arg(long, value_name = "QUANTITY")]
    memory_limit: Option<String>,
}

impl InjectArgs {
    /// Prints nothing after an error, so that a pipeline never applies part of a manifest.
    pub(super) fn run(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        let settings = self.settings()?;
        let text = files::read_with(&self.file, INPUT_BYTES_MAX, |source| {
            input_file::decode(&input_file::read_bytes_from(source, INPUT_BYTES_MAX)?)
        })?;

        let refused =
            |source| CliError::failed(format!("cannot inject the sidecars into {}", self.input_name()), source);
        let manifest = manifest::inject(&text, &settings).map_err(refused)?;

        for warning in &manifest.warnings {
            output.warning(warning);
        }
        output.text(&manifest.yaml)?;
        output.flush()
    }

    fn settings(&self) -> Result<Settings, CliError> {
        let input = SettingsInput {
            image: self.image.clone(),
            image_pull_policy: self.image_pull_policy.clone(),
            server_url: Some(self.server_url.clone()),
            auth_method: Some(self.auth_method.clone()),
            token_audience: Some(self.token_audience.clone()),
            service_name: Some(self.service_name.clone()),
            cpu_request: self.cpu_request.clone(),
            cpu_limit: self.cpu_limit.clone(),
            memory_request: self.memory_request.clone(),
            memory_limit: self.memory_limit.clone(),
            ca_pem: self.server_ca_file.as_deref().map(files::certificates).transpose()?,
        };

        Settings::try_from(input).map_err(|error| {
            let flag = match error.setting {
                "ca_pem" => "server-ca-file".into(),
                setting => setting.replace('_', "-"),
            };
            CliError::usage(error.to_string(), format!("correct --{flag}"))
        })
    }

    fn input_name(&self) -> String {
        match self.file.to_str() {
            Some(files::STANDARD_INPUT) => "standard input".into(),
            _ => self.file.display().to_string(),
        }
    }
}
