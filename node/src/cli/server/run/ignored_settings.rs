//! Warns about server settings that have no effect because the datacenter's replicated state overrides them.

use std::{sync::Arc, time::Duration};

use carrack_authority::state::Cluster;
use carrack_base::config::{LoadedConfig, Recovery};
use carrack_server::context::ServerContext;

/// Interval at which a starting server checks whether its replicated state contains the cluster record.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Settings that only initialize the CA configuration when a primary datacenter is bootstrapped.
const INITIAL_CA_SETTINGS: [&str; 7] = [
    "ca.leaf_cert_ttl",
    "ca.intermediate_cert_ttl",
    "ca.root_cert_ttl",
    "ca.private_key_type",
    "ca.private_key_bits",
    "ca.csr_max_per_second",
    "ca.csr_max_concurrent",
];

/// Logs a warning for each server setting that the replicated state overrides. First waits until that state contains
/// the cluster record, which a joining server has yet to replicate.
pub(super) async fn warn(loaded: LoadedConfig, context: Arc<ServerContext>, creates_datacenter: bool) {
    loop {
        let applied = context.replica.state();
        if let Some(cluster) = applied.state.cluster().identity() {
            let is_secondary = applied.state.cluster().primary().is_some();
            for warning in warnings(&loaded, cluster, is_secondary, creates_datacenter) {
                tracing::warn!("{warning}");
            }
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn warnings(loaded: &LoadedConfig, cluster: &Cluster, is_secondary: bool, creates_datacenter: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut ignore = |names: &[&str], reason: &str| {
        warnings.extend(names.iter().filter_map(|name| loaded.no_effect_warning(name, reason)))
    };

    if let Some(configured) = loaded.config.trust_domain.as_ref().filter(|name| **name != cluster.trust_domain) {
        let reason = format!(
            "the configured value is `{configured}`, but the trust domain was set to `{}` at bootstrap and cannot \
             change",
            cluster.trust_domain
        );
        ignore(&["trust_domain"], &reason);
    }

    let recovery = format!(
        "this setting applies only at bootstrap, and the datacenter's recovery recipients are: {}; replace them with \
         `carrack ca recovery-key`",
        cluster.recovery.as_deref().unwrap_or("none")
    );
    match &loaded.config.recovery {
        Some(Recovery::Recipient(configured)) if cluster.recovery.as_ref() != Some(configured) => {
            ignore(&["recovery_recipient"], &recovery)
        }
        Some(Recovery::Without) if cluster.recovery.is_some() => ignore(&["without_recovery"], &recovery),
        _ => {}
    }

    if is_secondary {
        ignore(&["acl.initial_management_token_file"], "a secondary datacenter uses the primary's management tokens");
        ignore(
            &INITIAL_CA_SETTINGS,
            "a secondary datacenter uses the primary's CA configuration; change the configuration in the primary \
             with `carrack ca config`",
        );
    } else {
        if !creates_datacenter {
            ignore(
                &INITIAL_CA_SETTINGS,
                "this setting applies only at bootstrap; show or change the current value with `carrack ca config`",
            );
        }
        let reason = "this setting applies only in a secondary datacenter, and this datacenter is the primary";
        ignore(&["ca.halt_staleness_max", "acl.token_staleness_max"], reason);
    }

    warnings
}
