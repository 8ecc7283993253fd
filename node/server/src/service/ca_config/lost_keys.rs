//! Restores the key of a root that a promotion or a recovery has left without one.

use carrack_authority::{Command, State, id::KeyId, recovery::takeover::RootKeyLocation, roots::root::Root};
use carrack_base::log;
use carrack_client::ca::RootKeyRequest;
use carrack_integrations::provider::{ProviderError, RootRequest, external::Settings};
use carrack_ports::error_chain::format_chain;
use zeroize::Zeroizing;

use super::{ProviderChoice, provider_command};
use crate::service::{RootSession, ServiceError, Session};

pub const NOT_FORWARDED: &str = "a root key is not forwarded to another datacenter; send it to a server of the primary";

/// The key of a root, or the provider that holds it.
#[derive(Clone, Copy)]
pub enum KeySource<'a> {
    PrivateKey(&'a str),
    Provider(&'a Settings),
}

/// A validated [`RootKeyRequest`].
pub struct SuppliedKey {
    pub root: KeyId,
    secret: SuppliedSecret,
}

enum SuppliedSecret {
    PrivateKey(Zeroizing<String>),
    Provider(Box<Settings>),
}

impl SuppliedKey {
    pub fn source(&self) -> KeySource<'_> {
        match &self.secret {
            SuppliedSecret::PrivateKey(pem) => KeySource::PrivateKey(pem),
            SuppliedSecret::Provider(settings) => KeySource::Provider(settings),
        }
    }
}

impl TryFrom<RootKeyRequest> for SuppliedKey {
    type Error = ServiceError;

    fn try_from(request: RootKeyRequest) -> Result<Self, ServiceError> {
        let invalid = |text: &str| ServiceError::Invalid(text.into());
        let key = request.private_key.map(Zeroizing::new);
        let settings = request.provider_settings.map(Zeroizing::new);

        let root = request.root_id.and_then(|id| id.parse().ok());
        let root = root.ok_or_else(|| invalid("RootID must be the ID of a root, as `carrack ca status` shows it"))?;

        // Omit the parse error, because it could contain a secret.
        let settings = settings.map(|text| serde_json::from_str(&text)).transpose();
        let settings =
            settings.map_err(|_| invalid("ProviderSettings must be the provider's settings as a backup has them"))?;

        match (key, settings) {
            (Some(key), None) => Ok(Self { root, secret: SuppliedSecret::PrivateKey(key) }),
            (None, Some(settings)) => Ok(Self { root, secret: SuppliedSecret::Provider(settings) }),
            _ => Err(invalid("exactly one of PrivateKey and ProviderSettings must be set")),
        }
    }
}

/// Restores the key of a root. Does nothing if the key is not lost.
pub async fn restore(session: &dyn RootSession, request: RootKeyRequest) -> Result<(), ServiceError> {
    restore_key(session, &request.try_into()?).await
}

/// Like [`restore`], for a validated key.
pub async fn restore_key(session: &dyn RootSession, key: &SuppliedKey) -> Result<(), ServiceError> {
    let view = session.committed_view().await?;
    let state = view.state();
    if state.cluster().primary().is_some() {
        return Err(ServiceError::Invalid(NOT_FORWARDED.into()));
    }

    let id = key.root;
    let root = state.roots().mesh().find(&id);
    let root = root.ok_or_else(|| ServiceError::NotFound(format!("root {id} is not in the trust bundle")))?;
    if root.material.is_key_lost() {
        commit(session, commands(session, state, root, key.source()).await?).await?;
    }
    Ok(())
}

/// Returns the commands that restore the key of `root`. Fails if `source` does not have that key.
pub async fn commands(
    session: &dyn RootSession,
    state: &State,
    root: &Root,
    source: KeySource<'_>,
) -> Result<Vec<Command>, ServiceError> {
    let (write, key) = prepare(session, state, root, source).await?;
    Ok(write.into_iter().chain([Command::RestoreRootKey { root: root.material.id, key }]).collect())
}

/// Returns the location of the key of `root`, and the command that stores its provider if that is new.
pub async fn prepare(
    session: &dyn RootSession,
    state: &State,
    root: &Root,
    source: KeySource<'_>,
) -> Result<(Option<Command>, RootKeyLocation), ServiceError> {
    let settings = match source {
        KeySource::PrivateKey(pem) => {
            return Ok((None, RootKeyLocation::Sealed(session.root_keys().seal_key(state, root, pem)?)));
        }
        KeySource::Provider(settings) => settings,
    };

    let cluster = state.cluster().identity().ok_or_else(ServiceError::uninitialized)?;
    let request = RootRequest::new(state, cluster, session.now(), "restored");
    let (record, settings) = ProviderChoice::prepare_record(session, state, &request, settings)?;

    let provider = session.root_keys().providers().with_settings(settings.kind(), &settings);
    provider.check_health(Some(root)).await.map_err(|error: ProviderError| {
        ServiceError::Invalid(format!(
            "the CA provider cannot sign with root {}: {}",
            root.material.id,
            format_chain(&error)
        ))
    })?;

    let put =
        record.new.map(|(expected, provider)| provider_command(session, state, expected, provider)).transpose()?;
    Ok((put, RootKeyLocation::Provider(record.id)))
}

pub async fn commit(session: &dyn Session, commands: Vec<Command>) -> Result<(), ServiceError> {
    for command in commands {
        session.propose(command).await?;
    }
    log::warn!("an operator restored the key of a root");
    Ok(())
}
