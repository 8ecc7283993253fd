//! Decides whether a command sends the token that `carrack login --oidc` has saved.

use std::collections::BTreeMap;

use carrack_base::address::Address;
use carrack_client::endpoints::LIST_OIDC_METHODS;

use super::{
    Client,
    login_file::{LoginFile, SavedLogin},
};
use crate::{
    error::{CliError, TokenSource},
    output::Output,
};

/// Whether a saved login can be sent to its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginStatus {
    Usable,
    Expired,
    /// The address is on loopback, and no longer leads to the datacenter that created the token.
    OtherDatacenter,
}

impl Client {
    /// Adds the token of the saved login, unless a flag or variable has supplied one.
    pub async fn with_saved_login(
        self,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Result<Self, CliError> {
        let Some((_, login)) = self.find_saved_login(environment, output) else { return Ok(self) };

        let reason = match self.check_login(&login).await? {
            LoginStatus::Usable => return Ok(self.with_login(&login)),
            LoginStatus::Expired => format!("it expired {}", login.expiration_time),
            LoginStatus::OtherDatacenter => {
                format!(
                    "the address no longer leads to {} in the trust domain {}",
                    login.datacenter, login.trust_domain
                )
            }
        };

        // Without a token, many lists are empty instead of denied.
        output.note(&format!("not using the saved login for {}: {reason}", self.address()));
        Ok(Self { token_source: TokenSource::UnusableLogin, ..self })
    }

    /// Returns the saved login for this client's address, unless a flag or variable has supplied a token.
    pub fn find_saved_login(
        &self,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Option<(LoginFile, SavedLogin)> {
        let file = LoginFile::from_environment(environment).filter(|_| !self.has_token())?;
        let login = file.find(self.address(), output)?;
        Some((file, login))
    }

    pub fn with_login(&self, login: &SavedLogin) -> Self {
        Self { token_source: TokenSource::SavedLogin, ..self.with_token(login.secret_id.expose().into()) }
    }

    /// A loopback address may be a tunnel, whose destination can change. The comparison prevents accidents, but does
    /// not authenticate the server.
    pub async fn check_login(&self, login: &SavedLogin) -> Result<LoginStatus, CliError> {
        if login.is_expired() {
            return Ok(LoginStatus::Expired);
        }

        let host_and_port = self.address().rsplit('/').next().unwrap_or_default();
        if !Address::split(host_and_port).is_loopback() {
            return Ok(LoginStatus::Usable);
        }

        match self.for_sign_in().send(LIST_OIDC_METHODS.request()).await {
            Ok(server) if server.datacenter == login.datacenter && server.trust_domain == login.trust_domain => {
                Ok(LoginStatus::Usable)
            }
            Err(error) if error.is_outage() => Err(error),
            // Consul lacks the route.
            Ok(_) | Err(_) => Ok(LoginStatus::OtherDatacenter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::connection::Connection;

    #[test]
    fn a_client_for_another_address_drops_the_saved_login() {
        let connection = Connection { address: "http://127.0.0.1:1".into(), ..Connection::default() };
        let explicit = Client::new(connection).unwrap().with_token("secret".into());
        let saved = Client { token_source: TokenSource::SavedLogin, ..explicit.clone() };

        assert!(explicit.with_address("http://127.0.0.1:2".into()).unwrap().has_token());
        assert!(!saved.with_address("http://127.0.0.1:2".into()).unwrap().has_token());
    }
}
