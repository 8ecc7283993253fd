//! The settings that a running server's handlers and tasks read.

use std::{path::PathBuf, time::Duration};

use carrack_authority::access::intention::{Action, DefaultPolicy};
use carrack_base::config::{Config, InjectConfig};

/// Values from the server's configuration. They do not change while the server runs.
pub struct Settings {
    /// How often clients should refetch this server's SPIFFE bundle. It is published as `spiffe_refresh_hint`.
    pub refresh_hint: Duration,
    /// The interval at which federated trust domains should poll this server for its bundle. Equal to `refresh_hint`,
    /// or `None` if no federated trust domain polls this server.
    pub polled_refresh_hint: Option<Duration>,
    /// How long a secondary accepts global tokens after its last contact with the primary. `None` means no limit.
    pub token_staleness_max: Option<Duration>,
    /// How long a secondary keeps issuing after its last contact with the primary, which may have halted issuing since.
    /// `None` means no limit.
    pub halt_staleness_max: Option<Duration>,
    /// The rate at which the datacenter renews the leaves under a retired root.
    pub renewals_per_second: u64,
    /// Additional host names that clients without a token may use in the HTTP `Host` header.
    pub http_names: Vec<String>,
    /// Whether the HTTP and HTTPS listeners serve the web UI.
    pub serves_ui: bool,
    /// The file with the secret that admits servers, if this server has one.
    pub join_secret_file: Option<PathBuf>,
    /// The default policy for connections that match no intention.
    pub default_policy: DefaultPolicy,
    /// The settings that admit pod agents.
    pub inject: InjectConfig,
}

impl From<&Config> for Settings {
    fn from(config: &Config) -> Self {
        Self {
            refresh_hint: config.bundle.refresh_hint,
            polled_refresh_hint: config.polled_refresh_hint(),
            token_staleness_max: config.acl.token_staleness_max,
            halt_staleness_max: config.halt_staleness_max,
            renewals_per_second: config.renewals_per_second,
            http_names: config.listen.http_names.clone(),
            serves_ui: !config.is_ui_disabled,
            join_secret_file: config.formation.join_secret_file.clone(),
            // Without a configured policy, the ACL default applies, which is always deny.
            default_policy: config
                .default_intention_policy
                .map_or(DefaultPolicy::Acl(Action::Deny), DefaultPolicy::Intentions),
            inject: config.inject.clone(),
        }
    }
}
