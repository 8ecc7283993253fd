//! What Kubernetes gives to a pod so that it can ask the API server: an address, a CA, and a token that is renewed in its file.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use carrack_authority::x509::pem::PEM_BYTES_MAX;
use carrack_base::{input_file::read_text, jwt::token::UnverifiedToken, log};
use zeroize::Zeroizing;

use super::{TOKEN_BYTES_MAX, Trouble, settings::base_url};

/// Where every pod has its token and the cluster's CA, unless it has opted out.
const DIRECTORY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The pod in which this server runs, if it does.
pub struct Pod {
    /// The API server's host and port.
    address: Option<(String, String)>,
    directory: PathBuf,
}

impl Pod {
    /// As the process finds itself.
    pub fn of_process() -> Self {
        let variable = |name| std::env::var(name).ok().filter(|text| !text.is_empty());
        let address = variable("KUBERNETES_SERVICE_HOST").zip(variable("KUBERNETES_SERVICE_PORT"));
        Self { address, directory: DIRECTORY.into() }
    }

    /// Whether it is one.
    pub const fn is_there(&self) -> bool {
        self.address.is_some()
    }

    /// The API server.
    pub(super) fn url(&self) -> Result<String, Trouble> {
        let why = "it has no Host, and this server runs in no pod that would tell it";
        let (host, port) = self.address.as_ref().ok_or_else(|| Trouble::Away(why.into()))?;
        let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        base_url(&format!("{host}:{port}")).map_err(Trouble::Away)
    }

    /// The cluster's CA; `None`: the pod has no file with it.
    pub(super) async fn ca(&self) -> Result<Option<String>, Trouble> {
        let path = self.directory.join("ca.crt");
        match read_text(&path, PEM_BYTES_MAX).await {
            Ok(text) => Ok(Some(text.to_string())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Trouble::Away(format!("its CA in {} cannot be read: {error}", path.display()))),
        }
    }

    /// The pod's own token, as it is now.
    pub(super) async fn token(&self) -> Result<Zeroizing<String>, Trouble> {
        read_token(&self.directory.join("token")).await
    }

    #[cfg(test)]
    pub(super) fn at(address: Option<(&str, &str)>, directory: &Path) -> Self {
        let address = address.map(|(host, port)| (host.to_owned(), port.to_owned()));
        Self { address, directory: directory.into() }
    }
}

/// A reviewer's token in a file. Whatever else is in it goes nowhere: the API server is somebody's choice who may not read this machine's
/// files.
pub(super) async fn read_token(path: &Path) -> Result<Zeroizing<String>, Trouble> {
    let failed = |why: &str| {
        // Where files are is not for whoever logs in.
        log::warn!(path = %path.display(), why, "a reviewer's token cannot be read");
        Trouble::Reviewer("its file on this server cannot be read, or holds no JWT: the server's log says why".into())
    };
    let text = read_text(path, TOKEN_BYTES_MAX).await.map_err(|error| failed(&error.to_string()))?;
    let token = Zeroizing::new(text.trim().to_owned());
    if UnverifiedToken::parse(&token).is_err() {
        return Err(failed("it holds no JWT"));
    }
    Ok(token)
}
