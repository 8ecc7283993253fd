//! Takes over Consul's active root and CA configuration, with an ordinary root rotation.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    id::KeyId,
    key::Der,
    roots::{
        ca_config::{CaConfig, INTERMEDIATE_TTL_MIN},
        root::{NewRoot, Root, RootPhase},
    },
    time::{Timestamp, format_go_duration},
    x509::{CertificateFacts, chain_file},
};
use carrack_base::json_body::{self, BodyError};
use carrack_client::import::{Finding, ImportReport, RootStatus};
use carrack_integrations::provider::external;
use carrack_ports::error_chain::format_chain;
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use crate::{
    consul::{ConsulExport, text},
    service::{
        RootSession, ServiceError,
        ca_config::{CaConfigUpdate, store_written_config, write_update},
        rotation::{Mode, active_root, crl_sign_warning},
    },
};

/// The settings that do not depend on the CA provider or on the root.
const COMMON_SETTINGS: [&str; 5] =
    ["LeafCertTTL", "IntermediateCertTTL", "RootCertTTL", "CSRMaxPerSecond", "CSRMaxConcurrent"];
/// A scheduled rotation would replace the root while Consul still uses it. The other setting is for Consul's own tests.
const IGNORED_SETTINGS: [&str; 2] = ["RotationPeriod", "DisableCrossSigning"];
/// The time that the rotation to Consul's root may take, during which the root must stay long enough for an issuer.
const ROTATION_MARGIN: Duration = Duration::from_hours(1);

/// The `Config` object of a CA configuration.
type Settings = Map<String, Value>;

/// The changes to the CA.
#[derive(Default)]
pub(super) struct RootPlan {
    /// The ID of the public key of Consul's active root.
    pub(super) key: Option<KeyId>,
    pub(super) leaf_ttl: Duration,
    /// The configuration that rotates to Consul's root.
    takeover: Option<CaConfigUpdate>,
    /// The changed TTLs and limits, if no rotation is needed.
    settings: Option<CaConfig>,
    /// Consul's configuration as it was written, if no rotation is needed. Terraform compares it with its state.
    written: Option<CaConfigUpdate>,
}

impl RootPlan {
    pub(super) async fn new(
        session: &dyn RootSession,
        state: &State,
        export: &ConsulExport,
        report: &mut ImportReport,
    ) -> Self {
        let mut plan = Self::default();
        if let Err(error) = plan.prepare(session, state, export, report).await {
            report.conflicts.push(Finding::new("CA", "root", error));
        }
        report.root = plan.status(state);
        plan
    }

    async fn prepare(
        &mut self,
        session: &dyn RootSession,
        state: &State,
        export: &ConsulExport,
        report: &mut ImportReport,
    ) -> Result<(), ServiceError> {
        let skip = |reason: &str| Finding::new("CA", "root", format!("skipped: {reason}"));
        let Some(pem) = export.active_root() else {
            report.losses.push(skip("Consul has no root, because its service mesh is not enabled"));
            return Ok(());
        };

        let (certificate, facts) = parse_root(pem)?;
        let key = facts.public_key.id;
        let mut settings = export.ca_config["Config"].as_object().cloned().unwrap_or_default();
        settings.retain(|_, value| !value.is_null() && value != "");
        self.leaf_ttl = common_config(state, &settings)?.leaf_ttl;
        self.key = Some(key);
        report_retired_roots(state, export, report);

        let is_trusted = state.roots().root_with_key(&key).is_some();
        if state.cluster().primary().is_some() {
            report.losses.extend((!is_trusted).then(|| skip("import into the primary datacenter first")));
            return Ok(());
        }

        if settings.keys().any(|name| is_any(name, &["RotationPeriod"])) {
            report
                .warnings
                .push("RotationPeriod is not imported; use `carrack ca schedule` after the migration".into());
        }
        settings.retain(|name, _| !is_any(name, &IGNORED_SETTINGS));
        keep_own_settings(state, &mut settings)?;
        fit_issuers_into_root(session.now(), state, (pem, is_trusted), &mut settings, report)?;

        let common = common_config(state, &settings)?;
        common.validate().map_err(|error| ServiceError::Invalid(error.to_string()))?;
        let old = common_values(&state.roots().ca_config().config);
        let new = common_values(&common);
        let changed = COMMON_SETTINGS.iter().zip(old.iter().zip(new)).filter(|(_, (old, new))| *old != new);
        let changed = Vec::from_iter(changed.map(|(name, _)| (*name).to_owned()));
        if !changed.is_empty() {
            self.settings = Some(common);
            report.changes.push(Finding::update("CA", "configuration", changed));
        }

        let provider = text(&export.ca_config, "Provider");
        let read_all = || read_used_settings(provider, settings, report);
        if let Some(root) = state.roots().root_with_key(&key) {
            // With an external provider, carrack may have other credentials than Consul.
            let is_built_in =
                provider == "consul" && state.roots().external_provider(&root.material.provider).is_none();
            self.written = (is_built_in && root.phase == RootPhase::Active).then(read_all).transpose()?;
            return Ok(());
        }
        if !["consul", "vault"].contains(&provider) {
            report
                .losses
                .push(skip(&format!("select the same `{provider}` CA with `carrack ca config`, and import again")));
            return Ok(());
        }

        let mut update = read_all()?;
        report.warnings.extend(crl_sign_warning(certificate.as_bytes()).map(|warning| warning.message));
        // The root determines the key type.
        update.key_type = None;
        update.key_bits = None;

        if let Some(vault) = &update.external {
            check_vault_holds_root(session, state, vault, key, certificate).await?;
        } else {
            let configured = update.supplied.take().map(|(key, _)| key).filter(|key| !key.is_empty());
            let Some(private_key) = export.root_key.clone().map(Zeroizing::new).or(configured) else {
                report.losses.push(skip(
                    "the key of Consul's built-in CA is only in a snapshot of its primary datacenter; run `consul \
                     snapshot save FILE` there, and import it with --snapshot FILE",
                ));
                return Ok(());
            };
            update.supplied = Some((private_key, pem.to_owned()));
        }

        write_update(session, &update, None, Mode::Plan).await?;
        self.takeover = Some(update);
        Ok(())
    }

    fn status(&self, state: &State) -> RootStatus {
        match self.key.and_then(|key| state.roots().root_with_key(&key)).map(|root| root.phase) {
            Some(RootPhase::Active) => RootStatus::Active,
            Some(RootPhase::Retired) => RootStatus::Retired,
            None if self.takeover.is_none() => RootStatus::Missing,
            _ => RootStatus::Pending,
        }
    }

    pub(super) async fn apply(mut self, session: &dyn RootSession) -> Result<RootStatus, ServiceError> {
        if let Some(update) = &self.takeover {
            write_update(session, update, None, Mode::Apply { allows_post_quantum: false }).await?;
        } else if let Some(settings) = self.settings {
            let view = session.committed_view().await?;
            let stored = view.state().roots().ca_config();
            let rotation_period = view.state().roots().rotation_period();
            let config = CaConfig { key_kind: stored.config.key_kind, ..settings };
            session
                .propose(Command::SetCaConfig { expected: stored.modified, config, rotation_period, rotation: None })
                .await?;
        }

        let view = session.committed_view().await?;
        if let Some(written) = &self.written {
            store_written_config(session, view.state().roots().ca_config().modified, written).await;
        }

        // Once the provider has supplied a root, only the trust bundle shows whether it is Consul's.
        self.takeover.take_if(|_| view.state().roots().rotation().is_none_or(|rotation| rotation.root.is_some()));
        Ok(self.status(view.state()))
    }
}

/// Reports the roots that Consul has retired and that are not in the trust bundle.
fn report_retired_roots(state: &State, export: &ConsulExport, report: &mut ImportReport) {
    for root in export.roots.iter().filter(|root| root["Active"] != true) {
        let parsed = parse_root(text(root, "RootCert"));
        if !parsed.is_ok_and(|(_, facts)| state.roots().root_with_key(&facts.public_key.id).is_some()) {
            let reason = "skipped: Consul has retired it; move no service while a certificate under it is in use";
            report.losses.push(Finding::new("CA", &format!("root {}", text(root, "ID")), reason));
        }
    }
}

/// Without this check, a mount that lacks Consul's root would get a new one.
async fn check_vault_holds_root(
    session: &dyn RootSession,
    state: &State,
    vault: &external::Settings,
    key: KeyId,
    certificate: Der,
) -> Result<(), ServiceError> {
    let active = active_root(state)?;
    let root = Root { material: NewRoot { id: key, certificate, ..active.material.clone() }, ..Root::clone(active) };
    vault.check().map_err(|reason| ServiceError::Invalid(reason.to_string()))?;

    let cause = match session.root_keys().providers().with_settings(vault.kind(), vault).holds_key(&root).await {
        Ok(true) => return Ok(()),
        Ok(false) => "the mount does not have its key".into(),
        Err(error) => format_chain(&error),
    };
    Err(ServiceError::Invalid(format!(
        "this server cannot use the root with Consul's Vault settings ({cause}); extend the Vault policy, or select \
         the same mount with `carrack ca config` first"
    )))
}

fn parse_root(pem: &str) -> Result<(Der, CertificateFacts), ServiceError> {
    let unreadable =
        |cause: &dyn ToString| ServiceError::Invalid(format!("cannot read the certificate: {}", cause.to_string()));
    let first = chain_file::decode_text(pem).map_err(|error| unreadable(&error))?.into_iter().next();
    let first = first.ok_or_else(|| unreadable(&"it is empty"))?;
    let facts = CertificateFacts::read(first.as_bytes()).map_err(|error| unreadable(&error))?;
    Ok((first, facts))
}

/// Compares setting names as Consul does, which ignores case and underscores.
fn is_any(name: &str, names: &[&str]) -> bool {
    names.iter().any(|other| json_body::is_name(name, other))
}

/// Returns the TTLs and limits in `settings`, with Consul's defaults for the absent ones.
fn common_config(state: &State, settings: &Settings) -> Result<CaConfig, ServiceError> {
    let mut common = settings.clone();
    common.retain(|name, _| is_any(name, &COMMON_SETTINGS));
    Ok(read_config("consul", common)?.config_with(state.roots().ca_config().config.key_kind))
}

/// Returns the values of [`COMMON_SETTINGS`], in the same order.
fn common_values(config: &CaConfig) -> [Value; 5] {
    let [leaf, intermediate, root] =
        [config.leaf_ttl, config.intermediate_ttl, config.root_ttl].map(|ttl| format_go_duration(ttl).into());
    [leaf, intermediate, root, config.csr_max_per_second.into(), config.csr_max_concurrent.into()]
}

/// Adds carrack's value of each setting that Consul does not set, unless the result would be invalid.
fn keep_own_settings(state: &State, settings: &mut Settings) -> Result<(), ServiceError> {
    let values = common_values(&state.roots().ca_config().config).into_iter().zip(common_values(&CaConfig::default()));
    let mut merged = settings.clone();
    for (name, (own, default)) in COMMON_SETTINGS.into_iter().zip(values) {
        if own != default && !settings.keys().any(|other| is_any(other, &[name])) {
            merged.insert(name.into(), own);
        }
    }

    if common_config(state, &merged)?.validate().is_ok() {
        *settings = merged;
    }
    Ok(())
}

/// Shortens `IntermediateCertTTL` if the root expires before an issuer and its last leaf would.
fn fit_issuers_into_root(
    now: Timestamp,
    state: &State,
    (pem, is_trusted): (&str, bool),
    settings: &mut Settings,
    report: &mut ImportReport,
) -> Result<(), ServiceError> {
    let chain = chain_file::decode_text(pem).unwrap_or_default();
    let expiries =
        chain.iter().filter_map(|certificate| Some(CertificateFacts::read(certificate.as_bytes()).ok()?.not_after));
    let Some(expiry) = expiries.min() else { return Ok(()) };

    let CaConfig { leaf_ttl, intermediate_ttl, .. } = common_config(state, settings)?;
    let remaining = expiry.since(now).saturating_sub(leaf_ttl + ROTATION_MARGIN);
    if remaining >= intermediate_ttl {
        return Ok(());
    }

    // A repeated import keeps the value, although less time remains. No issuer outlives its root in any case.
    let fitting = if is_trusted { state.roots().ca_config().config.intermediate_ttl } else { remaining };
    let shortest = (leaf_ttl * 3).max(INTERMEDIATE_TTL_MIN);
    if fitting < shortest && !is_trusted {
        return Err(ServiceError::Invalid(format!(
            "Consul's root expires at {expiry}, and must be valid for more than four times Consul's LeafCertTTL ({}); \
             rotate the root or shorten LeafCertTTL in Consul, and import again",
            format_go_duration(leaf_ttl)
        )));
    }

    let fitting = Duration::from_hours(fitting.as_secs() / 3600).max(shortest).min(intermediate_ttl);
    let fitting = format_go_duration(fitting);
    report.warnings.push(format!(
        "Consul's root expires at {expiry}, so IntermediateCertTTL is {fitting} in carrack. Finish the migration and \
         rotate the root before then, and afterwards raise IntermediateCertTTL with `carrack ca config`"
    ));

    settings.retain(|name, _| !is_any(name, &["IntermediateCertTTL"]));
    settings.insert("IntermediateCertTTL".into(), fitting.into());
    Ok(())
}

/// Parses the settings of a provider. Consul ignores those of other providers, so they are skipped and listed.
fn read_used_settings(
    provider: &str,
    mut settings: Settings,
    report: &mut ImportReport,
) -> Result<CaConfigUpdate, ServiceError> {
    let mut skip = |name: &str| {
        let reason = format!("skipped: the `{provider}` provider does not use it");
        report.losses.push(Finding::new("CA", &format!("setting {name:.64}"), reason));
    };

    settings.retain(|name, _| {
        let is_unused = provider != "consul" && is_any(name, &["PrivateKey", "RootCert"]);
        if is_unused {
            skip(name);
        }
        !is_unused
    });

    loop {
        match read_config(provider, settings.clone()) {
            Err(ServiceError::Body(BodyError::UnknownField { name, .. })) if settings.remove(&name).is_some() => {
                skip(&name)
            }
            result => return result,
        }
    }
}

fn read_config(provider: &str, settings: Settings) -> Result<CaConfigUpdate, ServiceError> {
    CaConfigUpdate::new(json_body::from_value("", json!({ "Provider": provider, "Config": settings }))?)
}
