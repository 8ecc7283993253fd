//! The single definition of every server and agent setting: its TOML key, flag, default and help text. The file parser,
//! environment variables, flags and `config show` are all derived from it.

/// The definition of one setting.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The key in the TOML file, including its table, such as `listen.raft`.
    pub name: &'static str,
    /// The long flag without the leading dashes, such as `listen-raft`.
    pub flag: &'static str,
    /// The value placeholder shown in `--help`.
    pub form: &'static str,
    /// The default value. It is empty if there is no default or if the default is derived from other settings.
    pub default: &'static str,
    /// One line of help text.
    pub help: &'static str,
}

/// The settings of one kind of process: server or agent.
#[derive(Debug)]
pub struct Schema {
    /// All settings, in the order in which `config show` prints them.
    pub keys: &'static [Key],
    /// The prefix of the settings' environment variables.
    prefix: &'static str,
    /// The command that prints all settings.
    pub show: &'static str,
    /// The name of the file's array of tables, if it has one, such as `[[files]]`.
    pub tables: Option<&'static str>,
}

/// The settings of a server.
pub static SERVER: Schema = Schema { keys: KEYS, prefix: VARIABLE_PREFIX, show: "carrack config show", tables: None };
/// The settings of an agent. A setting that servers also have uses the same key and flag.
pub static AGENT: Schema = Schema {
    keys: AGENT_KEYS,
    prefix: "CARRACK_AGENT_",
    show: "carrack config show --agent",
    tables: Some(super::files::TABLES),
};

impl Schema {
    /// Returns the name of a setting's environment variable, such as `CARRACK_LISTEN_RAFT`.
    pub fn variable(&self, key: &Key) -> String {
        format!("{}{}", self.prefix, key.name.replace('.', "_").to_uppercase())
    }

    /// Looks up a setting by its key.
    pub fn find(&self, name: &str) -> Option<&'static Key> {
        self.keys.iter().find(|key| key.name == name)
    }

    /// Returns the setting whose key is most similar to `name`, for a "did you mean" hint. Returns `None` if no key is
    /// close.
    pub fn closest(&self, name: &str) -> Option<&'static Key> {
        if name.len() > NAME_BYTES_MAX {
            return None;
        }

        let last = |name: &'static str| name.rsplit('.').next().unwrap_or(name);
        let distance = |key: &&Key| strsim::levenshtein(name, key.name).min(strsim::levenshtein(name, last(key.name)));

        // Allow fewer edits for short names, which would otherwise match almost anything.
        let edits_max = EDITS_MAX.min(name.len() / 3);
        self.keys.iter().min_by_key(distance).filter(|key| distance(key) <= edits_max)
    }

    /// Returns `true` if `name` is a TOML table that contains settings, such as `listen`.
    pub fn is_table(&self, name: &str) -> bool {
        self.keys.iter().any(|key| key.name.split_once('.').is_some_and(|(table, _)| table == name))
    }
}

/// Returns `true` if a server, an agent or the CLI reads the environment variable `name`.
pub fn is_known_variable(name: &str) -> bool {
    let is_in = |schema: &Schema| schema.keys.iter().any(|key| schema.variable(key) == name);
    OTHER_VARIABLES.contains(&name) || is_in(&SERVER) || is_in(&AGENT)
}

impl Key {
    /// Returns `true` if the setting is a boolean whose flag takes no value.
    pub fn is_switch(&self) -> bool {
        self.form == SWITCH
    }

    /// Returns `true` if an empty value is an error. Otherwise it means that the setting has no value.
    pub(super) fn needs_value(&self) -> bool {
        !self.default.is_empty() && self.form != AUDIENCE
    }

    /// Returns `true` if the setting accepts several values. They are given as a repeated flag, a TOML array, or one
    /// string delimited by [`SEPARATOR`].
    pub fn is_list(&self) -> bool {
        [ADDRESSES, CGROUPS, NAMES, NAMESPACES, NETWORKS, RECIPIENTS].contains(&self.form)
    }
}

/// The prefix of all of carrack's environment variables.
pub const VARIABLE_PREFIX: &str = "CARRACK_";
/// The value placeholder of a boolean setting, whose flag takes no value.
const SWITCH: &str = "true|false";
/// The value placeholder of a list of server addresses.
pub(super) const ADDRESSES: &str = "HOST[:PORT]";
/// The value placeholder of a list of host names.
pub(super) const NAMES: &str = "NAME_OR_IP";
/// The value placeholder of a list of Kubernetes namespaces.
const NAMESPACES: &str = "NAMESPACE";
/// The value placeholder of a token's audience, which may be empty.
const AUDIENCE: &str = "AUDIENCE";
/// The form of a list of cgroup paths.
const CGROUPS: &str = "CGROUP";
/// The value placeholder of a list of IP networks.
const NETWORKS: &str = "CIDR";
/// The value placeholder of a list of age recipients.
const RECIPIENTS: &str = "AGE1...";
/// The delimiter between the values of a list.
pub const SEPARATOR: &str = ",";

/// The environment variable that overrides `log.level` for servers, agents and every other command that logs.
pub const LOG_VARIABLE: &str = "CARRACK_LOG";

/// `CARRACK_*` environment variables that are not settings, and that the CLI reads directly.
pub const OTHER_VARIABLES: [&str; 14] = [
    "CARRACK_AGENT_TOKEN",
    "CARRACK_BOOTSTRAP_SECRET",
    "CARRACK_CACERT",
    "CARRACK_CONFIG",
    "CARRACK_FOLLOW_POD",
    "CARRACK_FORMAT",
    "CARRACK_HTTP_ADDR",
    "CARRACK_JOIN_PRIMARY_TOKEN",
    "CARRACK_JOIN_TOKEN",
    LOG_VARIABLE,
    "CARRACK_POD_ADDRESSES",
    "CARRACK_PROBE",
    "CARRACK_TLS_SERVER_NAME",
    "CARRACK_TOKEN",
];

macro_rules! keys {
    ($keys:ident: $($name:literal, $flag:literal, $form:expr, $default:literal: $about:literal;)*) => {
        const $keys: &[Key] =
            &[$(Key { name: $name, flag: $flag, form: $form, default: $default, help: $about }),*];
    };
}

keys! {
    AGENT_KEYS:
    "data_dir", "data-dir", "DIR", "/var/lib/carrack-agent":
        "Directory for the agent's key and certificate; created if missing, and accessible only to this user";
    "server_address", "server-address", ADDRESSES, "":
        "Fallback address of a server in the datacenter, used when the agent's known servers are unreachable; \
         default port 8503; may be repeated";
    "staleness_max", "staleness-max", "DURATION|unlimited", "unlimited":
        "How long the agent keeps serving cached data while no server is reachable";
    "blocking_queries_max", "blocking-queries-max", "NUMBER", "2048":
        "Maximum concurrent blocking queries that the agent forwards, from 64 to 8192; one token can use three \
         quarters of them";
    "leaf_key_type", "leaf-key-type", "TYPE", "ec-p256":
        "Key type of the workloads' certificates: ec-p256, ec-p384, ed25519, ml-dsa-44, ml-dsa-65 or ml-dsa-87";
    "short_chains", "short-chains", SWITCH, "false":
        "Omit cross-signed and company CA certificates from the workloads' chains, as peers that use java-spiffe \
         require; every peer then needs the current trust bundle";
    "listen.http", "listen-http", "IP:PORT|off", "127.0.0.1:8500":
        "Address of the HTTP API for local workloads; loopback only";
    "listen.http_connections", "http-connections", "NUMBER|auto", "auto":
        "Maximum concurrent connections to listen.http; auto: 65536, or fewer if the open file limit is lower";
    "listen.http_names", "http-name", NAMES, "":
        "Additional host name that requests without a token may use to reach listen.http, besides localhost and \
         this machine's name; may be repeated";
    "listen.https", "listen-https", "IP:PORT|off", "off":
        "Address of the same API over TLS, with the agent's own certificate from the mesh CA; loopback only";
    "listen.metrics", "listen-metrics", "IP:PORT|off", "off":
        "Additional plain HTTP listener that serves only /metrics, /livez and /readyz";
    "listen.socket", "listen-socket", "PATH|off", "off":
        "Unix socket that serves the SPIFFE Workload API, Envoy SDS and Envoy ext_authz to local workloads";
    "socket.auth_method", "socket-auth-method", "NAME", "unix":
        "Auth method whose binding rules determine the identity of workloads that connect to listen.socket";
    "socket.bearer_token_file", "socket-bearer-token-file", "FILE", "":
        "File with the pod's platform-signed token, reread at each login; every client of listen.socket gets the \
         pod's identity";
    "socket.pod_auth_method", "socket-pod-auth-method", "NAME", "":
        "Identify the pods that connect to listen.socket by their cgroups, with the kubernetes auth method that this \
         agent logged in with";
    "socket.systemd_units", "socket-systemd-units", SWITCH, "false":
        "Identify the systemd system unit of each program that connects to listen.socket, for the variable \
         systemd.unit";
    "socket.allowed_cgroups", "socket-allowed-cgroup", CGROUPS, "":
        "Refuse the programs outside of pods that are not in or below this cgroup; / allows the host's own programs, \
         but no containers; may be repeated";
    "advertise.address", "advertise-address", "IP", "":
        "IP address at which other hosts reach the services that register without an address; default: the local \
         address of the agent's connection to a server";
    "checks.allowed_networks", "check-allowed-network", NETWORKS, "":
        "Network that the health checks of registered services may connect to, besides loopback and the agent's own \
         address; may be repeated";
    "services.dir", "services-dir", "DIR", "":
        "Directory with service definitions in Consul's .hcl and .json files; SIGHUP reloads them";
    "services.token_file", "services-token-file", "FILE", "":
        "File with the token that registers the definitions in services.dir that have no token of their own";
    "log.format", "log-format", "auto|pretty|json", "auto":
        "Log format; auto: pretty on a terminal, JSON otherwise";
    "log.level", "log-level", "FILTER", "info":
        "Minimum log level, or a filter such as info,carrack=debug";
}

keys! {
    KEYS:
    "data_dir", "data-dir", "DIR", "/var/lib/carrack":
        "Directory for keys, the Raft log and snapshots; created if missing, and accessible only to this user";
    "disk_reserve", "disk-reserve", "SIZE|auto", "auto":
        "Minimum free space on the data directory's disk, below which new certificates, tokens and other records \
         are rejected; auto: derived from the disk size";
    "datacenter", "datacenter", "NAME", "dc1":
        "Name of this server's datacenter";
    "node_name", "node-name", "NAME", "":
        "Name of this server; default: the name stored in the data directory, otherwise the host name";
    "trust_domain", "trust-domain", "NAME", "":
        "SPIFFE trust domain, used at bootstrap only; default: <uuid>.carrack";
    "recovery_recipient", "recovery-recipient", RECIPIENTS, "":
        "age public key to which the CA keys are also encrypted, for disaster recovery; may be repeated; used at \
         bootstrap only";
    "without_recovery", "without-recovery", SWITCH, "false":
        "Bootstrap without a recovery key; the root key is then unrecoverable if the servers' keys are lost";
    "server_address", "server-address", ADDRESSES, "":
        "Address of other servers, used to form or join the datacenter with the join secret, and when the recorded \
         addresses are unreachable; a name may resolve to several servers; default port 8503; may be repeated";
    "bootstrap_expect", "bootstrap-expect", "NUMBER", "":
        "Form a new datacenter once server_address resolves to exactly this many servers and all of them are empty";
    "bootstrap_marker_file", "bootstrap-marker-file", "FILE", "":
        "Never form a new datacenter while this file exists; it protects against a second CA if all disks are lost";
    "bootstrap_despite_backups", "bootstrap-despite-backups", SWITCH, "false":
        "Let bootstrap_expect form a new CA although backup.directory has backups of a datacenter with this name";
    "bootstrap_any_trust_domain", "bootstrap-any-trust-domain", SWITCH, "false":
        "Let a new primary have a trust domain with a leading, trailing or repeated dot, to rebuild an existing CA";
    "secondary", "secondary", SWITCH, "false":
        "Never create a primary datacenter; a new datacenter then needs --join-primary";
    "join_secret_file", "join-secret-file", "FILE", "":
        "File with a secret that all servers of the datacenter share; an empty server joins with it instead of a \
         join token; reread while the server runs";
    "default_intention_policy", "default-intention-policy", "allow|deny", "":
        "Action for connections that no intention matches; default: the ACL default policy, which is deny";
    "listen.address", "listen-address", "IP", "0.0.0.0":
        "IP address for the raft, grpc, wan and https listeners, unless they are configured individually; \
         a new server that advertises an IPv6 address defaults to ::";
    "listen.raft", "listen-raft", "IP:PORT", "":
        "Listen address for Raft and cluster traffic between servers; default port 8300";
    "listen.grpc", "listen-grpc", "IP:PORT", "":
        "Listen address for gRPC from agents and joining servers; default port 8503";
    "listen.wan", "listen-wan", "IP:PORT|off", "":
        "Listen address for servers of other datacenters; default port 8302";
    "listen.http", "listen-http", "IP:PORT|off", "127.0.0.1:8500":
        "Listen address for the Consul-compatible HTTP API; loopback only";
    "listen.http_connections", "http-connections", "NUMBER|auto", "auto":
        "Maximum concurrent connections to listen.http; auto: 65536, or fewer if the open file limit is lower";
    "listen.http_names", "http-name", NAMES, "":
        "Additional host name that requests without a token may use to reach listen.http, besides localhost and \
         this machine's name; may be repeated";
    "listen.https", "listen-https", "IP:PORT|off", "":
        "Listen address for the Consul-compatible HTTP API over TLS; default port 8501";
    "listen.metrics", "listen-metrics", "IP:PORT|off", "off":
        "Additional plain HTTP listener that serves only /metrics, /livez and /readyz";
    "listen.linkerd", "listen-linkerd", "IP:PORT|off", "off":
        "Listen address for certificate requests from Linkerd proxies; replaces Linkerd's identity service, which \
         uses port 8080";
    "listen.istio", "listen-istio", "IP:PORT|off", "off":
        "Listen address for certificate requests from Istio proxies; set Istio's caAddress to this listener";
    "listen.bundle", "listen-bundle", "IP:PORT|off", "off":
        "Listen address from which other trust domains fetch the trust bundle and JWT-SVID keys; authenticated with \
         this server's SPIFFE ID";
    "https.names", "https-name", NAMES, "":
        "Additional DNS name or IP address for this server's certificate, such as that of a load balancer; may be \
         repeated";
    "https.min_tls_version", "https-min-tls-version", "1.2|1.3", "1.3":
        "Oldest TLS version that listen.https and listen.istio accept; other listeners are not affected";
    "https.cert_file", "https-cert-file", "FILE", "":
        "PEM certificate chain for listen.https, instead of the certificate from the server CA; reloaded when it changes";
    "https.key_file", "https-key-file", "FILE", "":
        "PEM private key of https.cert_file; reloaded when it changes";
    "bundle.polled", "bundle-polled", SWITCH, "false":
        "Declare that other trust domains poll the trust bundle, so a root rotation waits three refresh intervals \
         before activation; implied by listen.bundle";
    "bundle.refresh_hint", "bundle-refresh-hint", "DURATION", "5m":
        "Interval at which other trust domains should poll the trust bundle (spiffe_refresh_hint); whole seconds \
         from 1s to 24h";
    "jwt.issuer", "jwt-issuer", "URL", "":
        "OpenID Connect issuer URL from which clients discover the JWT-SVID keys; used as the `iss` claim and in \
         /.well-known/openid-configuration";
    "jwt.key_type", "jwt-key-type", "ec-p256|ec-p384|rsa-2048|rsa-3072|rsa-4096", "ec-p256":
        "Type of the key with which this server signs JWT-SVIDs";
    "istio.auth_method", "istio-auth-method", "NAME", "":
        "Auth method of type kubernetes that authenticates Istio proxies; default: the oldest such method";
    "linkerd.namespace", "linkerd-namespace", "NAME", "linkerd":
        "Kubernetes namespace of Linkerd's control plane, which is part of each proxy's identity name";
    "linkerd.auth_method", "linkerd-auth-method", "NAME", "":
        "Auth method of type kubernetes that authenticates Linkerd proxies; default: the oldest such method";
    "inject.namespaces", "inject-namespace", NAMESPACES, "":
        "Kubernetes namespace whose pods may join as restricted agents (carrack agent --sidecar); may be repeated";
    "inject.enroll_by_label", "inject-enroll-by-label", SWITCH, "false":
        "Treat each namespace with the label carrack.internal/mesh like one in inject.namespaces";
    "inject.pod_networks", "inject-pod-network", NETWORKS, "":
        "Network of the cluster's pods; with inject.service_networks, enables transparent mTLS; may be repeated";
    "inject.service_networks", "inject-service-network", NETWORKS, "":
        "Network of the cluster's ClusterIPs; may be repeated";
    "inject.auth_method", "inject-auth-method", "NAME", "kubernetes":
        "Auth method of type kubernetes with which the pods of inject.namespaces log in";
    "inject.token_audience", "inject-token-audience", AUDIENCE, "carrack":
        "Audience of the injected agents' tokens, which inject.auth_method accepts from enrolled pods; empty: the \
         Kubernetes API's audience";
    "inject.image", "inject-image", "IMAGE", "":
        "Container image of the injected sidecars; enables the admission webhook on listen.https";
    "inject.image_pull_policy", "inject-image-pull-policy", "Always|IfNotPresent|Never", "":
        "Pull policy of inject.image; default: chosen by Kubernetes";
    "inject.server_url", "inject-server-url", "URL", "":
        "URL at which injected agents reach listen.https; default: https://carrack.carrack.svc:8501";
    "inject.service_name", "inject-service-name", "TEMPLATE", "":
        "Form of the service names that the binding rules grant, used to expand the names in annotations; default: \
         {name}.{namespace}";
    "inject.cpu_request", "inject-cpu-request", "QUANTITY", "":
        "CPU request of each injected sidecar; 0: none; default: 10m";
    "inject.cpu_limit", "inject-cpu-limit", "QUANTITY", "":
        "CPU limit of each injected sidecar; default: none";
    "inject.memory_request", "inject-memory-request", "QUANTITY", "":
        "Memory request of each injected sidecar; 0: none; default: 32Mi";
    "inject.memory_limit", "inject-memory-limit", "QUANTITY", "":
        "Memory limit of each injected sidecar; default: none";
    "inject.ca_file", "inject-ca-file", "FILE", "":
        "PEM certificates with which injected agents verify https.cert_file; default: the server CA, from the \
         ConfigMap carrack-server-ca";
    "inject.webhook", "inject-webhook", "NAME", "":
        "MutatingWebhookConfiguration whose caBundle the leader keeps equal to the server CA";
    "inject.label_webhook", "inject-label-webhook", "NAME", "":
        "A second such MutatingWebhookConfiguration, for the namespaces of inject.enroll_by_label";
    "inject.transparent_webhook", "inject-transparent-webhook", "NAME", "":
        "A third such MutatingWebhookConfiguration, for the namespaces with transparent pods";
    "advertise.address", "advertise-address", "HOST", "":
        "Host name or IP address at which other machines reach this server; default: listen.address, or on a \
         restart the recorded address";
    "advertise.raft", "advertise-raft", "HOST:PORT", "":
        "Address at which other servers reach listen.raft; default: advertise.address with the listener's port";
    "advertise.grpc", "advertise-grpc", "HOST:PORT", "":
        "Address at which agents and joining servers reach listen.grpc; default: advertise.address with the \
         listener's port";
    "advertise.wan", "advertise-wan", "HOST:PORT", "":
        "Address at which servers of other datacenters reach listen.wan; default: advertise.address with the \
         listener's port";
    "ca.leaf_cert_ttl", "leaf-cert-ttl", "DURATION", "72h":
        "TTL of leaf certificates; used at bootstrap only";
    "ca.intermediate_cert_ttl", "intermediate-cert-ttl", "DURATION", "8760h":
        "TTL of issuer (intermediate CA) certificates; used at bootstrap only";
    "ca.root_cert_ttl", "root-cert-ttl", "DURATION", "87600h":
        "TTL of root certificates; used at bootstrap only";
    "ca.private_key_type", "private-key-type", "ec|ed25519|rsa|ml-dsa", "ec":
        "Key type of roots and issuers; used at bootstrap only";
    "ca.private_key_bits", "private-key-bits", "BITS", "256":
        "Key size of roots and issuers, in bits, or 44, 65 or 87 for ml-dsa; used at bootstrap only";
    "ca.csr_max_per_second", "csr-max-per-second", "NUMBER", "0":
        "Rate limit in CSRs per second, rounded up to a whole number; 0: derived from the CPU; used at bootstrap only";
    "ca.csr_max_concurrent", "csr-max-concurrent", "NUMBER", "0":
        "Maximum number of CSRs processed concurrently; 0: derived from the CPU; used at bootstrap only";
    "ca.renewals_per_second", "renewals-per-second", "NUMBER", "1000":
        "Rate at which this datacenter renews its certificates after a root rotation; at most 80% of a CSRMaxPerSecond \
         limit is used";
    "ca.client_renewals_per_hour", "client-renewals-per-hour", "NUMBER", "0":
        "Maximum number of certificates per hour for one ACME account and its names, or for one token and slot; 0: \
         no limit";
    "ca.halt_staleness_max", "halt-staleness-max", "DURATION|unlimited", "unlimited":
        "How long a secondary datacenter keeps issuing after losing contact with the primary, which may have halted \
         issuance in the meantime";
    "agent.remove_after", "agent-remove-after", "DURATION|unlimited", "unlimited":
        "How long an agent may be disconnected before the leader removes it; a removed agent must join again";
    "acl.token_staleness_max", "token-staleness-max", "DURATION|unlimited", "unlimited":
        "How long a secondary datacenter keeps accepting global ACL tokens after losing contact with the primary";
    "acl.initial_management_token_file", "initial-management-token-file", "FILE", "":
        "File with a UUID that becomes the secret of the first management token; used only in a primary whose ACLs \
         were never bootstrapped";
    "acl.initial_auth_file", "initial-auth-file", "FILE", "":
        "JSON file with the AuthMethods and BindingRules of a new datacenter; used only before its CA exists";
    "key_encryption.wrapping_key", "wrapping-key", "LOCATION|off", "off":
        "Encrypt this server's private keys on disk with the key at file:PATH, vault:NAME=VALUE,... or \
         pkcs11:NAME=VALUE,...";
    "key_encryption.previous_wrapping_key", "previous-wrapping-key", "LOCATION", "":
        "Wrapping key that only decrypts, so that the server can switch to key_encryption.wrapping_key at startup";
    "backup.directory", "backup-directory", "DIR", "":
        "Directory in which this server saves scheduled backups; created if missing; default: no scheduled backups";
    "backup.interval", "backup-interval", "DURATION", "1h":
        "Interval between scheduled backups, from 1s to 720h";
    "backup.retain", "backup-retain", "NUMBER", "168":
        "Number of scheduled backups that this server keeps; it deletes its oldest one after saving a new one";
    "ui.disabled", "ui-disabled", SWITCH, "false":
        "Do not serve the web UI at /ui";
    "audit.disabled", "audit-disabled", SWITCH, "false":
        "Write no audit log on this server";
    "audit.size_max", "audit-size-max", "SIZE", "256MiB":
        "Limit on the total size of this server's audit log, from 1MiB to 64GiB; the oldest files are deleted";
    "audit.min_age", "audit-min-age", "DURATION", "24h":
        "Report a problem if the audit log deletes a record that is younger than this; 0s reports none";
    "audit.on_failure", "audit-on-failure", "continue|block", "continue":
        "Whether this server still accepts changes, logins, joins and backup downloads while it cannot write its \
         audit log";
    "audit.stdout", "audit-stdout", SWITCH, "false":
        "Also write each audit record to standard output";
    "audit.syslog", "audit-syslog", "PATH|off", "off":
        "Unix datagram socket of a syslog daemon that also receives each audit record, such as /dev/log";
    "raft.heartbeat_interval", "raft-heartbeat-interval", "DURATION", "100ms":
        "Interval between the Raft leader's heartbeats";
    "raft.election_timeout_min", "raft-election-timeout-min", "DURATION", "500ms":
        "Minimum time without leader contact before a follower starts an election";
    "raft.election_timeout_max", "raft-election-timeout-max", "DURATION", "1s":
        "Maximum time without leader contact before a follower starts an election";
    "raft.snapshot_threshold", "raft-snapshot-threshold", "ENTRIES", "20000":
        "Number of Raft log entries between snapshots";
    "raft.trailing_logs", "raft-trailing-logs", "ENTRIES", "1000":
        "Number of Raft log entries retained after a snapshot, so that slightly lagging servers can catch up from \
         the log";
    "log.format", "log-format", "auto|pretty|json", "auto":
        "Log format; auto: pretty on a terminal, JSON otherwise";
    "log.level", "log-level", "FILTER", "info,openraft=error":
        "Minimum log level, or a filter such as info,carrack_raft=debug";
}

/// Maximum edit distance for a "did you mean" suggestion.
const EDITS_MAX: usize = 3;
/// Maximum length of a name for which a suggestion is computed. No setting is that long, and the comparison takes
/// quadratic time.
const NAME_BYTES_MAX: usize = 64;

/// Returns the known name that `name` is probably a misspelling of. Case and underscores are ignored.
pub fn closest_name<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let fold = |text: &str| text.replace('_', "").to_lowercase();
    let name = (name.len() <= NAME_BYTES_MAX).then(|| fold(name))?;
    let (distance, closest) =
        known.into_iter().map(|candidate| (strsim::levenshtein(&name, &fold(candidate)), candidate)).min()?;
    (distance <= EDITS_MAX.min(name.len() / 3)).then_some(closest)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn setting_names_flags_and_variables_are_unique_and_differ_from_cli_variables() {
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
    fn shared_settings_have_the_same_flag_on_agents_and_servers() {
        for key in AGENT.keys {
            let server_key =
                SERVER.keys.iter().find(|server_key| server_key.flag == key.flag || server_key.name == key.name);
            let server_key = server_key.map(|server_key| (server_key.name, server_key.flag));
            assert!(server_key.is_none_or(|server_key| server_key == (key.name, key.flag)), "{}", key.name);
        }
    }

    #[test]
    fn misspelled_setting_suggests_the_closest_name() {
        let closest = |name: &str| SERVER.closest(name).map(|key| key.name);
        assert_eq!(closest("datacentre"), Some("datacenter"));
        assert_eq!(closest("listen.htps"), Some("listen.https"));
        assert_eq!(closest("leaf_cert_tll"), Some("ca.leaf_cert_ttl"));
        assert!(closest("completely_unknown").is_none());
        assert_eq!([closest("server"), closest("ui"), closest("ports")], [None; 3]);
        assert_eq!(AGENT.closest("data_dri").map(|key| key.name), Some("data_dir"));
    }
}
