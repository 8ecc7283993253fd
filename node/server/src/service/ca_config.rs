//! Reads and writes the CA configuration, with Consul's field names. Responses never contain a private key.
//!
//! A write replaces every field. An absent field gets its default, except that the root's fields keep their values. A
//! change that requires a new root starts a rotation, and the response waits for it as long as Consul clients expect.
//! `ModifyIndex` makes the write a compare-and-set, as in Consul. The `cas` query parameter does the same, and also
//! works for a configuration that was never changed.

mod external_provider;
pub mod lost_keys;
mod update;

use std::time::Duration;

use carrack_authority::{
    Command, State, WatchKey,
    id::Revision,
    key::KeyKind,
    roots::{
        ca_config::CaSettings,
        root::{NewRoot, Root, RootPhase},
        rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    },
    time::format_go_duration,
    x509::supplied::{SuppliedError, is_same_root},
};
use carrack_base::log;
use carrack_client::{
    ca::{CaConfigPlan, CaConfigResponse},
    warning::Warning,
};
use carrack_integrations::provider::{ProviderError, RootRequest, SuppliedRoot, SuppliedRootError, external::Settings};
use carrack_ports::error_chain::format_chain;
use serde_json::Value;
use tokio::time::Instant;
use zeroize::Zeroizing;

pub use self::{
    external_provider::{ProviderChoice, provider_command, read_settings},
    update::CaConfigUpdate,
};
use self::{
    external_provider::{configured_provider, public_settings},
    lost_keys::KeySource,
    update::KeyKindChange,
};
use super::rotation::{
    Mode, active_root,
    cross_signing::{probe_cross_signing, provider_accepts_next_root, will_cross_sign},
    involves_external_provider, post_quantum, review_next_root,
};
use crate::service::{RootSession, ServiceError, Session};

/// Consul's name for the built-in provider, whose root key the servers hold. carrack's own name, `builtin`, is also
/// accepted.
const PROVIDER: &str = "consul";
const PROVIDERS: [&str; 5] = [PROVIDER, "builtin", VAULT, HSM, AWS];
/// The provider name for Vault and OpenBao.
const VAULT: &str = "vault";
/// The provider name for AWS Private CA.
const AWS: &str = "aws-pca";
/// The provider name for HSMs.
pub(super) const HSM: &str = "pkcs11";

/// The field that allows a rotation without cross-signing.
const WITHOUT_CROSS_SIGNING_FIELD: &str = "ForceWithoutCrossSigning";

/// How long a request waits for a rotation to activate its root.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit of the whole request, including log reads and writes. Another datacenter may have forwarded the
/// request and be waiting for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(36);

/// The result of a configuration change.
pub enum ConfigOutcome {
    Planned(CaConfigPlan),
    /// `rotation` is the rotation that the change has started.
    Applied {
        rotation: Option<Revision>,
        warnings: Vec<Warning>,
    },
}

/// Returns the configuration without secrets.
pub fn read(session: &dyn RootSession, state: &State) -> CaConfigResponse {
    // A server that has just joined cannot decrypt the provider settings yet, so it returns only the other fields.
    let settings = configured_provider(state)
        .and_then(|provider| session.root_keys().providers().external().settings(provider).ok());
    config_response(state, settings.as_ref())
}

/// Plans or applies a change of the CA configuration. `cas` is the index that the stored configuration must have.
pub async fn write_update(
    session: &dyn RootSession,
    update: &CaConfigUpdate,
    cas: Option<u64>,
    mode: Mode,
) -> Result<ConfigOutcome, ServiceError> {
    let started_at = Instant::now();
    let is_plan = mode == Mode::Plan;
    let mut view = session.committed_view().await?;
    check_index_is_of_primary(update, view.state())?;
    view.state().cluster().require_primary("the CA configuration")?;
    update.config.validate().map_err(|error| ServiceError::Invalid(error.to_string()))?;

    if let Some(commands) = restore_lost_key(session, view.state(), update).await? {
        if is_plan {
            return Ok(ConfigOutcome::Planned(CaConfigPlan::default()));
        }
        lost_keys::commit(session, commands).await?;
        view = session.committed_view().await?;
    }

    let stored = view.state().roots().ca_config();
    let chosen = match &update.external {
        Some(settings) => {
            let request = next_root(session, view.state(), update)?;
            post_quantum::check_external_key(settings.kind(), request.key_kind)?;
            ProviderChoice::external(session, view.state(), request, settings).await?
        }
        None => ProviderChoice::builtin(view.state()),
    };

    let supplied = update.supplied.as_ref().map(|supplied| import(session, view.state(), update, supplied));
    let supplied = supplied.transpose()?;
    let key = match &supplied {
        None => update.key(stored.config.key_kind)?,
        Some(supplied) => update.key_for_supplied(stored.config.key_kind, supplied.key_kind())?,
    };
    let config = update.config_with(key.kind());

    let root = match (supplied, key) {
        (Some(ImportedRoot::New(root)), _) => Some(RootSource::Supplied(root)),
        (None, key) if let Some(provider) = chosen.moves_to.clone() => {
            Some(RootSource::Generated { provider, key_kind: key.kind() })
        }
        (None, KeyKindChange::Other(key_kind)) => Some(provider_generated_root(session, view.state(), key_kind)?),
        (Some(ImportedRoot::Active(_) | ImportedRoot::Prepared(_)) | None, _) => None,
    };
    let mut rotation = root.map(|root| rotation_to(session, view.state(), root, update)).transpose()?.map(Box::new);

    let mut warnings = update.warnings.clone();
    if let Some(rotation) = &rotation {
        warnings.extend(review_next_root(session, view.state(), &rotation.source, rotation.is_cross_signed, mode)?);
    }

    // New settings for the active provider are not stored yet, and its old ones may no longer work.
    let is_external = chosen.record.is_none()
        && rotation.as_ref().is_some_and(|rotation| involves_external_provider(view.state(), rotation));
    if let Some(rotation) = rotation.as_mut().filter(|_| is_plan || is_external || chosen.moves_to.is_some()) {
        // Check first, so that a rejected rotation does not leave an unused provider record behind.
        view.state().roots().check_may_rotate(view.state().cluster())?;
        rotation.is_cross_signed = rotation.is_cross_signed
            && probe_cross_signing(session, view.state(), update.without_cross_signing, WITHOUT_CROSS_SIGNING_FIELD)
                .await?;
    }

    let rotation_period = update.rotation_period.unwrap_or(view.state().roots().rotation_period());
    let default_ttl_change = update.default_ttl_change(view.state(), rotation.is_some())?;
    if is_plan {
        return Ok(ConfigOutcome::Planned(CaConfigPlan {
            rotates: rotation.is_some(),
            is_cross_signed: rotation.is_some_and(|rotation| rotation.is_cross_signed),
            next_root: chosen.next_root,
            warnings: warnings.into(),
        }));
    }

    if let Some((expected, provider)) = chosen.record {
        log::warn!(
            id = provider.id,
            place = provider.location,
            accessor = view.accessor.map(log::display),
            "an operator is writing the settings of a CA provider"
        );
        session.propose(provider_command(session, view.state(), expected, provider)?).await?;
    }

    let is_unchanged = config == stored.config && rotation_period == view.state().roots().rotation_period();
    if is_unchanged && rotation.is_none() && default_ttl_change.is_none() {
        store_written_config(session, stored.modified, update).await;
        // This may repeat an earlier request whose client missed the response, so wait for the same rotation.
        return finish(session, pending_config_rotation(view.state()), started_at, warnings).await;
    }

    let client_index = cas.or(update.modify_index);
    let expected = client_index.map_or(stored.modified, Revision);
    let rotates = rotation.is_some();
    log::warn!(rotates, accessor = view.accessor.map(log::display), "an operator is changing the CA configuration");

    let command = match default_ttl_change {
        Some(default_leaf_ttl) => {
            Command::SetCaSettings(Box::new(CaSettings { expected, config, rotation_period, default_leaf_ttl }))
        }
        None => Command::SetCaConfig { expected, config, rotation_period, rotation },
    };

    let proposed = session.propose(command).await?;
    store_written_config(session, Revision(proposed.index), update).await;
    finish(session, rotates.then_some(Revision(proposed.index)), started_at, warnings).await
}

/// Returns the commands that restore the active root's key, if it is lost and the new configuration supplies it.
async fn restore_lost_key(
    session: &dyn RootSession,
    state: &State,
    update: &CaConfigUpdate,
) -> Result<Option<Vec<Command>>, ServiceError> {
    let root = state.roots().mesh().active().filter(|root| root.material.is_key_lost());
    let key = update.supplied.as_ref().map(|(key, _)| KeySource::PrivateKey(key));
    let Some((root, source)) = root.zip(key.or(update.external.as_ref().map(KeySource::Provider))) else {
        return Ok(None);
    };

    match lost_keys::commands(session, state, root, source).await {
        Ok(commands) => Ok(Some(commands)),
        Err(ServiceError::Invalid(reason)) if !update.without_cross_signing && state.roots().rotation().is_none() => {
            Err(ServiceError::Invalid(format!(
                "the key of the active root is lost, and these settings do not supply it. Correct them, or set \
                 {WITHOUT_CROSS_SIGNING_FIELD} to replace the root; {reason}"
            )))
        }
        // The configuration describes another root, and the caller reports any problem with that one.
        Err(_) => Ok(None),
    }
}

/// Stores the configuration as the client wrote it, for later reads. This is best effort, because the configuration is
/// effective without it.
pub async fn store_written_config(session: &dyn Session, expected: Revision, update: &CaConfigUpdate) {
    let applied = session.server().replica.state();
    if applied.state.roots().written_ca_config() == Some(&update.keys) {
        return;
    }

    let keys = update.keys.clone();
    if let Err(error) = session.propose(Command::DescribeCaConfig { expected, keys }).await {
        log::debug!(%error, "cannot store the original text of the CA configuration");
    }
}

/// Returns the parameters for generating the next root, for use if the new CA configuration causes a rotation.
fn next_root(session: &dyn Session, state: &State, update: &CaConfigUpdate) -> Result<RootRequest, ServiceError> {
    let cluster = state.cluster().identity().ok_or_else(ServiceError::uninitialized)?;
    Ok(RootRequest {
        key_kind: update.key(state.roots().ca_config().config.key_kind)?.kind(),
        ttl: update.config.root_ttl,
        subordinate_ttls: (update.config.leaf_ttl, update.config.intermediate_ttl),
        ..RootRequest::new(state, cluster, session.now(), format!("next-{}", state.index()))
    })
}

/// Returns the id of the rotation that an earlier configuration change started, unless it has already activated its
/// root.
fn pending_config_rotation(state: &State) -> Option<Revision> {
    let rotation = state.roots().rotation()?;
    let is_of_configuration = rotation.cause == RotationCause::Configuration && rotation.activated_at.is_none();
    is_of_configuration.then_some(rotation.id)
}

/// Waits until `rotation` has activated its root, or for as long as clients wait.
async fn finish(
    session: &dyn Session,
    rotation: Option<Revision>,
    started_at: Instant,
    warnings: Vec<Warning>,
) -> Result<ConfigOutcome, ServiceError> {
    if let Some(id) = rotation {
        wait_for_activation(session, id, (Instant::now() + ACTIVATION_TIMEOUT).min(started_at + RESPONSE_TIMEOUT))
            .await?;
    }
    Ok(ConfigOutcome::Applied { rotation, warnings })
}

/// A root that the operator supplied, classified against the trust bundle.
enum ImportedRoot {
    /// The root is already active.
    Active(KeyKind),
    /// The running rotation will activate this root.
    Prepared(KeyKind),
    /// The root is new.
    New(Box<NewRoot>),
}

impl ImportedRoot {
    fn key_kind(&self) -> KeyKind {
        match self {
            Self::Active(kind) | Self::Prepared(kind) => *kind,
            Self::New(root) => root.key_kind,
        }
    }
}

fn import(
    session: &dyn RootSession,
    state: &State,
    update: &CaConfigUpdate,
    (private_key, root_cert): &(Zeroizing<String>, String),
) -> Result<ImportedRoot, ServiceError> {
    let cluster = state.cluster().identity().ok_or_else(ServiceError::uninitialized)?;
    let supplied = SuppliedRoot {
        private_key: private_key.clone(),
        root_cert: root_cert.clone(),
        leaf_ttl: update.config.leaf_ttl,
        intermediate_ttl: update.config.intermediate_ttl,
        force_without_cross_signing: update.without_cross_signing,
    };
    let request =
        RootRequest { ttl: update.config.root_ttl, ..RootRequest::new(state, cluster, session.now(), "supplied") };

    match session.root_keys().import_root(&supplied, &request) {
        Ok(root) => {
            check_supplied_root(state, &root)?;
            Ok(ImportedRoot::New(Box::new(root)))
        }
        Err(ProviderError::Supplied(refusal)) => match same_root_in_bundle(&refusal, root_cert, state) {
            Some(root) if root.phase == RootPhase::Active => reimport_active_root(state, root),
            Some(root) if root.phase == RootPhase::Prepared => Ok(ImportedRoot::Prepared(root.material.key_kind)),
            Some(root) if root.material.is_key_lost() => Err(ServiceError::Conflict(format!(
                "{refusal}; the imported root is retired, and its key is lost. To reactivate it, run `carrack ca \
                 restore-key --root {} --private-key FILE`, and then `carrack ca rollback`",
                root.material.id
            ))),
            Some(_) => Err(ServiceError::Conflict(format!(
                "{refusal}; the imported root is retired but still in the trust bundle: `carrack ca rollback` \
                 reactivates the previous root, and any older root can be imported again after it has been \
                 removed from the bundle"
            ))),
            None => Err(ServiceError::Invalid(refusal.to_string())),
        },
        Err(error) => Err(ServiceError::Unavailable(format_chain(&error))),
    }
}

/// Rejects an operator-supplied root whose key belongs to a revoked, tainted or compromised root. Dry runs perform this
/// check too.
pub fn check_supplied_root(state: &State, root: &NewRoot) -> Result<(), ServiceError> {
    Ok(state.roots().check_not_banned(state.cluster(), root)?)
}

/// Returns the root in the bundle if the supplied root was rejected only because it is that same root. Consul clients
/// routinely write the same configuration file again.
fn same_root_in_bundle<'a>(refusal: &SuppliedRootError, root_cert: &str, state: &'a State) -> Option<&'a Root> {
    let SuppliedRootError::Certificates(SuppliedError::ConflictsWithBundle { other, .. }) = refusal else {
        return None;
    };
    let root = state.roots().mesh().find(other)?;
    (root_cert.trim().is_empty() || is_same_root(root_cert, &root.material, state.now())).then_some(root)
}

/// Handles an import of the already active root. This is a no-op, or an error if a rotation is replacing that root.
fn reimport_active_root(state: &State, root: &Root) -> Result<ImportedRoot, ServiceError> {
    match state.roots().rotation() {
        Some(rotation) if rotation.former == root.material.id => Err(ServiceError::Conflict(format!(
            "the imported root is already active, but rotation {} is replacing it: cancel the rotation with \
             `carrack ca rollback`",
            rotation.id
        ))),
        _ => Ok(ImportedRoot::Active(root.material.key_kind)),
    }
}

fn provider_generated_root(
    session: &dyn RootSession,
    state: &State,
    key_kind: KeyKind,
) -> Result<RootSource, ServiceError> {
    let provider = active_root(state)?.material.next_provider();
    session
        .root_keys()
        .providers()
        .by_name(state, &provider)
        .map_err(|error| ServiceError::Unavailable(error.to_string()))?;
    Ok(RootSource::Generated { provider, key_kind })
}

fn rotation_to(
    session: &dyn RootSession,
    state: &State,
    root: RootSource,
    update: &CaConfigUpdate,
) -> Result<RotationRequest, ServiceError> {
    let active = active_root(state)?;
    let providers = session.root_keys().providers();
    let without_cross_signing = update.without_cross_signing;
    let times = (session.now(), update.config.leaf_ttl);
    let is_cross_signed =
        will_cross_sign(state, active, providers, times, without_cross_signing, WITHOUT_CROSS_SIGNING_FIELD)?
            && provider_accepts_next_root(
                state,
                active,
                &root,
                providers,
                without_cross_signing,
                WITHOUT_CROSS_SIGNING_FIELD,
            )?;

    Ok(RotationRequest {
        cause: RotationCause::Configuration,
        expected_active: active.material.id,
        source: root,
        is_cross_signed,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    })
}

/// Waits until the rotation has activated its root, or until `deadline`. A slower rotation continues in the background.
async fn wait_for_activation(session: &dyn Session, id: Revision, deadline: Instant) -> Result<(), ServiceError> {
    let replica = &session.server().replica;
    let mut root = None;

    while Instant::now() < deadline {
        let applied = replica.state();
        match applied.state.roots().rotation().filter(|rotation| rotation.id == id) {
            Some(rotation) if rotation.activated_at.is_some() => return Ok(()),
            Some(rotation) => root = rotation.root,
            None => {
                let root = root.and_then(|id| applied.state.roots().mesh().find(&id));
                let last = applied.state.roots().last_rotation().filter(|last| last.rotation.id == id);
                let was_active = root.is_some_and(|root| root.activation > 0)
                    || last.is_some_and(|last| last.rotation.activated_at.is_some());
                return if was_active { Ok(()) } else { Err(rolled_back_error(id)) };
            }
        }

        let revision = applied.state.modified(&WatchKey::Rotation);
        if let Err(error) = replica.wait_for(WatchKey::Rotation, revision, deadline).await {
            log::debug!(%error, "cannot watch the root rotation; responding without waiting for the new root to be \
                activated");
            break;
        }
    }
    Ok(())
}

fn rolled_back_error(id: Revision) -> ServiceError {
    ServiceError::Conflict(format!(
        "root rotation {id}, which this configuration change started, was rolled back before the new root was \
         activated: the previous key type applies again, and the other changes remain in effect"
    ))
}

/// Rejects a `ModifyIndex` in a secondary. A secondary returns indexes of its own log, but the write is compared with
/// the primary's log, so any match would be a coincidence.
fn check_index_is_of_primary(update: &CaConfigUpdate, state: &State) -> Result<(), ServiceError> {
    let (Some(index), Some(primary)) = (update.modify_index, state.cluster().primary()) else { return Ok(()) };
    Err(ServiceError::Invalid(format!(
        "ModifyIndex {index} cannot be compared: the CA configuration is written in the primary datacenter \
         `{primary}`, whose indexes differ from this datacenter's; read and write it with `?dc={primary}`, or omit \
         ModifyIndex"
    )))
}

/// Builds the response body. `settings` are the configured provider's settings, if this server can decrypt them.
fn config_response(state: &State, settings: Option<&Settings>) -> CaConfigResponse {
    let stored = state.roots().ca_config();
    let config = &stored.config;
    let general: [(&str, Value); 7] = [
        ("CSRMaxConcurrent", config.csr_max_concurrent.into()),
        ("CSRMaxPerSecond", config.csr_max_per_second.into()),
        ("IntermediateCertTTL", format_go_duration(config.intermediate_ttl).into()),
        ("LeafCertTTL", format_go_duration(config.leaf_ttl).into()),
        ("PrivateKeyBits", config.key_kind.consul_bits().into()),
        ("PrivateKeyType", config.key_kind.consul_type().into()),
        ("RootCertTTL", format_go_duration(config.root_ttl).into()),
    ];
    let period = state.roots().rotation_period().map(|period| ("RotationPeriod", format_go_duration(period).into()));
    let default_ttl =
        state.roots().leaf_lifetimes().default.map(|ttl| ("DefaultLeafTTL", format_go_duration(ttl).into()));

    let mut effective = settings.map(public_settings).unwrap_or_default();
    effective
        .extend(general.into_iter().chain(period).chain(default_ttl).map(|(name, value)| (name.to_owned(), value)));

    let written = state.roots().written_ca_config().and_then(|keys| serde_json::from_str(keys).ok());
    CaConfigResponse {
        provider: configured_provider(state).map_or_else(|| PROVIDER.to_owned(), |provider| provider.kind.clone()),
        config: written.unwrap_or_else(|| effective.clone()),
        effective,
        create_index: stored.created.0,
        modify_index: stored.modified.0,
        ..CaConfigResponse::default()
    }
}

#[cfg(test)]
mod tests;
