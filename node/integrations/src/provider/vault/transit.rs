//! A wrapping key in the transit secrets engine of Vault or OpenBao.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use carrack_base::{config::key_encryption::WrappingKey, input_file::trim_trailing_blank_lines, log};
use futures::future::{BoxFuture, FutureExt};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::{
    connection::{Connection, VaultError, read},
    lockout::LockoutGuard,
    session::Session,
    settings::{Login, VaultSettings, VaultSettingsError, check_path},
};
use crate::key_wrapping::{KeyExposure, KeyWrapper, WrapError, Wrapped};

/// Phrases in Vault's errors which mean that the key cannot decrypt the ciphertext. Any other error may be transient.
const WRONG_KEY: [&str; 3] = ["message authentication failed", "invalid ciphertext", "key not found"];

/// The reason why the attributes of a transit key are invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransitSettingsError {
    #[error("set either TokenFile or AuthMethod")]
    NotExactlyOneLogin,
    #[error("AuthMethod={kind} requires {missing}")]
    MissingAttribute { kind: String, missing: &'static str },
    #[error(transparent)]
    Vault(#[from] VaultSettingsError),
}

pub(crate) struct TransitWrapper {
    /// The settings without the password. `root_path` is the path of the transit mount.
    settings: VaultSettings,
    key_name: String,
    password_file: Option<String>,
    lockout: Arc<LockoutGuard>,
    exposure: KeyExposure,
}

impl TransitWrapper {
    pub(crate) fn new(key: &WrappingKey) -> Result<Self, TransitSettingsError> {
        let get = |name| key.attribute(name).map(str::to_owned);
        let settings = VaultSettings {
            address: get("Address").unwrap_or_default(),
            namespace: get("Namespace").unwrap_or_default(),
            root_namespace: None,
            root_path: get("TransitPath").map_or_else(|| "transit".into(), |path| path.trim_matches('/').into()),
            login: login(key)?,
            ca_file: get("CAFile"),
            ca_path: get("CAPath"),
            cert_file: get("CertFile"),
            key_file: get("KeyFile"),
            tls_server_name: get("TLSServerName"),
        };
        let key_name = get("KeyName").unwrap_or_default();

        check_path("TransitPath", &settings.root_path)?;
        check_path("KeyName", &key_name)?;
        settings.check()?;

        Ok(Self {
            settings,
            key_name,
            password_file: get("PasswordFile"),
            lockout: Arc::default(),
            exposure: KeyExposure::default(),
        })
    }

    /// Logs in, sends one request to the key, and returns the `data` of the response.
    async fn call(&self, operation: &str, body: &Value) -> Result<Value, VaultError> {
        let mut settings = self.settings.clone();
        if let (Login::Method { parameters, .. }, Some(path)) = (&mut settings.login, &self.password_file) {
            let password = read(path.as_ref()).await?;
            parameters.insert("password".into(), trim_trailing_blank_lines(&password).to_owned().into());
        }

        let settings = Arc::new(settings);
        let connection = Arc::new(Connection::new(settings.clone()));
        let session = Session::new(settings, connection, self.lockout.clone());
        let token = session.token().await?;

        let path = format!("{}/{operation}/{}", self.settings.root_path, self.key_name);
        let response = session.request(&path, Some(&token), Some(body)).await;
        self.log_out(&session).await;

        Ok(response?["data"].take())
    }

    async fn log_out(&self, session: &Session) {
        match session.log_out().await {
            // An invalid token has already expired.
            Ok(()) | Err(VaultError::Unauthenticated { .. }) => self.exposure.set(None),
            Err(VaultError::Forbidden { .. }) => self.exposure.set(Some(format!(
                "each check of {} leaves a valid token in Vault, because the server may not revoke it; grant `update` \
                 on auth/token/revoke-self in the Vault policy",
                self.location()
            ))),
            Err(error) => log::warn!(%error, "cannot revoke a Vault token, which stays valid until it expires"),
        }
    }

    fn location(&self) -> String {
        format!("the transit key `{}` at {}", self.key_name, self.settings.location())
    }

    fn failed(&self, error: &VaultError) -> WrapError {
        let location = self.location();
        let mount = &self.settings.root_path;
        let name = &self.key_name;

        match error {
            VaultError::Refused { reason, .. } if WRONG_KEY.iter().any(|phrase| reason.contains(phrase)) => {
                WrapError::Refused(format!("{location} is missing or is a different key ({reason})"))
            }
            VaultError::Refused { reason, .. } if reason.contains("too old") => WrapError::Unavailable(format!(
                "{location}: {reason}; lower its min_decryption_version until every server has restarted"
            )),
            VaultError::Unauthenticated { operation, reason } => WrapError::Unavailable(format!(
                "{location}: Vault rejected the credentials ({operation}: {reason}); replace them in their file"
            )),
            VaultError::Forbidden { .. } => WrapError::Unavailable(format!(
                "{location}: {error}; check that the token is valid, that the key exists, and that the policy grants \
                 `update` on {mount}/encrypt/{name} and {mount}/decrypt/{name}"
            )),
            _ => WrapError::Unavailable(format!("{location}: {error}")),
        }
    }

    fn invalid_response(&self) -> WrapError {
        WrapError::Unavailable(format!("{}: the response is not that of a transit engine", self.location()))
    }
}

/// Converts the attributes for a login to the settings of the CA provider.
fn login(key: &WrappingKey) -> Result<Login, TransitSettingsError> {
    let kind = match (key.attribute("TokenFile"), key.attribute("AuthMethod")) {
        (Some(path), None) => return Ok(Login::TokenFile(path.into())),
        (None, Some(kind)) => kind,
        _ => return Err(TransitSettingsError::NotExactlyOneLogin),
    };

    let required: &[&str] = match kind {
        "kubernetes" => &["Role"],
        "approle" => &["RoleIDFile"],
        "jwt" => &["Role", "JWTFile"],
        "userpass" | "ldap" | "okta" => &["Username", "PasswordFile"],
        _ => &[],
    };
    if let Some(&missing) = required.iter().find(|name| key.attribute(name).is_none()) {
        return Err(TransitSettingsError::MissingAttribute { kind: kind.into(), missing });
    }

    let names = [
        ("Role", if kind == "cert" { "name" } else { "role" }),
        ("RoleIDFile", "role_id_file_path"),
        ("SecretIDFile", "secret_id_file_path"),
        ("JWTFile", "token_path"),
        ("Username", "username"),
        // Each call replaces this path with the contents of the file.
        ("PasswordFile", "password"),
    ];
    let value = |(attribute, name): (&str, &str)| Some((name.to_owned(), key.attribute(attribute)?.to_owned().into()));
    let parameters: BTreeMap<_, _> = names.into_iter().filter_map(value).collect();
    Ok(Login::Method { kind: kind.into(), mount: key.attribute("MountPath").unwrap_or(kind).into(), parameters })
}

impl KeyWrapper for TransitWrapper {
    fn wrap<'a>(&'a self, data_key: &'a [u8]) -> BoxFuture<'a, Result<Wrapped, WrapError>> {
        async move {
            let body = json!({ "plaintext": BASE64_STANDARD.encode(data_key) });
            let data = self.call("encrypt", &body).await.map_err(|error| self.failed(&error))?;

            // The ciphertext has the form `vault:v1:BASE64`.
            let ciphertext = data["ciphertext"].as_str().unwrap_or_default();
            let version = ciphertext.split(':').nth(1).ok_or_else(|| self.invalid_response())?;
            Ok(Wrapped { wrapping_key: format!("{} ({version})", self.location()), ciphertext: ciphertext.into() })
        }
        .boxed()
    }

    fn unwrap<'a>(&'a self, ciphertext: &'a [u8]) -> BoxFuture<'a, Result<Zeroizing<Vec<u8>>, WrapError>> {
        async move {
            let body = json!({ "ciphertext": String::from_utf8_lossy(ciphertext) });
            let data = self.call("decrypt", &body).await.map_err(|error| self.failed(&error))?;
            let data_key = data["plaintext"].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
            data_key.map(Zeroizing::new).ok_or_else(|| self.invalid_response())
        }
        .boxed()
    }

    fn exposure(&self) -> Option<String> {
        self.exposure.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_cannot_work_are_refused_without_a_request() {
        let parse = |rest: &str| TransitWrapper::new(&format!("vault:KeyName=k,{rest}").parse().unwrap());
        for (rest, reason) in [
            ("Address=http://vault:8200,TokenFile=/t", "must begin with https://"),
            ("Address=https://vault", "either TokenFile or AuthMethod"),
            ("Address=https://vault,TokenFile=/t,AuthMethod=cert", "either TokenFile or AuthMethod"),
            ("Address=https://vault,TokenFile=/t,TransitPath=../sys", "TransitPath is not a valid"),
            ("Address=https://vault,AuthMethod=jwt,Role=r", "requires JWTFile"),
            ("Address=https://vault,AuthMethod=aws", "not supported"),
        ] {
            let error = parse(rest).err().unwrap().to_string();
            assert!(error.contains(reason), "{rest}: {error}");
        }

        let wrapper = parse("Address=https://vault,AuthMethod=kubernetes,Role=r,MountPath=k8s").ok().unwrap();
        let login = wrapper.settings.login.method().unwrap().unwrap();
        assert_eq!((login.path.as_str(), login.literals["role"]), ("auth/k8s/login", "r"));
    }
}
