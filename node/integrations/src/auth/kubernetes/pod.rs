//! The in-cluster configuration that Kubernetes gives a pod: the API server's address, its CA, and a token file that is
//! renewed automatically.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use carrack_authority::x509::pem::PEM_BYTES_MAX;
use carrack_base::{
    input_file::read_text,
    jwt::{platform_token::TOKEN_BYTES_MAX, token::UnverifiedToken},
    log,
};
use zeroize::Zeroizing;

use super::{KubernetesError, settings::base_url};

/// The directory with the service account token and the cluster's CA, unless the pod has opted out of mounting it.
const DIRECTORY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The in-cluster configuration of this server's pod, if the server runs in one.
pub struct Pod {
    /// The API server's host and port.
    address: Option<(String, String)>,
    directory: PathBuf,
}

impl Pod {
    /// Reads the in-cluster configuration from the environment of this process.
    pub fn from_env() -> Self {
        let variable = |name| std::env::var(name).ok().filter(|text| !text.is_empty());
        let address = variable("KUBERNETES_SERVICE_HOST").zip(variable("KUBERNETES_SERVICE_PORT"));
        Self { address, directory: DIRECTORY.into() }
    }

    /// Returns whether this server runs in a pod.
    pub const fn is_in_cluster(&self) -> bool {
        self.address.is_some()
    }

    /// Returns the in-cluster URL of the API server.
    pub(super) fn url(&self) -> Result<String, KubernetesError> {
        let reason = "Host is not set, and this server does not run in a Kubernetes pod";
        let (host, port) = self.address.as_ref().ok_or_else(|| KubernetesError::Unavailable(reason.into()))?;

        let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        base_url(&format!("{host}:{port}")).map_err(|error| KubernetesError::Unavailable(error.to_string()))
    }

    /// Reads the cluster's CA. Returns `None` if the pod has no CA file.
    pub(super) async fn ca(&self) -> Result<Option<String>, KubernetesError> {
        let path = self.directory.join("ca.crt");
        match read_text(&path, PEM_BYTES_MAX).await {
            Ok(text) => Ok(Some(text.to_string())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(KubernetesError::Unavailable(format!(
                "the cluster's CA in {} cannot be read: {error}",
                path.display()
            ))),
        }
    }

    /// Reads the name of the pod's Kubernetes namespace.
    pub(super) async fn namespace(&self) -> Result<String, KubernetesError> {
        let path = self.directory.join("namespace");
        let unreadable = |error| KubernetesError::Unavailable(format!("cannot read {}: {error}", path.display()));
        Ok(read_text(&path, TOKEN_BYTES_MAX).await.map_err(unreadable)?.trim().to_owned())
    }

    /// Reads the pod's current service account token.
    pub(super) async fn token(&self) -> Result<Zeroizing<String>, KubernetesError> {
        read_token(&self.directory.join("token")).await
    }

    #[cfg(test)]
    pub(super) fn at(address: Option<(&str, &str)>, directory: &Path) -> Self {
        let address = address.map(|(host, port)| (host.to_owned(), port.to_owned()));
        Self { address, directory: directory.into() }
    }
}

/// Reads a reviewer token from a file. Content that is not a JWT is never sent: the user who chooses the API server is
/// not necessarily allowed to read this machine's files.
pub(super) async fn read_token(path: &Path) -> Result<Zeroizing<String>, KubernetesError> {
    let failed = |reason: &str| {
        // Do not disclose file paths to clients that log in.
        log::warn!(path = %path.display(), why = reason, "the reviewer token file cannot be read");
        KubernetesError::ReviewerToken(
            "the token file on this server cannot be read or does not contain a JWT; see the server's log for details"
                .into(),
        )
    };

    let text = read_text(path, TOKEN_BYTES_MAX).await.map_err(|error| failed(&error.to_string()))?;
    let token = Zeroizing::new(text.trim().to_owned());
    if UnverifiedToken::parse(&token).is_err() {
        return Err(failed("the file does not contain a JWT"));
    }

    Ok(token)
}
