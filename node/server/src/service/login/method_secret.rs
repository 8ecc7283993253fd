//! The sealed secret in an auth method's settings: a Kubernetes reviewer token or an OIDC client secret. Both are read,
//! resealed, backed up and restored in the same way.

use carrack_authority::{
    State,
    access::login::{AuthMethod, KUBERNETES, OIDC},
};
use carrack_base::log;
use carrack_integrations::auth::{kubernetes, oidc};
use carrack_keys::{sealed_text::SealedText, server_keys::MethodSecrets};
use carrack_ports::error_chain::format_chain;
use zeroize::Zeroizing;

/// An auth method that has a sealed secret.
pub struct MethodSecret {
    pub method: AuthMethod,
    pub sealed: SealedText,
    settings: SecretSettings,
}

enum SecretSettings {
    Kubernetes(Box<kubernetes::settings::Settings>),
    Oidc(Box<oidc::Settings>),
}

impl MethodSecret {
    /// Returns `None` if the auth method has no secret, or has unreadable settings, which each login reports.
    pub fn from_method(method: &AuthMethod) -> Option<Self> {
        let (sealed, settings) = match &*method.kind {
            KUBERNETES => {
                let settings = kubernetes::settings::Settings::from_stored(&method.config).ok()?;
                (settings.token.clone()?, SecretSettings::Kubernetes(Box::new(settings)))
            }
            OIDC => {
                let settings = oidc::Settings::from_stored(&method.config).ok()?;
                (settings.secret.clone()?, SecretSettings::Oidc(Box::new(settings)))
            }
            _ => return None,
        };

        Some(Self { method: method.clone(), sealed, settings })
    }

    /// Returns the secrets of all auth methods, ordered by the method's name.
    pub fn all(state: &State) -> impl Iterator<Item = Self> {
        state.access().logins().methods().filter_map(|method| Self::from_method(method))
    }

    /// Returns the term for the secret in messages.
    pub const fn noun(&self) -> &'static str {
        match self.settings {
            SecretSettings::Kubernetes(_) => "reviewer token",
            SecretSettings::Oidc(_) => "client secret",
        }
    }

    /// Returns the name of the setting that holds the secret.
    pub const fn setting(&self) -> &'static str {
        match self.settings {
            SecretSettings::Kubernetes(_) => "ServiceAccountJWT",
            SecretSettings::Oidc(_) => oidc::CLIENT_SECRET,
        }
    }

    /// Returns a phrase that names the secret and its auth method.
    pub fn describe(&self) -> String {
        format!("the {} of the auth method `{}`", self.noun(), self.method.name)
    }

    /// Decrypts the secret. Logs the error and returns `None` if this server cannot.
    pub fn unseal(&self, keys: &MethodSecrets) -> Option<Zeroizing<String>> {
        let unsealed = keys.unseal_text(&self.sealed);
        if let Err(error) = &unsealed {
            let method = self.method.name.as_str();
            log::warn!(method, error = %format_chain(error), "cannot decrypt the {}", self.noun());
        }
        unsealed.ok()
    }

    /// Returns whether both auth methods send their secret to the same party.
    pub fn has_same_destination(&self, other: &Self) -> bool {
        match (&self.settings, &other.settings) {
            (SecretSettings::Kubernetes(own), SecretSettings::Kubernetes(other)) => {
                own.host == other.host && own.ca == other.ca
            }
            (SecretSettings::Oidc(own), SecretSettings::Oidc(other)) => own.has_same_client(other),
            _ => false,
        }
    }

    /// Returns the auth method with another ciphertext.
    pub fn method_with(&self, sealed: SealedText) -> serde_json::Result<AuthMethod> {
        let config = match &self.settings {
            SecretSettings::Kubernetes(settings) => {
                let mut settings = settings.clone();
                settings.token = Some(sealed);
                serde_json::to_string(&settings)?
            }
            SecretSettings::Oidc(settings) => {
                let mut settings = settings.clone();
                settings.secret = Some(sealed);
                settings.to_stored()
            }
        };

        Ok(AuthMethod { config, ..self.method.clone() })
    }
}
