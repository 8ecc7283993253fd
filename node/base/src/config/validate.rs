//! The rules of each setting and those between settings. Every rule is looked at, so that all problems are told at once.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use carrack_authority::{
    ca_config::{BadCaConfig, CSR_LIMIT_MAX, CaConfig, INTERMEDIATE_TTL_MIN, LEAF_TTL_MIN, ROOT_TTL_MAX},
    intention::Action,
    key::KeyKind,
    partners::REFRESH_HINT_MAX,
    redacted::Given,
    spiffe::{Name, TrustDomain},
    trust::signs_jwts,
    x509::dns_name::DnsName,
};

use super::{
    AclSettings, BundleSettings, Config, HostPort, JwtSettings, LinkerdSettings, LogFormat, LogSettings, Purpose,
    RaftSettings, Recovery, duration, host_name,
    key::SEPARATOR,
    listeners::{GRPC_PORT, Listeners},
    read::Reader,
    size,
};
use crate::data_directory::{has_detected_address, remembered_address, server_of};

/// Shorter heartbeats than this cost more CPU than they win in failover.
const HEARTBEAT_MIN: Duration = Duration::from_millis(10);
/// A follower that waits longer than this for a new leader is an outage.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Fewer entries than this and the server does nothing but snapshots.
const SNAPSHOT_THRESHOLD_MIN: u64 = 100;
/// More entries than this and a restart replays for minutes.
const SNAPSHOT_THRESHOLD_MAX: u64 = 10_000_000;

/// A secondary writes at least every 30 s that it has heard the primary: half of this, so that one that is late is none that is missing.
const STALENESS_MIN: Duration = Duration::from_secs(60);
/// Every server of two datacenters, and room.
const SERVER_ADDRESSES_MAX: usize = 32;
/// With fewer connections a handful of blocking queries shuts out everybody else.
const HTTP_CONNECTIONS_MIN: usize = 16;
/// More than any system allows a process.
const HTTP_CONNECTIONS_MAX: usize = 1_000_000;
/// A value that is found by itself.
pub const AUTO: &str = "auto";
/// No bound on a span of time.
pub const UNLIMITED: &str = "unlimited";

/// The configuration; `None` only if the reader has problems.
pub(super) fn config(reader: &mut Reader, purpose: Purpose) -> Option<Config> {
    let data_dir = data_dir(reader);
    let disk_reserve = disk_reserve(reader);
    let kept = data_dir.as_deref().and_then(server_of);
    let datacenter = match &kept {
        Some(kept) if !reader.is_given("datacenter") => Some(kept.datacenter.clone()),
        _ => reader.read("datacenter", "use a short name such as dc1", |text| Name::parse("datacenter", text)),
    };
    // A detected address that the machine has lost is also the recorded one.
    let is_recorded = kept.is_some() && !data_dir.as_deref().is_some_and(has_detected_address);
    let node_name = node_name(reader, kept.map(|kept| kept.name));
    let remembered = data_dir.as_deref().and_then(remembered_address);
    let trust_domain = reader.read("trust_domain", "use a name such as example.org", str::parse::<TrustDomain>);
    let recovery = recovery(reader, purpose);
    let server_addresses = server_addresses(reader);
    let listeners = Listeners::read(reader);
    let advertise = listeners.advertise(reader, remembered, is_recorded);
    let (ca, raft, log) = (ca(reader), raft(reader), log(reader));
    let halt_staleness_max = staleness_max(reader, "ca.halt_staleness_max");
    let token_staleness_max = staleness_max(reader, "acl.token_staleness_max");
    let default_intention_policy = default_intention_policy(reader);
    let (linkerd, istio_auth_method) = (linkerd(reader), auth_method(reader, "istio.auth_method"));
    let (bundle, jwt) = (bundle(reader), jwt(reader));
    Some(Config {
        data_dir: data_dir?,
        disk_reserve: disk_reserve?,
        datacenter: datacenter?,
        node_name: node_name?,
        trust_domain,
        recovery,
        server_addresses: server_addresses?,
        listen: listeners.complete()?,
        advertise: advertise?,
        ca: ca?,
        halt_staleness_max: halt_staleness_max?,
        acl: AclSettings { token_staleness_max: token_staleness_max? },
        default_intention_policy,
        linkerd: linkerd?,
        istio_auth_method: istio_auth_method?,
        bundle: bundle?,
        jwt: jwt?,
        raft: raft?,
        log: log?,
    })
}

pub(super) fn data_dir(reader: &mut Reader) -> Option<PathBuf> {
    let remedy = "name a directory, for example --data-dir /var/lib/carrack";
    reader.require("data_dir", remedy, |text| {
        let path = PathBuf::from(text);
        match path {
            path if path.starts_with("~") => {
                Err("a shell would have replaced `~`; here it is a directory of that name")
            }
            path if path.exists() && !path.is_dir() => Err("it exists and is no directory"),
            path => Ok(path),
        }
    })
}

/// `Some(None)`: by the size of the disk.
fn disk_reserve(reader: &mut Reader) -> Option<Option<u64>> {
    let remedy = format!("write it like 512MiB or 2GiB, 0MiB for none, or {AUTO}");
    reader.read("disk_reserve", &remedy, |text| match text {
        AUTO => Ok(None),
        text => size::parse(text).map(Some),
    })
}

/// `Some(None)`: as many as this program and the system allow.
pub(super) fn http_connections(reader: &mut Reader) -> Option<Option<usize>> {
    let remedy = format!("write a whole number from {HTTP_CONNECTIONS_MIN} to {HTTP_CONNECTIONS_MAX}, or {AUTO}");
    reader.read("listen.http_connections", &remedy, |text| match text {
        AUTO => Ok(None),
        text => match text.parse::<usize>() {
            Ok(number) if (HTTP_CONNECTIONS_MIN..=HTTP_CONNECTIONS_MAX).contains(&number) => Ok(Some(number)),
            _ => Err("it is none of these"),
        },
    })
}

/// Names of this machine.
pub(super) fn http_names(reader: &mut Reader) -> Option<Vec<String>> {
    const NAME: &str = "listen.http_names";
    if reader.text(NAME).is_none() {
        return Some(Vec::new());
    }
    reader.read(NAME, "write a host name without a port, such as consul.example.org", |text| {
        let names = text.split(SEPARATOR).map(str::trim).filter(|text| !text.is_empty());
        let names: Vec<String> = names.map(host_name).collect::<Result<_, _>>()?;
        match names.len() {
            0..=SERVER_ADDRESSES_MAX => Ok(names),
            count => Err(format!("{count} names are given, the most is {SERVER_ADDRESSES_MAX}")),
        }
    })
}

/// How long an agent answers by what it knows; `Some(None)`: without bound.
pub(super) fn agent_staleness_max(reader: &mut Reader) -> Option<Option<Duration>> {
    const NAME: &str = "staleness_max";
    if reader.text(NAME).is_none_or(|text| text == UNLIMITED) {
        return Some(None);
    }
    reader.duration(NAME).map(Some)
}

/// As configured, as the data directory has it, or the host's.
fn node_name(reader: &mut Reader, kept: Option<Name>) -> Option<Name> {
    let remedy = "give this server a name, for example --node-name a";
    if kept.is_some() && !reader.is_given("node_name") {
        return kept;
    }
    if reader.text("node_name").is_some() {
        return reader.read("node_name", remedy, |text| Name::parse("node name", text));
    }
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = Name::parse("the host's name", &host);
    name.map_err(|error| reader.refuse("node_name", &format!("it is taken from the host, but {error}"), remedy)).ok()
}

fn recovery(reader: &mut Reader, purpose: Purpose) -> Option<Recovery> {
    const NAME: &str = "recovery_recipient";
    let remedy = "make one with `age-keygen` and give its public key, which begins with age1";
    let recipient = reader.read(NAME, remedy, |text| text.parse::<age::x25519::Recipient>().map(|key| key.to_string()));
    let is_given = reader.text(NAME).is_some();
    let is_without = reader.switch("without_recovery")?;
    match (is_given, is_without) {
        (true, true) => reader.refuse(NAME, "without_recovery = true contradicts it", "leave one of them out"),
        (false, false) if purpose == Purpose::Bootstrap => {
            let why = "the first server must know who can open the root key when every server is lost";
            reader.refuse(NAME, why, &format!("{remedy}; or accept that loss with --without-recovery"));
        }
        _ => {}
    }
    recipient.map(Recovery::Recipient).or(is_without.then_some(Recovery::Without))
}

fn bundle(reader: &mut Reader) -> Option<BundleSettings> {
    let is_polled = reader.switch("bundle.polled");
    let remedy = format!("use whole seconds from 1s to {}, such as 5m", duration::format(REFRESH_HINT_MAX));
    let refresh_hint = reader.read("bundle.refresh_hint", &remedy, |text| match duration::parse(text) {
        Err(error) => Err(error.to_string()),
        Ok(hint) if hint.subsec_nanos() > 0 => Err("it is not a whole number of seconds".into()),
        Ok(hint) if hint.is_zero() || hint > REFRESH_HINT_MAX => Err("it is out of range".into()),
        Ok(hint) => Ok(hint),
    });
    Some(BundleSettings { is_polled: is_polled?, refresh_hint: refresh_hint? })
}

fn jwt(reader: &mut Reader) -> Option<JwtSettings> {
    const ISSUER: &str = "jwt.issuer";
    let is_given = reader.text(ISSUER).is_some();
    let issuer = reader.read(ISSUER, "write it like https://id.example.org, without a query", |text| {
        let url = reqwest::Url::parse(text).map_err(|error| error.to_string())?;
        let is_whole = url.scheme() == "https" && url.query().is_none() && url.fragment().is_none();
        if is_whole { Ok(text.trim_end_matches('/').to_owned()) } else { Err("it must begin with https://".to_owned()) }
    });
    let key_kind = reader.read("jwt.key_type", "use ec-p256, or rsa-2048 for verifiers that know RSA alone", |text| {
        let kind = text.parse::<KeyKind>().map_err(|error| error.to_string())?;
        if signs_jwts(kind) { Ok(kind) } else { Err(format!("SPIFFE has no JWT-SVIDs that are signed by {kind}")) }
    });
    if is_given && issuer.is_none() {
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
    refuse_bad_ca(reader, config);
    Some(config)
}

fn key_kind(reader: &mut Reader) -> Option<KeyKind> {
    let bits = reader.number("ca.private_key_bits", 1, 1 << 16)?;
    let remedy = "change ca.private_key_type and ca.private_key_bits together";
    let bits = u32::try_from(bits).ok()?;
    reader.read("ca.private_key_type", remedy, |key_type| KeyKind::from_consul(key_type, bits))
}

/// Tells every bound that is broken: the domain's own check ends at its first, so each broken value is replaced and looked past.
fn refuse_bad_ca(reader: &mut Reader, mut config: CaConfig) {
    while let Err(error) = config.validate() {
        let (name, remedy) = match error {
            BadCaConfig::LeafTooShort(_) | BadCaConfig::LeafTooLong(_) => {
                config.leaf_ttl = LEAF_TTL_MIN;
                ("ca.leaf_cert_ttl", "use 1h to 8760h")
            }
            BadCaConfig::IntermediateTooShort(_) | BadCaConfig::IntermediateBelowLeaves { .. } => {
                config.intermediate_ttl = INTERMEDIATE_TTL_MIN.max(config.leaf_ttl * 3);
                ("ca.intermediate_cert_ttl", "make it longer, or ca.leaf_cert_ttl shorter")
            }
            BadCaConfig::RootBelowIntermediate { .. } | BadCaConfig::RootTooLong(_) => {
                config.root_ttl = config.intermediate_ttl;
                if config.root_ttl > ROOT_TTL_MAX {
                    config.intermediate_ttl = ROOT_TTL_MAX;
                    config.root_ttl = ROOT_TTL_MAX;
                }
                ("ca.root_cert_ttl", "use a span between ca.intermediate_cert_ttl and 876000h")
            }
            BadCaConfig::LimitTooHigh { .. } => {
                config.csr_max_per_second = 0;
                config.csr_max_concurrent = 0;
                ("ca.csr_max_per_second", "use 0 to derive it from the CPU")
            }
        };
        reader.refuse(name, &error.to_string(), remedy);
    }
}

/// Where other servers answer agents, in the order in which they were given.
pub(super) fn server_addresses(reader: &mut Reader) -> Option<Vec<HostPort>> {
    const NAME: &str = "server_address";
    if reader.text(NAME).is_none() {
        return Some(Vec::new());
    }
    let remedy = format!("write a host name or IP address, with a port where it is not {GRPC_PORT}");
    let read = |text: &str| {
        let addresses = text.split(SEPARATOR).map(str::trim).filter(|text| !text.is_empty());
        let addresses: Vec<HostPort> = addresses.map(server_address).collect::<Result<_, _>>()?;
        match addresses.len() {
            0..=SERVER_ADDRESSES_MAX => Ok(addresses),
            count => Err(format!("{count} addresses are given, the most is {SERVER_ADDRESSES_MAX}")),
        }
    };
    reader.read(NAME, &remedy, read)
}

fn server_address(text: &str) -> Result<HostPort, String> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let address = match bare.parse::<IpAddr>() {
        Ok(address) => Ok(HostPort { host: address.to_string(), port: GRPC_PORT }),
        Err(_) if text.contains(':') => text.parse::<HostPort>(),
        Err(_) => host_name(text).map(|host| HostPort { host, port: GRPC_PORT }),
    };
    let address = address.map_err(|reason| format!("`{}`: {reason}", Given::new(text)))?;
    if address.port == 0 { Err(format!("`{}`: port 0 is none", Given::new(text))) } else { Ok(address) }
}

/// How long a secondary goes by what it heard of the primary last; `Some(None)`: without bound.
fn staleness_max(reader: &mut Reader, name: &'static str) -> Option<Option<Duration>> {
    if reader.text(name).is_none_or(|text| text == UNLIMITED) {
        return Some(None);
    }
    let most = reader.duration(name)?;
    if most < STALENESS_MIN {
        let why = "a secondary notes only now and then that the primary was heard";
        let remedy = format!("use at least {}, or {UNLIMITED}", duration::format(STALENESS_MIN));
        reader.refuse(name, why, &remedy);
    }
    Some(Some(most))
}

/// `None`: what ACLs do with what no rule names, or the reader has a problem with it.
fn default_intention_policy(reader: &mut Reader) -> Option<Action> {
    reader.read("default_intention_policy", "write allow or deny, or leave it out", |text| {
        let action = [Action::Allow, Action::Deny].into_iter().find(|action| action.as_str() == text);
        action.ok_or("there is no such policy")
    })
}

fn linkerd(reader: &mut Reader) -> Option<LinkerdSettings> {
    let remedy = "write the name of a namespace in Kubernetes, such as linkerd";
    let namespace = reader.read("linkerd.namespace", remedy, |text| match text.parse::<DnsName>() {
        Ok(_) if text.contains('.') => Err("a namespace has no dots".to_owned()),
        Ok(name) => Ok(name.to_string()),
        Err(error) => Err(error.to_string()),
    });
    let auth_method = auth_method(reader, "linkerd.auth_method");
    Some(LinkerdSettings { namespace: namespace?, auth_method: auth_method? })
}

/// `Some(None)`: none is named.
fn auth_method(reader: &mut Reader, name: &'static str) -> Option<Option<Name>> {
    if reader.text(name).is_none() {
        return Some(None);
    }
    let remedy = "name an auth method: `carrack acl auth-method list` has them";
    reader.read(name, remedy, |text| Name::parse("auth method", text)).map(Some)
}

fn raft(reader: &mut Reader) -> Option<RaftSettings> {
    let heartbeat_interval = reader.duration("raft.heartbeat_interval");
    let election_timeout_min = reader.duration("raft.election_timeout_min");
    let election_timeout_max = reader.duration("raft.election_timeout_max");
    let snapshot_threshold = reader.number("raft.snapshot_threshold", SNAPSHOT_THRESHOLD_MIN, SNAPSHOT_THRESHOLD_MAX);
    let trailing_logs = reader.number("raft.trailing_logs", 0, SNAPSHOT_THRESHOLD_MAX);
    let (heartbeat, least, most) = (heartbeat_interval?, election_timeout_min?, election_timeout_max?);
    let shown = duration::format;
    if heartbeat < HEARTBEAT_MIN {
        let remedy = format!("use at least {}", shown(HEARTBEAT_MIN));
        reader.refuse("raft.heartbeat_interval", "so many heartbeats leave no CPU for issuing", &remedy);
    }
    if least < heartbeat * 3 {
        let why = format!("one lost heartbeat ({}) must not start an election", shown(heartbeat));
        reader.refuse("raft.election_timeout_min", &why, &format!("use at least {}", shown(heartbeat * 3)));
    }
    if most <= least || most > ELECTION_TIMEOUT_MAX {
        let why = format!("it must be longer than raft.election_timeout_min ({}), or elections tie", shown(least));
        let remedy = format!("use for example {}, at most {}", shown(least * 2), shown(ELECTION_TIMEOUT_MAX));
        reader.refuse("raft.election_timeout_max", &why, &remedy);
    }
    let (snapshot_threshold, trailing_logs) = (snapshot_threshold?, trailing_logs?);
    Some(RaftSettings {
        heartbeat_interval: heartbeat,
        election_timeout_min: least,
        election_timeout_max: most,
        snapshot_threshold,
        trailing_logs,
    })
}

/// A level as other programs call it, or a filter. A word that is neither would be a filter for the part of a program that is called so, and
/// nothing would be logged.
pub fn level(text: &str) -> Option<String> {
    let word = text.trim().to_lowercase();
    let known = match &*word {
        "error" | "warn" | "info" | "debug" | "trace" | "off" => &word,
        // The numbers are those of the library that filters.
        "err" | "fatal" | "critical" | "1" => "error",
        "warning" | "2" => "warn",
        "3" => "info",
        "verbose" | "4" => "debug",
        "5" => "trace",
        "none" | "0" => "off",
        _ if text.contains(['=', ',', ':', '[']) || word.starts_with("carrack") => return Some(text.to_owned()),
        _ => return None,
    };
    Some(known.to_owned())
}

pub(super) fn log(reader: &mut Reader) -> Option<LogSettings> {
    let format = reader.read("log.format", "write auto, pretty or json", |text| match text {
        "auto" => Ok(LogFormat::Auto),
        "pretty" => Ok(LogFormat::Pretty),
        "json" => Ok(LogFormat::Json),
        _ => Err("there is no such form"),
    });
    let level = reader.read("log.level", "write error, warn, info, debug or trace", |text| {
        let level = level(text).ok_or("there is no such level")?;
        let parsed = tracing_subscriber::EnvFilter::builder().parse(&level);
        parsed.map(|_| level).map_err(|_| "it is no filter of log lines")
    });
    Some(LogSettings { format: format?, level: level? })
}
