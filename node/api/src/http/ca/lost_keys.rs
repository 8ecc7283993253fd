//! Restores the key of a root that a promotion or a recovery has left without one.

use axum::{body::Bytes, response::Response};
use carrack_authority::{
    Command, State,
    id::KeyId,
    levels::TAKEOVER_REPAIRS,
    root::{Ca, Root, SealedKey},
    takeover::RootKeyLocation,
};
use carrack_base::{json_fields::Fields, log};
use carrack_integrations::provider::{ProviderError, RootRequest, SealRecipients, external::Settings};
use carrack_raft::error_chain::format_chain;
use zeroize::Zeroizing;

use super::configuration::ProviderChoice;
use crate::http::{error::HttpError, request::context::RequestContext};

const NOT_FORWARDED: &str = "a root key is not forwarded to another datacenter; send it to a server of the primary";

/// The key of a root, or the provider that holds it.
#[derive(Clone, Copy)]
pub(crate) enum KeySource<'a> {
    PrivateKey(&'a str),
    Provider(&'a Settings),
}

/// `PUT /v1/carrack/ca/root-key`
pub(crate) async fn restore(call: RequestContext) -> Result<Response, HttpError> {
    let bad = |text: &str| HttpError::BadRequest(text.into());
    let mut fields = Fields::from_body("the root key", &call.body)?;
    let id = fields.non_empty_text("RootID")?.and_then(|id| id.parse::<KeyId>().ok());
    let key = fields.non_empty_text("PrivateKey")?.map(Zeroizing::new);
    let settings = fields.non_empty_text("ProviderSettings")?.map(Zeroizing::new);
    fields.finish()?;
    let id = id.ok_or_else(|| bad("RootID must be the ID of a root, as `carrack ca status` shows it"))?;
    // Omit the parse error, because it could contain a secret.
    let settings = settings.map(|text| serde_json::from_str::<Settings>(&text)).transpose();
    let settings =
        settings.map_err(|_| bad("ProviderSettings must be the provider's settings as a backup has them"))?;
    let source = match (&key, &settings) {
        (Some(key), None) => KeySource::PrivateKey(key),
        (None, Some(settings)) => KeySource::Provider(settings),
        _ => return Err(bad("exactly one of PrivateKey and ProviderSettings must be set")),
    };
    let view = call.committed_view().await?;
    let state = view.state();
    if state.primary().is_some() {
        return Err(bad(NOT_FORWARDED));
    }
    let root = state.roots(Ca::Mesh).find(&id);
    let root = root.ok_or_else(|| HttpError::NotFound(format!("root {id} is not in the trust bundle")))?;
    if root.made.is_key_lost() {
        state.require(TAKEOVER_REPAIRS)?;
        commit(&call, commands(&call, state, root, source).await?).await?;
    }
    call.respond_true()
}

pub(crate) fn refuse_forwarding(_body: &[u8]) -> Result<Bytes, HttpError> {
    Err(HttpError::BadRequest(NOT_FORWARDED.into()))
}

/// Returns the commands that restore the key of `root`. Fails if `source` does not have that key.
pub(crate) async fn commands(
    call: &RequestContext,
    state: &State,
    root: &Root,
    source: KeySource<'_>,
) -> Result<Vec<Command>, HttpError> {
    let restore = |key| Command::RestoreRootKey { root: root.made.id, key };
    let settings = match source {
        KeySource::PrivateKey(pem) => {
            return Ok(vec![restore(RootKeyLocation::Sealed(seal_key(call, state, root, pem)?))]);
        }
        KeySource::Provider(settings) => settings,
    };
    let cluster = state.cluster().ok_or(HttpError::NoLeader)?;
    let request = RootRequest::new(state, cluster, call.now(), "restored");
    let (record, settings) = ProviderChoice::prepare_record(call, state, &request, settings)?;
    let provider = call.api_state.context.providers.with_settings(settings.kind(), &settings);
    provider.check_health(Some(root)).await.map_err(|error: ProviderError| {
        HttpError::BadRequest(format!(
            "the CA provider cannot sign with root {}: {}",
            root.made.id,
            format_chain(&error)
        ))
    })?;
    let put = record.new.map(|(expected, provider)| Command::PutExternalProvider { expected, provider });
    Ok(put.into_iter().chain([restore(RootKeyLocation::Provider(record.id))]).collect())
}

pub(crate) async fn commit(call: &RequestContext, commands: Vec<Command>) -> Result<(), HttpError> {
    for command in commands {
        call.propose(command).await?;
    }
    log::warn!("an operator restored the key of a root");
    Ok(())
}

/// Checks that `pem` is the private key of `root`, and seals it to the servers.
pub(crate) fn seal_key(call: &RequestContext, state: &State, root: &Root, pem: &str) -> Result<SealedKey, HttpError> {
    let (builtin, id) = (&call.api_state.context.builtin, root.made.id);
    builtin.signer_from_pem(&root.made, pem.as_bytes()).map_err(|error| {
        HttpError::BadRequest(format!("PrivateKey is not the key of root {id}: {}", format_chain(&error)))
    })?;
    let recovery = state.cluster().and_then(|cluster| cluster.recovery.clone());
    let sealed = builtin.seal_bytes(pem.as_bytes(), &SealRecipients { slots: state.sealing_slots(), recovery });
    sealed.map_err(|error| HttpError::Internal(format_chain(&error)))
}
