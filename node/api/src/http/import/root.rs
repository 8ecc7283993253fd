//! Takes over Consul's active root and CA configuration, with an ordinary root rotation.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    ca_config::CaConfig,
    id::KeyId,
    key::Der,
    root::{NewRoot, Root, RootPhase},
    x509::{CertificateFacts, chain_file},
};
use carrack_daemon::consul::{ConsulExport, text};
use carrack_raft::error_chain::format_chain;
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use crate::http::{
    bodies::import::{Finding, ImportReport, RootStatus},
    ca::{
        configuration::{CaConfigUpdate, store_written_config, write_update},
        rotation::active_root,
    },
    error::HttpError,
    request::context::RequestContext,
};

/// The settings that do not depend on the CA provider or on the root.
const COMMON_SETTINGS: [&str; 5] =
    ["LeafCertTTL", "IntermediateCertTTL", "RootCertTTL", "CSRMaxPerSecond", "CSRMaxConcurrent"];
/// A scheduled rotation would replace the root while Consul still uses it. The other setting is for Consul's own tests.
const IGNORED_SETTINGS: [&str; 2] = ["RotationPeriod", "DisableCrossSigning"];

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
        call: &RequestContext,
        state: &State,
        export: &ConsulExport,
        report: &mut ImportReport,
    ) -> Self {
        let mut plan = Self::default();
        if let Err(error) = plan.prepare(call, state, export, report).await {
            report.conflicts.push(Finding::new("CA", "root", error));
        }
        report.root = plan.status(state);
        plan
    }

    async fn prepare(
        &mut self,
        call: &RequestContext,
        state: &State,
        export: &ConsulExport,
        report: &mut ImportReport,
    ) -> Result<(), HttpError> {
        let skip = |reason: &str| Finding::new("CA", "root", format!("skipped: {reason}"));
        let Some(pem) = export.active_root() else {
            report.losses.push(skip("Consul has no root, because its service mesh is not enabled"));
            return Ok(());
        };
        let (certificate, facts) = parse_root(pem)?;
        let key = facts.public_key.id;
        let common = read_config("consul", settings(export, |name| is_any(name, &COMMON_SETTINGS)))?
            .config_with(state.ca_config().config.key_kind);
        (self.key, self.leaf_ttl) = (Some(key), common.leaf_ttl);
        for root in export.roots.iter().filter(|root| root["Active"] != true) {
            if !parse_root(text(root, "RootCert"))
                .is_ok_and(|(_, facts)| state.root_with_key(&facts.public_key.id).is_some())
            {
                let reason = "skipped: Consul has retired it; move no service while a certificate under it is in use";
                report.losses.push(Finding::new("CA", &format!("root {}", text(root, "ID")), reason));
            }
        }
        let is_trusted = state.root_with_key(&key).is_some();
        if state.primary().is_some() {
            report.losses.extend((!is_trusted).then(|| skip("import into the primary datacenter first")));
            return Ok(());
        }
        if !settings(export, |name| is_any(name, &["RotationPeriod"])).is_empty() {
            report
                .warnings
                .push("RotationPeriod is not imported; use `carrack ca schedule` after the migration".into());
        }
        common.validate().map_err(|error| HttpError::BadRequest(error.to_string()))?;
        if common != state.ca_config().config {
            self.settings = Some(common);
            report.changes.push(Finding::new(
                "CA",
                "configuration",
                "the TTLs and rate limits are replaced by Consul's",
            ));
        }
        let provider = text(&export.ca_config, "Provider");
        let read_all = || read_config(provider, settings(export, |name| !is_any(name, &IGNORED_SETTINGS)));
        if let Some(root) = state.root_with_key(&key) {
            // With an external provider, carrack may have other credentials than Consul.
            let is_built_in = provider == "consul" && state.external_provider(&root.made.provider).is_none();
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
        // The root determines the key type.
        (update.key_type, update.key_bits) = (None, None);
        if let Some(vault) = &update.outside {
            // Without this check, a mount that lacks Consul's root would get a new one.
            let active = active_root(state)?;
            let root = Root { made: NewRoot { id: key, certificate, ..active.made.clone() }, ..Root::clone(active) };
            vault.check().map_err(|reason| HttpError::BadRequest(reason.to_string()))?;
            let found = call.api_state.context.providers.with_settings(vault.kind(), vault).holds_key(&root).await;
            if !matches!(found, Ok(true)) {
                let cause =
                    found.map_or_else(|error| format_chain(&error), |_| "the mount does not have its key".into());
                return Err(HttpError::BadRequest(format!(
                    "this server cannot use the root with Consul's Vault settings ({cause}); extend the Vault policy, \
                     or select the same mount with `carrack ca config` first"
                )));
            }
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
        write_update(call, &update, true).await?;
        self.takeover = Some(update);
        Ok(())
    }

    fn status(&self, state: &State) -> RootStatus {
        match self.key.and_then(|key| state.root_with_key(&key)).map(|root| root.phase) {
            Some(RootPhase::Active) => RootStatus::Active,
            Some(RootPhase::Retired) => RootStatus::Retired,
            None if self.takeover.is_none() => RootStatus::Missing,
            _ => RootStatus::Pending,
        }
    }

    pub(super) async fn apply(mut self, call: &RequestContext) -> Result<RootStatus, HttpError> {
        if let Some(update) = &self.takeover {
            write_update(call, update, false).await?;
        } else if let Some(settings) = self.settings {
            let view = call.committed_view().await?;
            let (stored, rotation_period) = (view.state().ca_config(), view.state().rotation_period());
            let config = CaConfig { key_kind: stored.config.key_kind, ..settings };
            call.propose(Command::SetCaConfig { expected: stored.modified, config, rotation_period, rotation: None })
                .await?;
        }
        let view = call.committed_view().await?;
        if let Some(written) = &self.written {
            store_written_config(call, view.state().ca_config().modified, written).await;
        }
        // Once the provider has supplied a root, only the trust bundle shows whether it is Consul's.
        self.takeover.take_if(|_| view.state().rotation().is_none_or(|rotation| rotation.root.is_some()));
        Ok(self.status(view.state()))
    }
}

fn parse_root(pem: &str) -> Result<(Der, CertificateFacts), HttpError> {
    let unreadable =
        |cause: &dyn ToString| HttpError::BadRequest(format!("cannot read the certificate: {}", cause.to_string()));
    let first = chain_file::decode_text(pem).map_err(|error| unreadable(&error))?.into_iter().next();
    let first = first.ok_or_else(|| unreadable(&"it is empty"))?;
    let facts = CertificateFacts::read(first.as_bytes()).map_err(|error| unreadable(&error))?;
    Ok((first, facts))
}

/// Compares setting names as Consul does, which ignores case and underscores.
fn is_any(name: &str, names: &[&str]) -> bool {
    names.iter().any(|other| name.replace('_', "").eq_ignore_ascii_case(other))
}

fn settings(export: &ConsulExport, is_selected: impl Fn(&str) -> bool) -> Map<String, Value> {
    let mut settings = export.ca_config["Config"].as_object().cloned().unwrap_or_default();
    settings.retain(|name, _| is_selected(name));
    settings
}

fn read_config(provider: &str, settings: Map<String, Value>) -> Result<CaConfigUpdate, HttpError> {
    CaConfigUpdate::read(json!({ "Provider": provider, "Config": settings }).to_string().as_bytes())
}
