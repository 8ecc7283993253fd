//! The flags with which a workload logs in.

use std::path::PathBuf;

use carrack_client::acl::LoginRequest;
use clap::Args;

use crate::{error::CliError, files};

/// The credentials that a workload presents to log in: an auth method and a bearer token.
#[derive(Clone, Debug, Args)]
pub struct LoginCredentialArgs {
    /// Name of the auth method
    #[arg(long, value_name = "NAME")]
    pub method: String,
    /// File with the workload's bearer token, a JWT signed by its platform
    #[arg(long, value_name = "FILE", default_value = SERVICE_ACCOUNT_TOKEN)]
    pub bearer_token_file: PathBuf,
}

/// The path at which Kubernetes mounts a pod's service account token.
pub const SERVICE_ACCOUNT_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

impl LoginCredentialArgs {
    pub fn body(&self) -> Result<LoginRequest, CliError> {
        let bearer_token = Some(files::text(&self.bearer_token_file)?.trim().to_owned().into());
        Ok(LoginRequest { auth_method: Some(self.method.clone()), bearer_token, ..LoginRequest::default() })
    }
}
