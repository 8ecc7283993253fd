//! The settings of the Vault or OpenBao provider: those of Consul, plus `TokenFile`.

use std::{collections::BTreeMap, net::IpAddr, str::FromStr};

use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::provider::secret::Secret;

/// The path of a pod's service account token.
const POD_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";
/// Auth method parameters that name a file, each paired with the login parameter that the file contains.
const FILE_PARAMETERS: [(&str, &str); 4] =
    [("token_path", "jwt"), ("path", "jwt"), ("role_id_file_path", "role_id"), ("secret_id_file_path", "secret_id")];
/// Vault auth methods whose login parameters are all in the request body.
const METHODS: [&str; 4] = ["kubernetes", "approle", "jwt", "cert"];
/// Vault auth methods that take the username in the URL path.
const USERNAME_METHODS: [&str; 3] = ["userpass", "ldap", "okta"];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VaultSettings {
    /// `Address`: the URL of the Vault server.
    pub address: String,
    /// `Namespace`: the Vault namespace of the token, and of the roots unless `RootPKINamespace` is set.
    pub namespace: String,
    /// `RootPKINamespace`: the Vault namespace of the PKI mount, if it differs from the token's.
    pub root_namespace: Option<String>,
    /// `RootPKIPath`: the path of the PKI mount that holds the roots.
    pub root_path: String,
    pub login: Login,
    /// `CAFile`: a file with the CA certificates that verify Vault's TLS certificate.
    pub ca_file: Option<String>,
    /// `CAPath`: a directory with the CA certificates that verify Vault's TLS certificate.
    pub ca_path: Option<String>,
    /// `CertFile`: a file with the client certificate for mTLS to Vault.
    pub cert_file: Option<String>,
    /// `KeyFile`: a file with the private key of the client certificate.
    pub key_file: Option<String>,
    /// `TLSServerName`: the name to expect in Vault's TLS certificate, instead of the host in `Address`.
    pub tls_server_name: Option<String>,
}

/// The way a server authenticates to Vault.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Login {
    /// No credentials were provided.
    #[default]
    Unset,
    /// `Token`: a Vault token that is stored in the settings.
    Token(Secret),
    /// `TokenFile`: a file that each server reads whenever it needs the token. The process that writes the file must
    /// renew the token.
    TokenFile(String),
    /// `AuthMethod`: the server logs in through a Vault auth method to get a token.
    Method {
        /// `Type`: the type of the Vault auth method.
        kind: String,
        /// `MountPath`: the path at which the auth method is mounted in Vault.
        mount: String,
        /// `Params`: the auth method's login parameters.
        parameters: BTreeMap<String, Secret>,
    },
}

/// A login request for a Vault auth method.
pub(super) struct MethodLogin<'a> {
    /// The path of the login endpoint.
    pub(super) path: String,
    /// Parameters with literal values.
    pub(super) literals: BTreeMap<&'a str, &'a str>,
    /// Parameters whose values are read from files, with the path of each file.
    pub(super) in_files: BTreeMap<&'a str, &'a str>,
}

/// The reason why the Vault settings are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VaultSettingsError {
    #[error(
        "Address is not a valid URL ({error}); expected the URL of the Vault server, such as \
         https://vault.internal:8200"
    )]
    InvalidAddress { error: <Url as FromStr>::Err },
    #[error(
        "Address must begin with https://, because plain HTTP would expose the token on the network; http:// is only \
         allowed for a Vault agent on the same machine"
    )]
    InsecureAddress,
    #[error(
        "Address must not contain a path, query or credentials; expected a URL such as https://vault.internal:8200"
    )]
    AddressHasExtraParts,
    #[error("{setting} is not a valid Vault path; write it as `vault secrets list` shows it, such as connect-root")]
    InvalidPath { setting: &'static str },
    #[error("CertFile and KeyFile must be set together, but one of them is missing")]
    IncompleteClientCertificate,
    #[error(
        "Token, TokenFile and AuthMethod are all missing; set one of them (stored credentials are not reused when the \
         Address, a path or the CA changes)"
    )]
    MissingCredentials,
    #[error("AuthMethod `cert` needs CertFile and KeyFile")]
    MissingClientCertificate,
    #[error("the Type of AuthMethod is not supported; use one of {}", supported_methods().join(", "))]
    UnsupportedMethod,
    #[error("AuthMethod `{kind}` needs `{missing}` in its Params")]
    MissingParameter { kind: String, missing: &'static str },
}

impl VaultSettings {
    /// Returns the Vault address and the mount path.
    pub fn location(&self) -> String {
        let namespace = self.root_namespace();
        let path =
            if namespace.is_empty() { self.root_path.clone() } else { format!("{namespace}/{}", self.root_path) };
        format!("{} {path}", self.address)
    }

    /// Returns the Vault namespace of the roots.
    pub fn root_namespace(&self) -> &str {
        self.root_namespace.as_deref().unwrap_or(&self.namespace)
    }

    /// Restores the stored Vault credentials if the new settings omit them and are otherwise identical.
    pub(crate) fn with_secrets_of(mut self, stored: &Self) -> Self {
        let is_same_but_for_login = Self { login: stored.login.clone(), ..self.clone() } == *stored;
        let omits_credentials = match (&self.login, &stored.login) {
            (Login::Unset, _) => true,
            (
                Login::Method { kind, mount, parameters },
                Login::Method { kind: stored_kind, mount: stored_mount, parameters: stored_parameters },
            ) => {
                kind == stored_kind
                    && mount == stored_mount
                    && parameters.iter().all(|(name, value)| stored_parameters.get(name) == Some(value))
            }
            _ => false,
        };

        if is_same_but_for_login && omits_credentials {
            self.login = stored.login.clone();
        }
        self
    }

    pub(crate) fn check(&self) -> Result<(), VaultSettingsError> {
        let url = Url::parse(&self.address).map_err(|error| VaultSettingsError::InvalidAddress { error })?;

        let host = url.host_str().map(|host| host.trim_matches(['[', ']']));
        let is_loopback = host.is_some_and(|host| {
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        });
        if url.scheme() != "https" && !(url.scheme() == "http" && is_loopback) {
            return Err(VaultSettingsError::InsecureAddress);
        }
        if url.path() != "/" || url.query().is_some() || !url.username().is_empty() || url.password().is_some() {
            return Err(VaultSettingsError::AddressHasExtraParts);
        }

        check_path("RootPKIPath", &self.root_path)?;
        if self.cert_file.is_some() != self.key_file.is_some() {
            return Err(VaultSettingsError::IncompleteClientCertificate);
        }

        match &self.login {
            Login::Unset => Err(VaultSettingsError::MissingCredentials),
            Login::Token(_) | Login::TokenFile(_) => Ok(()),
            Login::Method { kind, mount, .. } => {
                check_path("MountPath of AuthMethod", mount)?;
                if kind == "cert" && self.cert_file.is_none() {
                    return Err(VaultSettingsError::MissingClientCertificate);
                }

                if !supported_methods().contains(&kind.as_str()) {
                    return Err(VaultSettingsError::UnsupportedMethod);
                }
                self.login.method().map(drop)
            }
        }
    }
}

impl Login {
    /// Builds the login request for the auth method. Returns `None` if no auth method is configured.
    pub(super) fn method(&self) -> Result<Option<MethodLogin<'_>>, VaultSettingsError> {
        let Self::Method { kind, mount, parameters } = self else { return Ok(None) };

        let mut login =
            MethodLogin { path: format!("auth/{mount}/login"), literals: BTreeMap::new(), in_files: BTreeMap::new() };
        for (name, value) in parameters {
            match FILE_PARAMETERS.iter().find(|(file, _)| file == name) {
                Some((_, parameter)) => login.in_files.insert(parameter, value.expose()),
                None => login.literals.insert(name, value.expose()),
            };
        }
        if kind == "kubernetes" && !login.literals.contains_key("jwt") {
            login.in_files.entry("jwt").or_insert(POD_TOKEN);
        }

        let required: &[&str] = match kind.as_str() {
            "kubernetes" => &["role"],
            "approle" => &["role_id"],
            "jwt" => &["role", "jwt"],
            kind if USERNAME_METHODS.contains(&kind) => &["username", "password"],
            _ => &[],
        };
        if let Some(&missing) =
            required.iter().find(|name| !login.literals.contains_key(**name) && !login.in_files.contains_key(**name))
        {
            return Err(VaultSettingsError::MissingParameter { kind: kind.clone(), missing });
        }

        if USERNAME_METHODS.contains(&kind.as_str()) {
            let user = login.literals.remove("username").unwrap_or_default();
            check_path("username of AuthMethod", user)?;
            login.path = format!("auth/{mount}/login/{user}");
        }
        Ok(Some(login))
    }
}

fn supported_methods() -> Vec<&'static str> {
    METHODS.into_iter().chain(USERNAME_METHODS).collect()
}

/// Validates a Vault path, which is inserted into URLs without escaping.
pub(super) fn check_path(setting: &'static str, path: &str) -> Result<(), VaultSettingsError> {
    let is_valid_segment = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment.chars().all(|character| character.is_ascii_alphanumeric() || "-_.@".contains(character))
    };
    if path.len() <= 256 && path.split('/').all(is_valid_segment) {
        return Ok(());
    }
    Err(VaultSettingsError::InvalidPath { setting })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(login: Login) -> VaultSettings {
        let address = "https://vault:8200".into();
        let root_path = "connect-root".into();
        VaultSettings { address, root_path, login, ..VaultSettings::default() }
    }

    fn method(kind: &str, parameters: &[(&str, &str)]) -> Login {
        let parameters = parameters.iter().map(|(name, value)| ((*name).into(), Secret::from((*value).to_owned())));
        Login::Method { kind: kind.into(), mount: kind.into(), parameters: parameters.collect() }
    }

    #[test]
    fn invalid_settings_are_rejected_without_contacting_vault() {
        let token = || Login::Token("hvs.1".to_owned().into());
        assert_eq!(settings(token()).check(), Ok(()));

        let error_after = |change: fn(&mut VaultSettings)| {
            let mut settings = settings(token());
            change(&mut settings);
            settings.check().unwrap_err().to_string()
        };
        for (error, expected) in [
            (error_after(|settings| settings.address = "http://vault:8200".into()), "https://"),
            (error_after(|settings| settings.address = "https://vault:8200/ui".into()), "must not contain a path"),
            (error_after(|settings| settings.address = "vault".into()), "not a valid URL"),
            (error_after(|settings| settings.root_path = "../sys".into()), "not a valid Vault path"),
            (error_after(|settings| settings.root_path = String::new()), "not a valid Vault path"),
            (error_after(|settings| settings.cert_file = Some("a".into())), "KeyFile"),
            (error_after(|settings| settings.login = Login::Unset), "TokenFile"),
            (error_after(|settings| settings.login = method("aws", &[])), "kubernetes"),
            (error_after(|settings| settings.login = method("approle", &[])), "role_id"),
            (error_after(|settings| settings.login = method("cert", &[])), "CertFile"),
        ] {
            assert!(error.contains(expected), "{error}");
        }

        assert_eq!(VaultSettings { address: "http://127.0.0.1:8200".into(), ..settings(token()) }.check(), Ok(()));
    }

    #[test]
    fn settings_written_back_without_secrets_keep_the_stored_secrets() {
        let stored = settings(method("approle", &[("role_id", "a"), ("secret_id", "b")]));
        let read = settings(method("approle", &[("role_id", "a")]));
        assert_eq!(read.clone().with_secrets_of(&stored), stored);
        assert_eq!(settings(Login::Unset).with_secrets_of(&stored), stored);

        // A stored secret is never sent to a different Vault server.
        let elsewhere = VaultSettings { address: "https://other:8200".into(), ..read };
        assert_eq!(elsewhere.clone().with_secrets_of(&stored), elsewhere);
    }

    #[test]
    fn login_parameters_come_from_settings_and_files() {
        let login = method("kubernetes", &[("role", "carrack")]);
        let login = login.method().unwrap().unwrap();
        assert_eq!((login.path.as_str(), login.in_files.get("jwt")), ("auth/kubernetes/login", Some(&POD_TOKEN)));

        let login = method("userpass", &[("username", "ca"), ("password", "p")]);
        let login = login.method().unwrap().unwrap();
        assert_eq!(login.path, "auth/userpass/login/ca");
        assert_eq!(login.literals, BTreeMap::from([("password", "p")]));
    }
}
