//! The encrypted state that a client carries from the start of a sign-in to its end.
//!
//! A server of another release may open it during an upgrade, so its JSON fields keep their names.

use std::{sync::Arc, time::Duration};

use carrack_authority::{State, access::login::AuthMethod, id::Revision, spiffe::Name, time::Timestamp};
use carrack_client::value::Secret;
use carrack_ports::error_chain::format_chain;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

use super::{
    description::{Meta, check_meta},
    email,
    method::find_usable,
    monitoring::MonitoredMethod,
    set_audit_target,
};
use crate::{
    context::ServerContext,
    keys::text::{TextKey, TextNonce},
    service::{ServiceError, Session, login::missing_field},
};

/// The time that a person has to sign in at the provider.
pub(super) const STATE_TTL: Duration = Duration::from_secs(600);

/// The reason why a state cannot finish a sign-in.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum StateError {
    #[error("the State was modified, is from another datacenter, or predates a rotation of the server CA")]
    Unreadable,
    #[error("the sign-in has expired")]
    Expired,
    #[error("the State belongs to another auth method")]
    OtherMethod,
    #[error("the auth method was deleted and created again after the sign-in started")]
    MethodRecreated,
    #[error("the ClientNonce is not the one that started this sign-in")]
    OtherClient,
}

impl From<StateError> for ServiceError {
    fn from(error: StateError) -> Self {
        Self::PermissionDenied(format!("{error}; sign in again"))
    }
}

/// The parameters with which a sign-in started.
#[derive(Serialize, Deserialize)]
pub(super) struct SignInRequest {
    pub method: Name,
    method_created: Revision,
    pub namespace: Option<Name>,
    pub meta: Meta,
    pub expires_at: Timestamp,
}

impl SignInRequest {
    /// Validates the start of a sign-in. Also returns its auth method.
    pub(super) async fn start(
        session: &dyn Session,
        name: &Name,
        namespace: Option<Name>,
        meta: Meta,
    ) -> Result<(Self, MonitoredMethod), ServiceError> {
        set_audit_target(session, name);
        check_meta(&meta)?;

        let view = session.committed_view().await?;
        let method = find_usable(view.state(), name)?;

        let expires_at = session.now().plus(STATE_TTL);
        let request = Self { method: name.clone(), method_created: method.created, namespace, meta, expires_at };
        Ok((request, MonitoredMethod::new(method)?))
    }

    /// Returns the current settings of the auth method. It fails without a leader, so that the provider's single-use
    /// code is not spent on a sign-in that cannot be committed.
    pub(super) async fn resume(&self, session: &dyn Session) -> Result<MonitoredMethod, ServiceError> {
        set_audit_target(session, &self.method);

        let view = session.committed_view().await?;
        let method = self.find_method(view.state())?;

        let mut monitored = MonitoredMethod::new(method)?;
        monitored.settings.has_email_rule =
            email::is_in_rules(&session.server().login, view.state(), method, &monitored.settings);
        Ok(monitored)
    }

    pub(super) fn find_method<'a>(&self, state: &'a State) -> Result<&'a AuthMethod, ServiceError> {
        let method = find_usable(state, &self.method)?;
        if method.created != self.method_created {
            return Err(StateError::MethodRecreated.into());
        }
        Ok(method)
    }
}

/// The part of the state that is specific to the browser flow or the device flow.
pub(super) trait Flow: Serialize + DeserializeOwned {
    /// The associated data, which keeps the state of one flow from being used in the other.
    const KIND: &'static [u8];
    /// Maximum size of the encrypted state.
    const STATE_BYTES_MAX: usize;
}

/// A sign-in that is in progress.
#[derive(Serialize, Deserialize)]
pub(super) struct SignInState<F> {
    pub request: SignInRequest,
    pub flow: F,
}

impl<F: Flow> SignInState<F> {
    pub(super) fn seal(&self, server: &ServerContext) -> Result<String, ServiceError> {
        let mut nonce = TextNonce::default();
        server.entropy.fill(&mut nonce);
        self.seal_with(&*state_key(server)?, nonce)
    }

    /// Decrypts the `State` of a request, and checks its expiry.
    pub(super) fn open(server: &ServerContext, text: Option<&Secret>) -> Result<Self, ServiceError> {
        let text = text.ok_or_else(|| missing_field("State"))?;
        Ok(Self::open_with(&*state_key(server)?, text.expose(), server.now())?)
    }

    fn seal_with(&self, key: &TextKey, nonce: TextNonce) -> Result<String, ServiceError> {
        let json = serde_json::to_vec(self).map_err(|error| ServiceError::Internal(error.to_string()))?;
        let text = key.seal(F::KIND, nonce, &Zeroizing::new(json));

        if text.len() > F::STATE_BYTES_MAX {
            return Err(ServiceError::Invalid(format!(
                "the state of this sign-in would have more than {} bytes; shorten Meta or RedirectURI",
                F::STATE_BYTES_MAX
            )));
        }
        Ok(text)
    }

    fn open_with(key: &TextKey, text: &str, now: Timestamp) -> Result<Self, StateError> {
        if text.len() > F::STATE_BYTES_MAX {
            return Err(StateError::Unreadable);
        }

        let unsealed = key.open(F::KIND, text).ok_or(StateError::Unreadable)?;
        // The parser's message could quote a secret.
        let state: Self = serde_json::from_slice(&unsealed.plaintext).map_err(|_| StateError::Unreadable)?;

        if now >= state.request.expires_at {
            return Err(StateError::Expired);
        }
        Ok(state)
    }
}

fn state_key(server: &ServerContext) -> Result<Arc<TextKey>, ServiceError> {
    server.login.sign_in.state_key.key(server).map_err(|error| {
        ServiceError::Unavailable(format!(
            "this server cannot derive the key for sign-ins: {}; try again, or use another server",
            format_chain(&error)
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Flow for () {
        const KIND: &'static [u8] = b"test";
        const STATE_BYTES_MAX: usize = 2048;
    }

    #[test]
    fn a_state_opens_only_unmodified_and_before_it_expires() {
        let key = TextKey::new(&[1; 32]).unwrap();
        let expires_at = Timestamp::EPOCH.plus(STATE_TTL);
        let method = Name::parse("auth method", "sso").unwrap();
        let request =
            SignInRequest { method, method_created: Revision(7), namespace: None, meta: Meta::new(), expires_at };
        let text = SignInState { request, flow: () }.seal_with(&key, TextNonce::default()).unwrap();

        let error = |text: &str, now| SignInState::<()>::open_with(&key, text, now).err();
        assert_eq!(error(&text, Timestamp::EPOCH), None);
        assert_eq!(error(&text, expires_at), Some(StateError::Expired));
        assert_eq!(error(&text.replacen('A', "B", 1), Timestamp::EPOCH), Some(StateError::Unreadable));
    }
}
