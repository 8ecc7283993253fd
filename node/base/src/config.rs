//! The configuration of a server or agent. A TOML file, `CARRACK_*` environment variables and flags are merged and then
//! validated as a whole.
//!
//! Settings that are stored in the replicated state (the CA configuration and the trust domain) are read from here only
//! at bootstrap.

mod address_warnings;
mod advertised_names;
pub mod agent;
mod audit;
mod backup;
mod files;
mod formation;
mod https;
mod inject;
pub mod key;
pub mod key_encryption;
pub mod layers;
mod listeners;
pub mod networks;
mod paths;
pub mod problem;
pub mod rate;
mod read;
mod show;
pub(crate) mod size;
mod unused;
mod validate;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

pub use carrack_authority::text::duration;
use carrack_authority::{
    access::intention::Action,
    key::KeyKind,
    roots::ca_config::CaConfig,
    spiffe::{Name, TrustDomain},
};
pub use formation::{FormationSettings, local_address_for, trust_domain_problem};
pub use https::{CertificateFiles, HttpsSettings};
pub use inject::InjectConfig;
pub use layers::Layers;
pub use problem::{ConfigError, Problem, Source};
pub use validate::{AUTO, UNLIMITED, level as log_level};

pub use self::audit::AuditSettings;
pub use crate::address::HostPort;

/// A server's validated configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Directory that holds the keys, the Raft log and the snapshots.
    pub data_dir: PathBuf,
    /// Minimum free space, in bytes, on the data directory's file system. Below it, new records are rejected. If
    /// `None`, it is derived from the size of the file system.
    pub disk_reserve: Option<u64>,
    pub datacenter: Name,
    pub node_name: Name,
    /// The trust domain to bootstrap with. Defaults to `<uuid>.carrack`.
    pub trust_domain: Option<TrustDomain>,
    /// How the root key can be recovered if all servers are lost. If `None`, this server cannot bootstrap a datacenter.
    pub recovery: Option<Recovery>,
    /// gRPC addresses of other servers in this datacenter or in the primary. They are tried when the recorded addresses
    /// are unreachable.
    pub server_addresses: Vec<HostPort>,
    pub formation: FormationSettings,
    pub https: HttpsSettings,
    pub key_encryption: key_encryption::KeyEncryptionSettings,
    /// The addresses that this server listens on.
    pub listen: Listen,
    /// The addresses that this server advertises to other nodes.
    pub advertise: Advertise,
    /// The CA configuration to bootstrap with.
    pub ca: CaConfig,
    /// How long a secondary keeps issuing after its last contact with the primary, which may have halted issuance in
    /// the meantime. `None` means no limit.
    pub halt_staleness_max: Option<Duration>,
    /// Maximum number of leaves per hour for one holder and identity. Zero means no limit.
    pub client_renewals_per_hour: u64,
    /// The rate at which the datacenter renews the leaves under a retired root.
    pub renewals_per_second: u64,
    /// How long an agent may be disconnected before the leader removes it. `None` means no limit.
    pub agent_remove_after: Option<Duration>,
    /// How a secondary treats ACL tokens while the primary is unreachable.
    pub acl: AclSettings,
    /// The action for connections that no intention matches. If `None`, the ACL default policy applies.
    pub default_intention_policy: Option<Action>,
    /// How Linkerd proxies are authenticated.
    pub linkerd: LinkerdSettings,
    /// The auth method that authenticates Istio proxies. Defaults to the oldest method of type `kubernetes`.
    pub istio_auth_method: Option<Name>,
    pub inject: InjectConfig,
    /// How other trust domains poll the trust bundle.
    pub bundle: BundleSettings,
    /// How JWT-SVIDs are signed.
    pub jwt: JwtSettings,
    /// The schedule of this server's backups.
    pub backup: BackupSettings,
    pub audit: AuditSettings,
    pub is_ui_disabled: bool,
    /// Raft timeouts and snapshot settings.
    pub raft: RaftSettings,
    /// Log format and level.
    pub log: LogSettings,
}

impl Config {
    /// Returns the trust bundle's `spiffe_refresh_hint`, or `None` if no other trust domain polls this server's bundle.
    pub fn polled_refresh_hint(&self) -> Option<Duration> {
        (self.bundle.is_polled || self.listen.bundle.is_some()).then_some(self.bundle.refresh_hint)
    }
}

/// The schedule on which a server saves backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// The directory for the backup files. If `None`, the server saves no scheduled backups.
    pub directory: Option<PathBuf>,
    pub interval: Duration,
    /// The number of backup files to keep.
    pub retain: u64,
}

/// The operator's choice of how to recover the root key if all servers are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// The root key is also encrypted to these age public keys, which are sorted and separated by commas.
    Recipient(String),
    /// No recovery key exists. If the servers' keys are lost, the root key is lost too.
    Without,
}

/// The listener addresses of a server. An optional listener is disabled if it is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    /// Raft and cluster RPCs between the servers of the datacenter.
    pub raft: SocketAddr,
    /// gRPC for agents and joining servers.
    pub grpc: SocketAddr,
    /// Connections from the servers of other datacenters.
    pub wan: Option<SocketAddr>,
    /// Plain HTTP, on loopback only.
    pub http: Option<SocketAddr>,
    /// HTTPS.
    pub https: Option<SocketAddr>,
    /// A dedicated listener for metrics and health checks.
    pub metrics: Option<SocketAddr>,
    /// Certificate requests from Linkerd proxies.
    pub linkerd: Option<SocketAddr>,
    /// Certificate requests from Istio proxies.
    pub istio: Option<SocketAddr>,
    /// The SPIFFE bundle endpoint, for other trust domains.
    pub bundle: Option<SocketAddr>,
    /// Maximum number of connections to the HTTP listener. If `None`, it is the highest that carrack and the operating
    /// system allow.
    pub http_connections: Option<usize>,
    /// Host names, in addition to the server's own, under which clients without a token may reach the HTTP listener.
    pub http_names: Vec<String>,
}

/// The addresses that a server advertises to other nodes. On a restart, a host may be unspecified (`0.0.0.0` or `::`).
/// The server then uses its recorded address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertise {
    /// Advertised address of the Raft listener.
    pub raft: HostPort,
    /// Advertised address of the gRPC listener.
    pub grpc: HostPort,
    /// Advertised address of the WAN listener, or `None` if that listener is disabled.
    pub wan: Option<HostPort>,
}

/// Settings for how a secondary treats ACL tokens while the primary is unreachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AclSettings {
    /// How long global tokens are accepted after the last contact with the primary. `None` means no limit, like
    /// Consul's `extend-cache` down policy.
    pub token_staleness_max: Option<Duration>,
}

/// Settings for authenticating Linkerd proxies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkerdSettings {
    /// The Kubernetes namespace of Linkerd's control plane.
    pub namespace: String,
    /// The auth method that authenticates the proxies. Defaults to the oldest method of type `kubernetes`.
    pub auth_method: Option<Name>,
}

/// Settings for other trust domains that poll the trust bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BundleSettings {
    /// Whether other trust domains poll the bundle even though `listen.bundle` is off, for example through a reverse
    /// proxy.
    pub is_polled: bool,
    /// The published `spiffe_refresh_hint`, in whole seconds.
    pub refresh_hint: Duration,
}

/// Settings for signing JWT-SVIDs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtSettings {
    /// The issuer URL, from which OpenID Connect clients discover the signing keys. `None` disables discovery.
    pub issuer: Option<String>,
    /// The type of the signing key.
    pub key_kind: KeyKind,
}

/// Raft timeouts and snapshot settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftSettings {
    /// Interval between the leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// Minimum time without leader contact before a follower starts an election.
    pub election_timeout_min: Duration,
    /// Maximum time without leader contact before a follower starts an election.
    pub election_timeout_max: Duration,
    /// Number of log entries between snapshots.
    pub snapshot_threshold: u64,
    /// Number of log entries retained after a snapshot covers them.
    pub trailing_logs: u64,
}

/// Log format and level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    pub format: LogFormat,
    /// A filter in `tracing`'s `EnvFilter` syntax, such as `info` or `info,carrack_raft=debug`.
    pub level: String,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Pretty on a terminal, JSON otherwise.
    Auto,
    /// Human-readable text.
    Pretty,
    /// One JSON object per line.
    Json,
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::Pretty => "pretty",
            Self::Json => "json",
        })
    }
}

/// Returns the server addresses to try when joining with a token: first those from `server_address`, then those in the
/// token, without duplicates.
pub fn join_addresses(configured: &[HostPort], from_token: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let all = configured.iter().map(ToString::to_string).chain(from_token.iter().cloned());
    all.filter(|address| seen.insert(address.clone())).collect()
}

/// The kind of startup that a configuration is validated for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Bootstrapping the first server of a datacenter, which requires `recovery_recipient` or `without_recovery`.
    Bootstrap,
    /// A startup that does not bootstrap a datacenter.
    Start,
}

/// A loaded configuration, with its warnings and the source of each value.
#[derive(Clone, Debug)]
pub struct LoadedConfig<C = Config> {
    pub config: C,
    /// Warnings about settings that are valid but probably mistakes.
    pub warnings: Vec<String>,
    sources: BTreeMap<&'static str, Source>,
    /// The TOML value of each setting. Unset settings are omitted.
    values: Vec<(&'static str, toml::Value)>,
}

impl<C> LoadedConfig<C> {
    /// Returns the names of the settings whose values differ in `other`.
    pub fn changed(&self, other: &Self) -> Vec<&'static str> {
        let value_of = |loaded: &Self, name: &str| {
            loaded.values.iter().find(|(key, _)| *key == name).map(|(_, value)| value.clone())
        };

        let names: BTreeSet<&'static str> = self.values.iter().chain(&other.values).map(|(name, _)| *name).collect();
        names.into_iter().filter(|name| value_of(self, name) != value_of(other, name)).collect()
    }

    /// Returns `true` if the operator set `name` in the file, in the environment or with a flag.
    pub fn is_explicitly_set(&self, name: &str) -> bool {
        !matches!(self.source(name), Source::Default | Source::JoinToken)
    }

    /// Returns a warning that the setting `name` has no effect, or `None` if the operator did not set it.
    pub fn no_effect_warning(&self, name: &str, reason: &str) -> Option<String> {
        self.is_explicitly_set(name).then(|| format!("{name} ({}) has no effect: {reason}", self.source(name)))
    }

    /// Returns the source of a setting's value.
    pub fn source(&self, name: &str) -> Source {
        self.sources.get(name).cloned().unwrap_or(Source::Default)
    }
}

/// Reads and validates a server's configuration. The error lists all problems, not just the first.
pub fn load(layers: &Layers, purpose: Purpose) -> Result<LoadedConfig, ConfigError> {
    let mut loaded = load_as(layers, &key::SERVER, |reader| validate::config(reader, purpose), Config::values)?;
    loaded.warnings.extend(unused::server_warnings(&loaded, layers));
    loaded.warnings.extend(advertised_names::warnings(&loaded.config.advertise));
    loaded.warnings.extend(backup::warning(&loaded.config));
    loaded.warnings.extend(key_encryption::warnings(&loaded.config));
    loaded.warnings.extend(crate::http_proxy::warnings(&layers.environment));
    Ok(loaded)
}

/// Loads a configuration with the settings of `schema`. `read` must return `None` only if it has added a problem to the
/// reader.
fn load_as<C>(
    layers: &Layers,
    schema: &'static key::Schema,
    read: impl FnOnce(&mut read::Reader) -> Option<C>,
    values: impl FnOnce(&C) -> Vec<(&'static str, toml::Value)>,
) -> Result<LoadedConfig<C>, ConfigError> {
    let merged = layers::MergedSettings::read(layers, schema)?;
    let tables = schema.tables.filter(|_| !merged.tables.is_empty()).map(|name| (name, Source::File));
    let sources = merged.settings.iter().map(|(name, setting)| (*name, setting.source.clone())).chain(tables).collect();
    let warnings = [address_warnings::collect(&merged), merged.warnings].concat();

    let mut reader = read::Reader::new(schema, merged.settings, merged.tables, merged.problems);
    match read(&mut reader) {
        Some(config) if reader.problems.is_empty() => {
            let values = values(&config);
            Ok(LoadedConfig { config, warnings, sources, values })
        }
        _ => {
            if reader.problems.is_empty() {
                reader.report_empty_values();
            }
            Err(ConfigError::Problems(reader.problems))
        }
    }
}

#[cfg(test)]
mod tests;
