//! Validates settings, individually and against each other. All rules are checked, so that every problem is reported at
//! once.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use carrack_authority::{
    access::intention::Action,
    issuance::trust::can_sign_jwts,
    key::KeyKind,
    roots::{
        ca_config::{BadCaConfig, CSR_LIMIT_MAX, CaConfig, INTERMEDIATE_TTL_MIN, LEAF_TTL_MIN, ROOT_TTL_MAX},
        partners::REFRESH_HINT_MAX,
        root::{RECIPIENT_SEPARATOR, RECOVERY_RECIPIENTS_MAX},
    },
    spiffe::{Name, TrustDomain},
    text::redacted::Redacted,
    x509::dns_name::DnsName,
};

use super::{
    AclSettings, AuditSettings, BackupSettings, BundleSettings, Config, FormationSettings, HostPort, HttpsSettings,
    InjectConfig, JwtSettings, LinkerdSettings, LogFormat, LogSettings, Purpose, RaftSettings, Recovery, duration,
    key::SEPARATOR,
    key_encryption::KeyEncryptionSettings,
    listeners::{GRPC_PORT, Listeners},
    local_address_for,
    read::Reader,
    size,
};
use crate::{
    address::parse_host_name,
    data_directory::{has_detected_address, listens_on_ipv6, read_node_identity, remembered_address},
    keys::recipient::Recipient,
};

/// The highest value of `ca.client_renewals_per_hour`: one per second.
const CLIENT_RENEWALS_MAX: u64 = 3600;
/// Minimum heartbeat interval. A shorter one costs more CPU than the faster failover is worth.
const HEARTBEAT_MIN: Duration = Duration::from_millis(10);
/// Upper limit for the election timeout. Waiting longer for a new leader would amount to an outage.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Minimum snapshot threshold. With a lower one, the server would take snapshots constantly.
const SNAPSHOT_THRESHOLD_MIN: u64 = 100;
/// Maximum snapshot threshold. With a higher one, a restart would spend minutes replaying the log.
const SNAPSHOT_THRESHOLD_MAX: u64 = 10_000_000;

/// Lower bound for the settings that limit how long a secondary datacenter may rely on its last contact with the
/// primary. A secondary records contact at least every 30 s. This is twice that interval, so that a late record is not
/// mistaken for lost contact.
const STALENESS_MIN: Duration = Duration::from_secs(60);
/// Maximum number of configured server addresses. It fits all servers of two datacenters, with headroom.
const SERVER_ADDRESSES_MAX: usize = 32;
/// Minimum connection limit. With a lower one, a few blocking queries would lock out all other clients.
const HTTP_CONNECTIONS_MIN: usize = 16;
/// Maximum connection limit. It exceeds what operating systems allow one process.
const HTTP_CONNECTIONS_MAX: usize = 1_000_000;
/// Maximum interval between scheduled backups.
const BACKUP_INTERVAL_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Maximum number of scheduled backups to keep. It is more than a year of hourly backups.
const BACKUPS_RETAINED_MAX: u64 = 10_000;
/// The setting value that lets carrack choose the value automatically.
pub const AUTO: &str = "auto";
/// The setting value that disables a duration limit.
pub const UNLIMITED: &str = "unlimited";

/// Builds a server's configuration. Returns `None` only if a problem was recorded in the reader.
pub(super) fn config(reader: &mut Reader, purpose: Purpose) -> Option<Config> {
    let data_dir = data_dir(reader);
    let disk_reserve = disk_reserve(reader);

    let identity = data_dir.as_deref().and_then(read_node_identity);
    let datacenter = match &identity {
        Some(identity) if !reader.is_explicitly_set("datacenter") => Some(identity.datacenter.clone()),
        _ => reader.read("datacenter", "use a short name such as dc1", |text| Name::parse("datacenter", text)),
    };

    // Do not fall back to the recorded address if it was auto-detected. It equals the detected address, which the
    // machine may have lost.
    let is_recorded = identity.is_some() && !data_dir.as_deref().is_some_and(has_detected_address);
    let formation = FormationSettings::read(reader);
    let https = HttpsSettings::read(reader);
    let purpose = if formation.expected_servers.is_some() && identity.is_none() { Purpose::Bootstrap } else { purpose };
    let stored_ipv6 = data_dir.as_deref().filter(|_| identity.is_some()).map(listens_on_ipv6);
    let node_name = node_name(reader, identity.map(|identity| identity.name));
    let remembered = data_dir.as_deref().and_then(remembered_address);

    let trust_domain = reader.read("trust_domain", "use a name such as example.org", str::parse::<TrustDomain>);
    let recovery = recovery(reader, purpose);
    let server_addresses = server_addresses(reader);

    // Servers that share one configuration cannot have their own address in it.
    let should_detect_address = formation.join_secret_file.is_some() && !reader.is_explicitly_set("advertise.address");
    let peers = server_addresses.iter().flatten().filter(|_| should_detect_address).map(ToString::to_string);
    let detected = remembered.or_else(|| local_address_for(peers));
    let listeners = Listeners::read(reader, detected, stored_ipv6);
    let advertise = listeners.advertise(reader, detected, is_recorded);

    let ca = ca(reader);
    let raft = raft(reader);
    let log = log(reader);
    let renewals_per_second = reader.number("ca.renewals_per_second", 1, CSR_LIMIT_MAX.into());
    let client_renewals_per_hour = reader.number("ca.client_renewals_per_hour", 0, CLIENT_RENEWALS_MAX);
    let halt_staleness_max = staleness_max(reader, "ca.halt_staleness_max");
    let agent_remove_after = optional_limit(reader, "agent.remove_after", "an agent needs time to restart");
    let token_staleness_max = staleness_max(reader, "acl.token_staleness_max");
    let default_intention_policy = default_intention_policy(reader);

    let linkerd = linkerd(reader);
    let istio_auth_method = auth_method(reader, "istio.auth_method");
    let inject = InjectConfig::read(reader);
    let bundle = bundle(reader);
    let jwt = jwt(reader);
    let backup = backup(reader);
    let audit = AuditSettings::read(reader);
    let is_ui_disabled = reader.switch("ui.disabled");
    let key_encryption = KeyEncryptionSettings::read(reader, data_dir.as_deref());

    Some(Config {
        data_dir: data_dir?,
        disk_reserve: disk_reserve?,
        datacenter: datacenter?,
        node_name: node_name?,
        trust_domain,
        recovery,
        server_addresses: server_addresses?,
        formation,
        https,
        key_encryption,
        listen: listeners.complete()?,
        advertise: advertise?,
        ca: ca?,
        client_renewals_per_hour: client_renewals_per_hour?,
        halt_staleness_max: halt_staleness_max?,
        renewals_per_second: renewals_per_second?,
        agent_remove_after: agent_remove_after?,
        acl: AclSettings { token_staleness_max: token_staleness_max? },
        default_intention_policy,
        linkerd: linkerd?,
        istio_auth_method: istio_auth_method?,
        inject: inject?,
        bundle: bundle?,
        jwt: jwt?,
        backup: backup?,
        audit: audit?,
        is_ui_disabled: is_ui_disabled?,
        raft: raft?,
        log: log?,
    })
}

pub(super) fn data_dir(reader: &mut Reader) -> Option<PathBuf> {
    let remedy = "specify a data directory, for example --data-dir /var/lib/carrack";
    reader.require("data_dir", remedy, directory)
}

fn directory(text: &str) -> Result<PathBuf, &'static str> {
    let path = PathBuf::from(text);
    match path {
        path if path.starts_with("~") => {
            Err("`~` is only expanded by a shell, so this path would refer to a directory named `~`")
        }
        path if path.exists() && !path.is_dir() => Err("the path exists but is not a directory"),
        path => Ok(path),
    }
}

fn backup(reader: &mut Reader) -> Option<BackupSettings> {
    let directory = reader.read("backup.directory", "set it to a directory, such as /var/backups/carrack", directory);

    let remedy = format!("use a duration from 1s to {}, such as 1h", duration::format(BACKUP_INTERVAL_MAX));
    let interval = reader.read("backup.interval", &remedy, |text| match duration::parse(text) {
        Err(error) => Err(error.to_string()),
        Ok(interval) if (Duration::from_secs(1)..=BACKUP_INTERVAL_MAX).contains(&interval) => Ok(interval),
        Ok(_) => Err("the interval is out of range".into()),
    });
    let retain = reader.number("backup.retain", 1, BACKUPS_RETAINED_MAX);

    Some(BackupSettings { directory, interval: interval?, retain: retain? })
}

/// Reads `disk_reserve`. Returns `Some(None)` for `auto`, which derives the reserve from the disk size.
fn disk_reserve(reader: &mut Reader) -> Option<Option<u64>> {
    let remedy = format!("use a size such as 512MiB or 2GiB, 0MiB for no reserve, or {AUTO}");
    reader.read("disk_reserve", &remedy, |text| match text {
        AUTO => Ok(None),
        text => size::parse(text).map(Some),
    })
}

/// Reads `listen.http_connections`. Returns `Some(None)` for `auto`, the highest limit that carrack and the operating
/// system allow.
pub(super) fn http_connections(reader: &mut Reader) -> Option<Option<usize>> {
    let remedy = format!("use a whole number from {HTTP_CONNECTIONS_MIN} to {HTTP_CONNECTIONS_MAX}, or {AUTO}");
    reader.read("listen.http_connections", &remedy, |text| match text {
        AUTO => Ok(None),
        text => match text.parse::<usize>() {
            Ok(number) if (HTTP_CONNECTIONS_MIN..=HTTP_CONNECTIONS_MAX).contains(&number) => Ok(Some(number)),
            _ => Err("the value is not a valid connection limit"),
        },
    })
}

/// Reads the additional host names of the HTTP listener.
pub(super) fn http_names(reader: &mut Reader) -> Option<Vec<String>> {
    const NAME: &str = "listen.http_names";
    if reader.text(NAME).is_none() {
        return Some(Vec::new());
    }

    reader.read(NAME, "use a host name without a port, such as consul.example.org", |text| {
        let names = text.split(SEPARATOR).map(str::trim).filter(|text| !text.is_empty());
        let names = names.map(parse_host_name).collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
        match names.len() {
            0..=SERVER_ADDRESSES_MAX => Ok(names),
            count => Err(format!("{count} names are listed, but the limit is {SERVER_ADDRESSES_MAX}")),
        }
    })
}

/// Reads how long an agent may serve cached data without reaching a server. Returns `Some(None)` for no limit.
pub(super) fn agent_staleness_max(reader: &mut Reader) -> Option<Option<Duration>> {
    const NAME: &str = "staleness_max";
    if reader.text(NAME).is_none_or(|text| text == UNLIMITED) {
        return Some(None);
    }
    reader.duration(NAME).map(Some)
}

/// Returns the configured node name. Falls back to the name in the data directory, then to the host name.
fn node_name(reader: &mut Reader, stored_name: Option<Name>) -> Option<Name> {
    let remedy = "give this server a name, for example --node-name a";
    if stored_name.is_some() && !reader.is_explicitly_set("node_name") {
        return stored_name;
    }
    if reader.text("node_name").is_some() {
        return reader.read("node_name", remedy, |text| Name::parse("node name", text));
    }

    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = Name::parse("host name", &host);
    name.map_err(|error| {
        reader.add_problem(
            "node_name",
            &format!("the default is the host name, which is not a valid node name: {error}"),
            remedy,
        )
    })
    .ok()
}

fn recovery(reader: &mut Reader, purpose: Purpose) -> Option<Recovery> {
    const NAME: &str = "recovery_recipient";
    let remedy = "generate a key with `age-keygen` and use its public key, which starts with age1";
    let recipient = reader.read(NAME, remedy, |text| {
        let parse = |text: &str| text.trim().parse::<Recipient>().map(|key| key.to_string());
        let recipients = text.split(SEPARATOR).map(parse).collect::<Result<BTreeSet<_>, _>>();
        let recipients = recipients.map_err(|error| error.to_string())?;
        match recipients.len() {
            0..=RECOVERY_RECIPIENTS_MAX => Ok(Vec::from_iter(recipients).join(RECIPIENT_SEPARATOR)),
            count => Err(format!("{count} recipients are listed, but the limit is {RECOVERY_RECIPIENTS_MAX}")),
        }
    });

    let is_set = reader.text(NAME).is_some();
    let is_without_recovery = reader.switch("without_recovery")?;
    match (is_set, is_without_recovery) {
        (true, true) => reader.add_problem(
            NAME,
            "this setting conflicts with without_recovery = true",
            "remove either recovery_recipient or without_recovery",
        ),
        (false, false) if purpose == Purpose::Bootstrap => {
            let problem = "bootstrap requires a recovery key, which can decrypt the root key if every server is lost";
            reader.add_problem(
                NAME,
                problem,
                &format!("{remedy}; or pass --without-recovery to accept the risk of losing the root key"),
            );
        }
        _ => {}
    }

    recipient.map(Recovery::Recipient).or(is_without_recovery.then_some(Recovery::Without))
}

fn bundle(reader: &mut Reader) -> Option<BundleSettings> {
    let is_polled = reader.switch("bundle.polled");
    let remedy = format!("use whole seconds from 1s to {}, such as 5m", duration::format(REFRESH_HINT_MAX));
    let refresh_hint = reader.read("bundle.refresh_hint", &remedy, |text| match duration::parse(text) {
        Err(error) => Err(error.to_string()),
        Ok(hint) if hint.subsec_nanos() > 0 => Err("the duration is not a whole number of seconds".into()),
        Ok(hint) if hint.is_zero() || hint > REFRESH_HINT_MAX => Err("the duration is out of range".into()),
        Ok(hint) => Ok(hint),
    });

    Some(BundleSettings { is_polled: is_polled?, refresh_hint: refresh_hint? })
}

fn jwt(reader: &mut Reader) -> Option<JwtSettings> {
    const ISSUER: &str = "jwt.issuer";
    let is_set = reader.text(ISSUER).is_some();
    let issuer = reader.read(ISSUER, "use a URL such as https://id.example.org, without a query", |text| {
        let url = reqwest::Url::parse(text).map_err(|error| error.to_string())?;
        let is_valid = url.scheme() == "https" && url.query().is_none() && url.fragment().is_none();
        if is_valid {
            Ok(text.trim_end_matches('/').to_owned())
        } else {
            Err("the URL must begin with https:// and have no query or fragment".to_owned())
        }
    });

    let key_kind =
        reader.read("jwt.key_type", "use ec-p256, or rsa-2048 for verifiers that only support RSA", |text| {
            let kind = text.parse::<KeyKind>().map_err(|error| error.to_string())?;
            if can_sign_jwts(kind) {
                Ok(kind)
            } else {
                Err(format!("SPIFFE does not allow JWT-SVIDs signed by {kind} keys"))
            }
        });

    if is_set && issuer.is_none() {
        return None;
    }
    Some(JwtSettings { issuer, key_kind: key_kind? })
}

fn ca(reader: &mut Reader) -> Option<CaConfig> {
    let leaf_ttl = reader.duration("ca.leaf_cert_ttl");
    let intermediate_ttl = reader.duration("ca.intermediate_cert_ttl");
    let root_ttl = reader.duration("ca.root_cert_ttl");
    let key_kind = key_kind(reader);
    let csr_max_per_second = reader.rate("ca.csr_max_per_second", CSR_LIMIT_MAX);
    let csr_max_concurrent = reader.number("ca.csr_max_concurrent", 0, u64::from(CSR_LIMIT_MAX));

    let config = CaConfig {
        leaf_ttl: leaf_ttl?,
        intermediate_ttl: intermediate_ttl?,
        root_ttl: root_ttl?,
        key_kind: key_kind?,
        csr_max_per_second: csr_max_per_second?,
        csr_max_concurrent: u32::try_from(csr_max_concurrent?).ok()?,
    };

    check_ca_config(reader, config);
    Some(config)
}

fn key_kind(reader: &mut Reader) -> Option<KeyKind> {
    let bits = reader.number("ca.private_key_bits", 1, 1 << 16)?;
    let remedy = "change ca.private_key_type and ca.private_key_bits together";
    let bits = u32::try_from(bits).ok()?;
    reader.read("ca.private_key_type", remedy, |key_type| KeyKind::from_consul(key_type, bits))
}

/// Records every violated limit of the CA configuration. `CaConfig::validate` stops at the first error, so each invalid
/// value is replaced with a valid one before validating again.
fn check_ca_config(reader: &mut Reader, mut config: CaConfig) {
    while let Err(error) = config.validate() {
        let (name, remedy) = match error {
            BadCaConfig::LeafTooShort(_) | BadCaConfig::LeafTooLong(_) => {
                config.leaf_ttl = LEAF_TTL_MIN;
                ("ca.leaf_cert_ttl", "use a duration from 1h to 8760h")
            }
            BadCaConfig::IntermediateTooShort(_) | BadCaConfig::IntermediateBelowLeaves { .. } => {
                config.intermediate_ttl = INTERMEDIATE_TTL_MIN.max(config.leaf_ttl * 3);
                ("ca.intermediate_cert_ttl", "increase ca.intermediate_cert_ttl, or decrease ca.leaf_cert_ttl")
            }
            BadCaConfig::RootBelowIntermediate { .. } | BadCaConfig::RootTooLong(_) => {
                config.root_ttl = config.intermediate_ttl;
                if config.root_ttl > ROOT_TTL_MAX {
                    config.intermediate_ttl = ROOT_TTL_MAX;
                    config.root_ttl = ROOT_TTL_MAX;
                }
                ("ca.root_cert_ttl", "use a duration between ca.intermediate_cert_ttl and 876000h")
            }
            BadCaConfig::LimitTooHigh { .. } => {
                config.csr_max_per_second = 0;
                config.csr_max_concurrent = 0;
                ("ca.csr_max_per_second", "use 0 to derive the limit from the CPU")
            }
        };

        reader.add_problem(name, &error.to_string(), remedy);
    }
}

/// Reads the servers' gRPC addresses from `server_address`, in the order given.
pub(super) fn server_addresses(reader: &mut Reader) -> Option<Vec<HostPort>> {
    const NAME: &str = "server_address";
    if reader.text(NAME).is_none() {
        return Some(Vec::new());
    }

    let remedy = format!("use a host name or IP address, and add a port if it is not {GRPC_PORT}");
    let read = |text: &str| {
        let addresses = text.split(SEPARATOR).map(str::trim).filter(|text| !text.is_empty());
        let addresses: Vec<HostPort> = addresses.map(server_address).collect::<Result<_, _>>()?;
        match addresses.len() {
            0..=SERVER_ADDRESSES_MAX => Ok(addresses),
            count => Err(format!("{count} addresses are listed, but the limit is {SERVER_ADDRESSES_MAX}")),
        }
    };
    reader.read(NAME, &remedy, read)
}

fn server_address(text: &str) -> Result<HostPort, String> {
    HostPort::parse_with_default_port(text, GRPC_PORT).map_err(|reason| format!("`{}`: {reason}", Redacted::new(text)))
}

/// Reads how long a secondary may rely on data from its last contact with the primary. Returns `Some(None)` for no
/// limit.
fn staleness_max(reader: &mut Reader, name: &'static str) -> Option<Option<Duration>> {
    optional_limit(reader, name, "a secondary datacenter records its contact with the primary only periodically")
}

/// Reads a duration that can be unlimited. `reason` explains its minimum.
fn optional_limit(reader: &mut Reader, name: &'static str, reason: &str) -> Option<Option<Duration>> {
    if reader.text(name).is_none_or(|text| text == UNLIMITED) {
        return Some(None);
    }

    let limit = reader.duration(name)?;
    if limit < STALENESS_MIN {
        let problem = format!("the duration is too short, because {reason}");
        let remedy = format!("use at least {}, or {UNLIMITED}", duration::format(STALENESS_MIN));
        reader.add_problem(name, &problem, &remedy);
    }

    Some(Some(limit))
}

/// Reads `default_intention_policy`. Returns `None` if it is invalid, or if it is unset, in which case the ACL default
/// policy applies.
fn default_intention_policy(reader: &mut Reader) -> Option<Action> {
    reader.read("default_intention_policy", "use allow or deny, or remove the setting", |text| {
        let action = [Action::Allow, Action::Deny].into_iter().find(|action| action.as_str() == text);
        action.ok_or("unknown policy")
    })
}

fn linkerd(reader: &mut Reader) -> Option<LinkerdSettings> {
    let remedy = "use the name of a Kubernetes namespace, such as linkerd";
    let namespace = reader.read("linkerd.namespace", remedy, |text| match text.parse::<DnsName>() {
        Ok(_) if text.contains('.') => Err("a Kubernetes namespace name cannot contain dots".to_owned()),
        Ok(name) => Ok(name.to_string()),
        Err(error) => Err(error.to_string()),
    });
    let auth_method = auth_method(reader, "linkerd.auth_method");
    Some(LinkerdSettings { namespace: namespace?, auth_method: auth_method? })
}

/// Reads the name of an auth method. Returns `Some(None)` if the setting is unset.
fn auth_method(reader: &mut Reader, name: &'static str) -> Option<Option<Name>> {
    if reader.text(name).is_none() {
        return Some(None);
    }
    let remedy = "use the name of an auth method, as shown by `carrack acl auth-method list`";
    reader.read(name, remedy, |text| Name::parse("auth method", text)).map(Some)
}

fn raft(reader: &mut Reader) -> Option<RaftSettings> {
    let heartbeat_interval = reader.duration("raft.heartbeat_interval");
    let election_timeout_min = reader.duration("raft.election_timeout_min");
    let election_timeout_max = reader.duration("raft.election_timeout_max");
    let snapshot_threshold = reader.number("raft.snapshot_threshold", SNAPSHOT_THRESHOLD_MIN, SNAPSHOT_THRESHOLD_MAX);
    let trailing_logs = reader.number("raft.trailing_logs", 0, SNAPSHOT_THRESHOLD_MAX);

    let heartbeat = heartbeat_interval?;
    let timeout_min = election_timeout_min?;
    let timeout_max = election_timeout_max?;
    let format_duration = duration::format;

    if heartbeat < HEARTBEAT_MIN {
        let remedy = format!("use at least {}", format_duration(HEARTBEAT_MIN));
        reader.add_problem(
            "raft.heartbeat_interval",
            "heartbeats this frequent would leave no CPU time for issuing certificates",
            &remedy,
        );
    }

    if timeout_min < heartbeat * 3 {
        let problem = format!(
            "the election timeout must be at least three heartbeat intervals ({} each), so that one lost \
             heartbeat does not trigger an election",
            format_duration(heartbeat)
        );
        reader.add_problem(
            "raft.election_timeout_min",
            &problem,
            &format!("use at least {}", format_duration(heartbeat * 3)),
        );
    }

    if timeout_max <= timeout_min || timeout_max > ELECTION_TIMEOUT_MAX {
        let problem = format!(
            "the maximum election timeout is out of range: it must be longer than raft.election_timeout_min ({}) \
             to avoid split votes, and must not exceed the upper limit",
            format_duration(timeout_min)
        );
        let remedy = format!(
            "use a value such as {}; the limit is {}",
            format_duration(timeout_min * 2),
            format_duration(ELECTION_TIMEOUT_MAX)
        );
        reader.add_problem("raft.election_timeout_max", &problem, &remedy);
    }

    let snapshot_threshold = snapshot_threshold?;
    let trailing_logs = trailing_logs?;
    Some(RaftSettings {
        heartbeat_interval: heartbeat,
        election_timeout_min: timeout_min,
        election_timeout_max: timeout_max,
        snapshot_threshold,
        trailing_logs,
    })
}

/// Normalizes a log level, including aliases that other programs use, or passes a filter through.
///
/// Returns `None` for any other word. `tracing` would treat that word as a target name, and nothing would be logged.
pub fn level(text: &str) -> Option<String> {
    let word = text.trim().to_lowercase();
    let normalized = match &*word {
        "error" | "warn" | "info" | "debug" | "trace" | "off" => &word,
        // The numeric levels are those that `tracing` accepts.
        "err" | "fatal" | "critical" | "1" => "error",
        "warning" | "2" => "warn",
        "3" => "info",
        "verbose" | "4" => "debug",
        "5" => "trace",
        "none" | "0" => "off",
        _ if text.contains(['=', ',', ':', '[']) || word.starts_with("carrack") => return Some(text.to_owned()),
        _ => return None,
    };
    Some(normalized.to_owned())
}

pub(super) fn log(reader: &mut Reader) -> Option<LogSettings> {
    let format = reader.read("log.format", "use auto, pretty or json", |text| match text {
        "auto" => Ok(LogFormat::Auto),
        "pretty" => Ok(LogFormat::Pretty),
        "json" => Ok(LogFormat::Json),
        _ => Err("unknown log format"),
    });

    let level = reader.read("log.level", "use error, warn, info, debug or trace", |text| {
        let level = level(text).ok_or("unknown log level")?;
        let parsed = tracing_subscriber::EnvFilter::builder().parse(&level);
        parsed.map(|_| level).map_err(|_| "the value is not a valid log filter")
    });

    Some(LogSettings { format: format?, level: level? })
}
