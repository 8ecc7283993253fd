//! Every setting of a server and of an agent, once: its key in the file, its flag, its default, what it is for. File, environment, flags and
//! `config show` follow it.

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The key in the TOML file, with its table: `listen.raft`.
    pub name: &'static str,
    /// The long flag without its dashes: `listen-raft`.
    pub flag: &'static str,
    /// The form of its value, for help.
    pub form: &'static str,
    /// The value without any setting; empty: none, or derived from other settings.
    pub default: &'static str,
    /// What it is for: one line of help.
    pub about: &'static str,
}

/// The settings of one kind of process.
#[derive(Debug)]
pub struct Schema {
    /// Each of them, in the order of `config show`.
    pub keys: &'static [Key],
    /// How their environment variables begin.
    prefix: &'static str,
    /// The command that prints all of them.
    pub show: &'static str,
    /// What the file has any number of, each as a table of its own: `[[files]]`.
    pub tables: Option<&'static str>,
}

/// The settings of a server.
pub static SERVER: Schema = Schema { keys: KEYS, prefix: VARIABLE_PREFIX, show: "carrack config show", tables: None };
/// The settings of an agent. What a server has too has the same name and flag.
pub static AGENT: Schema = Schema {
    keys: AGENT_KEYS,
    prefix: "CARRACK_AGENT_",
    show: "carrack config show --agent",
    tables: Some(super::files::TABLES),
};

impl Schema {
    /// The environment variable of a setting: `CARRACK_LISTEN_RAFT`.
    pub fn variable(&self, key: &Key) -> String {
        format!("{}{}", self.prefix, key.name.replace('.', "_").to_uppercase())
    }

    /// The setting of this name.
    pub fn find(&self, name: &str) -> Option<&'static Key> {
        self.keys.iter().find(|key| key.name == name)
    }

    /// The setting whose name is most like this one, for "did you mean"; `None` if none is close.
    pub fn closest(&self, name: &str) -> Option<&'static Key> {
        if name.len() > NAME_BYTES_MAX {
            return None;
        }
        let last = |name: &'static str| name.rsplit('.').next().unwrap_or(name);
        let distance = |key: &&Key| edits(name, key.name).min(edits(name, last(key.name)));
        // Of a short name that many edits leave nothing.
        let most = EDITS_MAX.min(name.len() / 3);
        self.keys.iter().min_by_key(distance).filter(|key| distance(key) <= most)
    }

    /// Whether there is a table of this name.
    pub fn is_table(&self, name: &str) -> bool {
        self.keys.iter().any(|key| key.name.split_once('.').is_some_and(|(table, _)| table == name))
    }
}

/// Whether a variable that begins like one of ours is one: of a server, of an agent, or of the command line.
pub fn is_known_variable(name: &str) -> bool {
    let is_of = |schema: &Schema| schema.keys.iter().any(|key| schema.variable(key) == name);
    OTHER_VARIABLES.contains(&name) || is_of(&SERVER) || is_of(&AGENT)
}

impl Key {
    /// Whether the flag stands without a value.
    pub fn is_switch(&self) -> bool {
        self.form == SWITCH
    }

    /// Whether there may be several values: the flag is repeated, the file has a list, and one text has them with [`SEPARATOR`] between.
    pub fn is_list(&self) -> bool {
        [ADDRESSES, NAMES].contains(&self.form)
    }
}

/// How each environment variable of carrack begins.
pub const VARIABLE_PREFIX: &str = "CARRACK_";
/// The form of a setting whose flag stands without a value.
const SWITCH: &str = "true|false";
/// The form of a setting that names any number of servers.
const ADDRESSES: &str = "HOST[:PORT]";
/// The form of a setting that gives this machine any number of names.
const NAMES: &str = "HOST";
/// What stands between the values of a list.
pub const SEPARATOR: &str = ",";

/// The variable that overrides `log.level`, of servers, agents and everything else that logs.
pub const LOG_VARIABLE: &str = "CARRACK_LOG";

/// Variables that begin like settings and are read by the command line itself.
pub const OTHER_VARIABLES: [&str; 11] = [
    "CARRACK_AGENT_TOKEN",
    "CARRACK_BOOTSTRAP_SECRET",
    "CARRACK_CACERT",
    "CARRACK_CONFIG",
    "CARRACK_FORMAT",
    "CARRACK_HTTP_ADDR",
    "CARRACK_JOIN_PRIMARY_TOKEN",
    "CARRACK_JOIN_TOKEN",
    LOG_VARIABLE,
    "CARRACK_PROBE",
    "CARRACK_TOKEN",
];

macro_rules! keys {
    ($keys:ident: $($name:literal, $flag:literal, $form:expr, $default:literal: $about:literal;)*) => {
        const $keys: &[Key] =
            &[$(Key { name: $name, flag: $flag, form: $form, default: $default, about: $about }),*];
    };
}

keys! {
    AGENT_KEYS:
    "data_dir", "data-dir", "DIR", "/var/lib/carrack-agent":
        "Directory for the agent's key and certificate; made if missing, private to this user";
    "server_address", "server-address", ADDRESSES, "":
        "A server of the datacenter, where those that the agent knew are no more; default port 8503; may be repeated";
    "staleness_max", "staleness-max", "DURATION|unlimited", "unlimited":
        "How long the agent answers by what it knows while no server is heard";
    "listen.http", "listen-http", "IP:PORT", "127.0.0.1:8500":
        "Where the agent answers the workloads of this host; loopback only";
    "listen.http_connections", "http-connections", "NUMBER|auto", "auto":
        "Most connections at once to listen.http; auto: 65536, or fewer where the system limits open files";
    "listen.http_names", "http-name", NAMES, "":
        "A name of this machine by which clients without a token may ask listen.http, beside its own and localhost; may be repeated";
    "listen.socket", "listen-socket", "PATH|off", "off":
        "Unix socket at which programs of this host get their identity: SPIFFE's Workload API, Envoy's SDS and ext_authz";
    "socket.auth_method", "socket-auth-method", "NAME", "unix":
        "Auth method whose binding rules say what the programs at listen.socket are";
    "socket.bearer_token_file", "socket-bearer-token-file", "FILE", "":
        "In a pod: what the platform has signed for it, read for each login; every program at listen.socket is the pod's";
    "log.format", "log-format", "auto|pretty|json", "auto":
        "Form of log lines; auto: pretty on a terminal, JSON otherwise";
    "log.level", "log-level", "FILTER", "info":
        "Least level of log lines, or a filter such as info,carrack=debug";
}

keys! {
    KEYS:
    "data_dir", "data-dir", "DIR", "/var/lib/carrack":
        "Directory for keys, log and snapshots; made if missing, private to this user";
    "disk_reserve", "disk-reserve", "SIZE|auto", "auto":
        "Free space beside the data directory below which no leaf, token or other new record is taken; auto: by the size of the disk";
    "datacenter", "datacenter", "NAME", "dc1":
        "Name of this server's datacenter";
    "node_name", "node-name", "NAME", "":
        "Name of this server; default: as the data directory has it, else the host's name";
    "trust_domain", "trust-domain", "NAME", "":
        "At bootstrap: the trust domain; default: <uuid>.carrack";
    "recovery_recipient", "recovery-recipient", "AGE1...", "":
        "At bootstrap: age public key to which the root key is sealed too";
    "without_recovery", "without-recovery", SWITCH, "false":
        "At bootstrap: no recovery key; the root key is lost with the servers' keys";
    "server_address", "server-address", ADDRESSES, "":
        "Another server, or one of the primary, where none is found at the recorded addresses; default port 8503; may be repeated";
    "default_intention_policy", "default-intention-policy", "allow|deny", "":
        "What holds between services that no intention is about; default: as ACLs have it, deny";
    "listen.address", "listen-address", "IP", "0.0.0.0":
        "Address of the raft, grpc, wan and https listeners that have none of their own";
    "listen.raft", "listen-raft", "IP:PORT", "":
        "Raft and cluster, between servers; default port 8300";
    "listen.grpc", "listen-grpc", "IP:PORT", "":
        "gRPC of agents and first contact of joining servers; default port 8503";
    "listen.wan", "listen-wan", "IP:PORT|off", "":
        "Servers of other datacenters; default port 8302";
    "listen.http", "listen-http", "IP:PORT|off", "127.0.0.1:8500":
        "Consul-compatible HTTP, loopback only";
    "listen.http_connections", "http-connections", "NUMBER|auto", "auto":
        "Most connections at once to listen.http; auto: 65536, or fewer where the system limits open files";
    "listen.http_names", "http-name", NAMES, "":
        "A name of this machine by which clients without a token may ask listen.http, beside its own and localhost; may be repeated";
    "listen.https", "listen-https", "IP:PORT|off", "":
        "Consul-compatible HTTP over TLS; default port 8501";
    "listen.metrics", "listen-metrics", "IP:PORT|off", "off":
        "Own plain listener for /metrics, /livez and /readyz, beside the HTTP listener's";
    "listen.linkerd", "listen-linkerd", "IP:PORT|off", "off":
        "Where Linkerd's proxies get their certificates, in place of Linkerd's identity service, whose port is 8080";
    "listen.istio", "listen-istio", "IP:PORT|off", "off":
        "Where Istio's proxies get their certificates, when their caAddress leads here";
    "listen.bundle", "listen-bundle", "IP:PORT|off", "off":
        "Where other trust domains get this one's bundle and the keys of its JWT-SVIDs; shows this server's SPIFFE id";
    "bundle.polled", "bundle-polled", SWITCH, "false":
        "Other trust domains poll the trust bundle, so rotations wait three refresh intervals before activation; implied by listen.bundle";
    "bundle.refresh_hint", "bundle-refresh-hint", "DURATION", "5m":
        "Interval at which other trust domains should poll the trust bundle (spiffe_refresh_hint); whole seconds from 1s to 24h";
    "jwt.issuer", "jwt-issuer", "URL", "":
        "Where clients of OpenID find the keys of JWT-SVIDs: the `iss` in each, and what /.well-known/openid-configuration says";
    "jwt.key_type", "jwt-key-type", "ec-p256|ec-p384|rsa-2048|rsa-3072|rsa-4096", "ec-p256":
        "Kind of key by which this server signs JWT-SVIDs";
    "istio.auth_method", "istio-auth-method", "NAME", "":
        "Auth method of the type kubernetes that knows Istio's proxies; default: the oldest";
    "linkerd.namespace", "linkerd-namespace", "NAME", "linkerd":
        "Namespace of Linkerd's control plane in Kubernetes: a part of its proxies' names";
    "linkerd.auth_method", "linkerd-auth-method", "NAME", "":
        "Auth method of the type kubernetes that knows Linkerd's proxies; default: the oldest";
    "advertise.address", "advertise-address", "HOST", "":
        "Address under which other machines reach this one; default: listen.address, or on a restart the recorded address";
    "advertise.raft", "advertise-raft", "HOST:PORT", "":
        "Where other servers reach listen.raft; default: advertise.address and its port";
    "advertise.grpc", "advertise-grpc", "HOST:PORT", "":
        "Where others reach listen.grpc; default: advertise.address and its port";
    "advertise.wan", "advertise-wan", "HOST:PORT", "":
        "Where servers of other datacenters reach listen.wan; default: advertise.address and its port";
    "ca.leaf_cert_ttl", "leaf-cert-ttl", "DURATION", "72h":
        "At bootstrap: life of leaves";
    "ca.intermediate_cert_ttl", "intermediate-cert-ttl", "DURATION", "8760h":
        "At bootstrap: life of issuers";
    "ca.root_cert_ttl", "root-cert-ttl", "DURATION", "87600h":
        "At bootstrap: life of roots";
    "ca.private_key_type", "private-key-type", "ec|ed25519|rsa", "ec":
        "At bootstrap: key type of roots and issuers";
    "ca.private_key_bits", "private-key-bits", "BITS", "256":
        "At bootstrap: key size of roots and issuers";
    "ca.csr_max_per_second", "csr-max-per-second", "NUMBER", "0":
        "At bootstrap: CSRs a second, rounded up to a whole number; 0: derived from the CPU";
    "ca.csr_max_concurrent", "csr-max-concurrent", "NUMBER", "0":
        "At bootstrap: CSRs at once; 0: derived from the CPU";
    "ca.halt_staleness_max", "halt-staleness-max", "DURATION|unlimited", "unlimited":
        "In a secondary: how long it issues after the primary, which may have halted it, was heard";
    "acl.token_staleness_max", "token-staleness-max", "DURATION|unlimited", "unlimited":
        "In a secondary: how long tokens of all datacenters are honoured after the primary was heard";
    "raft.heartbeat_interval", "raft-heartbeat-interval", "DURATION", "100ms":
        "Time between a leader's heartbeats";
    "raft.election_timeout_min", "raft-election-timeout-min", "DURATION", "500ms":
        "Shortest silence after which a follower stands for election";
    "raft.election_timeout_max", "raft-election-timeout-max", "DURATION", "1s":
        "Longest such silence";
    "raft.snapshot_threshold", "raft-snapshot-threshold", "ENTRIES", "20000":
        "Log entries after which a snapshot is taken";
    "raft.trailing_logs", "raft-trailing-logs", "ENTRIES", "1000":
        "Log entries kept behind a snapshot, for servers that are a little behind";
    "log.format", "log-format", "auto|pretty|json", "auto":
        "Form of log lines; auto: pretty on a terminal, JSON otherwise";
    "log.level", "log-level", "FILTER", "info,openraft=error":
        "Least level of log lines, or a filter such as info,carrack_raft=debug";
}

/// More edits than this and a suggestion is a guess.
const EDITS_MAX: usize = 3;
/// Longer names are not compared: no setting is near, and comparing is quadratic.
const NAME_BYTES_MAX: usize = 64;

/// Levenshtein's distance.
fn edits(left: &str, right: &str) -> usize {
    let right: Vec<char> = right.chars().collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (line, from) in left.chars().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], line + 1);
        for (column, to) in right.iter().enumerate() {
            let replaced = diagonal + usize::from(from != *to);
            diagonal = row[column + 1];
            row[column + 1] = replaced.min(diagonal + 1).min(row[column] + 1);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_flags_and_variables_are_unique_and_no_setting_shadows_a_variable_of_the_command_line() {
        let mut variables = BTreeSet::new();
        for schema in [&SERVER, &AGENT] {
            let names: BTreeSet<_> = schema.keys.iter().map(|key| key.name).collect();
            let flags: BTreeSet<_> = schema.keys.iter().map(|key| key.flag).collect();
            assert_eq!([names.len(), flags.len()], [schema.keys.len(); 2]);
            variables.extend(schema.keys.iter().map(|key| schema.variable(key)));
        }
        assert_eq!(variables.len(), KEYS.len() + AGENT_KEYS.len());
        assert!(OTHER_VARIABLES.iter().all(|other| !variables.contains(*other)));
    }

    #[test]
    fn a_flag_says_the_same_setting_to_an_agent_and_to_a_server() {
        for key in AGENT.keys {
            let of_server =
                SERVER.keys.iter().find(|of_server| of_server.flag == key.flag || of_server.name == key.name);
            let of_server = of_server.map(|of_server| (of_server.name, of_server.flag));
            assert!(of_server.is_none_or(|of_server| of_server == (key.name, key.flag)), "{}", key.name);
        }
    }

    #[test]
    fn a_misspelt_name_finds_the_one_that_was_meant() {
        let closest = |name: &str| SERVER.closest(name).map(|key| key.name);
        assert_eq!(closest("datacentre"), Some("datacenter"));
        assert_eq!(closest("listen.htps"), Some("listen.https"));
        assert_eq!(closest("leaf_cert_tll"), Some("ca.leaf_cert_ttl"));
        assert!(closest("completely_unknown").is_none());
        assert_eq!([closest("server"), closest("ui"), closest("ports")], [None; 3]);
        assert_eq!(AGENT.closest("data_dri").map(|key| key.name), Some("data_dir"));
    }
}
