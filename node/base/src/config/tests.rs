//! Tests of configuration layers, defaults, validation rules and their error messages.

use std::fs;

use super::*;

const RECIPIENT: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

fn layers(file: Option<PathBuf>, environment: &[(&str, &str)], flags: &[(&'static str, &str)]) -> Layers {
    let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    Layers {
        file,
        environment,
        flags: flags.iter().map(|(name, value)| (*name, (*value).into())).collect(),
        ..Layers::default()
    }
}

fn with_flags(flags: &[(&'static str, &str)]) -> Result<LoadedConfig, ConfigError> {
    let mut all = vec![("data_dir", "data"), ("node_name", "a"), ("listen.address", "127.0.0.1")];
    all.extend(flags);
    load(&layers(None, &[], &all), Purpose::Start)
}

fn problems(result: Result<LoadedConfig, ConfigError>) -> Vec<Problem> {
    match result {
        Err(ConfigError::Problems(problems)) => problems,
        other => panic!("problems were expected, not {other:?}"),
    }
}

fn keys(problems: &[Problem]) -> Vec<&str> {
    problems.iter().map(|problem| problem.key.as_str()).collect()
}

#[test]
fn minimal_configuration_gets_the_defaults() {
    let loaded = load(&layers(None, &[], &[("data_dir", "data"), ("advertise.address", "10.0.0.1")]), Purpose::Start);
    let config = loaded.expect("invalid configuration").config;

    assert_eq!(config.datacenter.as_str(), "dc1");
    assert_eq!(config.listen.raft.to_string(), "0.0.0.0:8300");
    assert_eq!(config.listen.http.map(|address| address.to_string()), Some("127.0.0.1:8500".into()));
    assert_eq!(config.listen.metrics, None);
    assert_eq!(config.advertise.raft.to_string(), "10.0.0.1:8300");
    assert_eq!(config.advertise.grpc.to_string(), "10.0.0.1:8503");
    assert_eq!(config.listen.wan.map(|address| address.to_string()), Some("0.0.0.0:8302".into()));
    assert_eq!(config.advertise.wan.map(|address| address.to_string()), Some("10.0.0.1:8302".into()));
    assert_eq!(config.ca, CaConfig::default());
}

#[test]
fn an_empty_value_that_hides_another_is_reported_for_every_setting_and_layer() {
    const SECRET: &str = "hunter2";
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("carrack.toml");

    for schema in [&key::SERVER, &key::AGENT] {
        for key in schema.keys {
            let variable = schema.variable(key);
            let flag = format!("--{}", key.flag);
            let blank = if key.is_list() { " , " } else { " " };

            // The values are in the order of precedence: join token, file, variable and flag.
            for (values, expected) in [
                ([Some(SECRET), Some(""), None, None], Some(("file", "from the join token"))),
                ([None, Some(SECRET), Some(""), None], Some((variable.as_str(), "file"))),
                ([None, Some(SECRET), Some(""), Some("")], Some((flag.as_str(), "file"))),
                ([None, Some(SECRET), Some(SECRET), Some(blank)], Some((flag.as_str(), variable.as_str()))),
                ([None, Some(SECRET), Some(""), Some(SECRET)], None),
                ([None, Some(""), Some(""), None], None),
            ] {
                let [in_token, in_file, in_variable, in_flag] = values.map(|value| value.map(str::to_owned));
                fs::write(&file, format!("{} = '{}'", key.name, in_file.unwrap())).unwrap();
                let sources = Layers {
                    found: BTreeMap::from_iter(in_token.map(|value| (key.name, value))),
                    file: Some(file.clone()),
                    environment: BTreeMap::from_iter(in_variable.map(|value| (variable.clone(), value))),
                    flags: BTreeMap::from_iter(in_flag.map(|value| (key.name, value))),
                };

                let warnings = layers::MergedSettings::read(&sources, schema).unwrap().warnings;

                assert_eq!(warnings.len(), usize::from(expected.is_some()), "{values:?}: {warnings:?}");
                if let Some((empty, hidden)) = expected {
                    let start =
                        format!("{} ({empty}) is empty and overrides the configured value ({hidden})", key.name);
                    assert!(warnings[0].starts_with(&start) && !warnings[0].contains(SECRET), "{warnings:?}");
                }
            }
        }
    }
}

#[test]
fn a_suspicious_address_is_accepted_with_a_warning() {
    for (name, value, expected) in [
        ("server_address", "a, 0x7f.1", "127.0.0.1"),
        ("server_address", "fd00::10:8503", "[fd00::10]:8503"),
        ("advertise.address", "a..example", "not a valid host name"),
        ("advertise.raft", "fd00::10:7", "[fd00::10]:7"),
        ("advertise.grpc", "[fe80::1%2]:8503", "zone"),
        ("advertise.wan", "10.0.0.1:0", "port 0"),
        ("listen.http_names", ".example", "not a valid host name"),
        ("jwt.issuer", "https://10.1", "10.0.0.1"),
        ("key_encryption.wrapping_key", "vault:Address=https://10.0.0.010,KeyName=k", "10.0.0.8"),
    ] {
        let warnings = with_flags(&[(name, value)]).unwrap().warnings;
        assert!(warnings.len() == 1 && warnings[0].starts_with(name) && warnings[0].contains(expected), "{warnings:?}");
    }

    let ordinary = with_flags(&[("server_address", "a,b:1,fd00::10:7,[::1],"), ("advertise.address", "fd00::1:8503")]);
    assert_eq!(ordinary.unwrap().warnings, [""; 0]);
}

#[test]
fn flag_overrides_variable_and_variable_overrides_file() {
    let directory = tempfile::tempdir().expect("failed to create a directory");
    let file = directory.path().join("carrack.toml");
    let text = "data_dir = \"from-file\"\ndatacenter = \"from-file\"\nnode_name = \"from-file\"\n\
                [listen]\naddress = \"127.0.0.1\"\n[raft]\nsnapshot_threshold = 777\n\
                [ca]\ncsr_max_per_second = 0.5\n";
    fs::write(&file, text).expect("failed to write the file");

    let environment = [("CARRACK_DATACENTER", "from-variable"), ("CARRACK_NODE_NAME", "from-variable")];
    let loaded = load(&layers(Some(file), &environment, &[("node_name", "from-flag")]), Purpose::Start);
    let loaded = loaded.expect("invalid configuration");

    assert_eq!(loaded.config.data_dir, PathBuf::from("from-file"));
    assert_eq!(loaded.config.datacenter.as_str(), "from-variable");
    assert_eq!(loaded.config.node_name.as_str(), "from-flag");
    assert_eq!(loaded.config.raft.snapshot_threshold, 777);
    assert_eq!(loaded.config.ca.csr_max_per_second, 1, "a fractional rate must not round to zero");
    assert_eq!(loaded.source("datacenter"), Source::Variable("CARRACK_DATACENTER".into()));
    assert_eq!(loaded.source("log.level"), Source::Default);
}

#[test]
fn carrack_log_variable_overrides_every_layer_and_is_reported_as_the_source() {
    let with = |value: &str| {
        let flags = [("data_dir", "data"), ("node_name", "a"), ("listen.address", "127.0.0.1"), ("log.level", "error")];
        load(&layers(None, &[("CARRACK_LOG", value)], &flags), Purpose::Start)
    };

    for (value, level) in
        [("debug", "debug"), ("3", "info"), ("info,carrack=trace", "info,carrack=trace"), ("", "error")]
    {
        let loaded = with(value).expect("invalid configuration");
        assert_eq!((&*loaded.config.log.level, loaded.warnings.len()), (level, 0), "{value}");
    }

    let loaded = with("debgu").expect("a misspelled level must not prevent startup");
    assert_eq!(
        (&*loaded.config.log.level, loaded.source("log.level")),
        ("debgu=trace", Source::Variable("CARRACK_LOG".into()))
    );
    assert!(loaded.warnings[0].contains("CARRACK_LOG is not a log level"), "{:?}", loaded.warnings);
}

#[test]
fn all_problems_are_reported_together() {
    let directory = tempfile::tempdir().expect("failed to create a directory");
    let file = directory.path().join("carrack.toml");
    let text = "datacentre = \"dc1\"\nwithout_recovery = 1.5\n[listen]\nhttp = \"0.0.0.0:8500\"\nraft = \"nonsense\"\n\
                [lissten]\nraft = 1\n[ca]\nleaf_cert_ttl = \"10m\"\n[log]\nformat = \"xml\"\n";
    fs::write(&file, text).expect("failed to write the file");

    let environment = [("CARRACK_NODE_NAME", "a/b"), ("CARRACK_RAFT_SNAPSHOT_THRESHOLD", "many")];
    let found = problems(load(&layers(Some(file), &environment, &[("trust_domain", "Upper")]), Purpose::Start));

    let mut keys = keys(&found);
    keys.sort_unstable();
    let expected = [
        "advertise.address",
        "ca.leaf_cert_ttl",
        "datacentre",
        "lissten",
        "listen.http",
        "listen.raft",
        "log.format",
        "node_name",
        "raft.snapshot_threshold",
        "trust_domain",
        "without_recovery",
    ];
    assert_eq!(keys, expected);
}

#[test]
fn problem_message_has_key_value_source_reason_and_remedy() {
    let found = problems(with_flags(&[("listen.http", "0.0.0.0:8500")]));
    assert_eq!(
        found.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["listen.http = \"0.0.0.0:8500\" (--listen-http): plain HTTP would expose tokens, so it must listen on a \
          loopback address; use 127.0.0.1:8500, and use listen.https for remote clients"]
    );
}

#[test]
fn join_token_supplies_defaults_for_unset_settings() {
    let found = [("node_name", "b"), ("datacenter", "dc2"), ("advertise.address", "10.0.0.7")];
    let found: BTreeMap<_, _> = found.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
    let joining = |flags: &[(&'static str, &str)]| {
        let layers = Layers { found: found.clone(), ..layers(None, &[], &[&[("data_dir", "data")], flags].concat()) };
        load(&layers, Purpose::Start).expect("invalid configuration")
    };

    let Config { node_name, datacenter, advertise, .. } = joining(&[]).config;
    assert_eq!((node_name.as_str(), datacenter.as_str()), ("b", "dc2"));
    assert_eq!(
        (advertise.raft.to_string(), advertise.grpc.to_string()),
        ("10.0.0.7:8300".into(), "10.0.0.7:8503".into())
    );

    let overridden = joining(&[("advertise.address", "b.example"), ("node_name", "c")]).config;
    assert_eq!((overridden.node_name.as_str(), overridden.advertise.raft.to_string()), ("c", "b.example:8300".into()));

    let own = joining(&[("listen.raft", "10.1.0.7:8300")]).config.advertise;
    assert_eq!((own.raft.to_string(), own.grpc.to_string()), ("10.1.0.7:8300".into(), "10.0.0.7:8503".into()));
}

#[test]
fn cr_line_endings_and_utf16_are_accepted_and_a_no_break_space_is_reported() {
    let directory = tempfile::tempdir().expect("failed to create a directory");
    let file = directory.path().join("carrack.toml");
    let read = |text: &str| {
        fs::write(&file, text).expect("failed to write the file");
        load(&layers(Some(file.clone()), &[], &[("listen.address", "127.0.0.1")]), Purpose::Start)
    };

    let loaded = read("node_name = \"a\"\rdatacenter = \"dc7\"\r").expect("invalid configuration");
    assert_eq!(loaded.config.datacenter.as_str(), "dc7");

    let utf16: Vec<u8> =
        "node_name = \"a\"\ndatacenter = \"dc8\"\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, [&[0xff, 0xfe], &utf16[..]].concat()).expect("failed to write the file");
    let loaded = load(&layers(Some(file.clone()), &[], &[("listen.address", "127.0.0.1")]), Purpose::Start);
    assert_eq!(loaded.expect("invalid configuration").config.datacenter.as_str(), "dc8");

    let error = read("node_name =\u{a0}\"a\"\n").expect_err("a no-break space is invalid TOML").to_string();
    assert!(error.contains("line 1, column 12") && error.contains("a no-break space"), "{error}");
}

#[test]
fn bootstrap_requires_either_a_recovery_recipient_or_without_recovery() {
    let flags = [("data_dir", "data"), ("listen.address", "127.0.0.1")];
    let bootstrap =
        |more: &[(&'static str, &str)]| load(&layers(None, &[], &[&flags[..], more].concat()), Purpose::Bootstrap);

    assert_eq!(keys(&problems(bootstrap(&[]))), ["recovery_recipient"]);
    assert_eq!(
        keys(&problems(bootstrap(&[("recovery_recipient", RECIPIENT), ("without_recovery", "true")]))),
        ["recovery_recipient"]
    );
    assert_eq!(keys(&problems(bootstrap(&[("recovery_recipient", "age1nonsense")]))), ["recovery_recipient"]);

    let sealed = bootstrap(&[("recovery_recipient", RECIPIENT)]).expect("invalid configuration");
    assert_eq!(sealed.config.recovery, Some(Recovery::Recipient(RECIPIENT.into())));

    let without = bootstrap(&[("without_recovery", "true")]).expect("invalid configuration");
    assert_eq!(without.config.recovery, Some(Recovery::Without));
}

#[test]
fn invalid_values_are_rejected() {
    for (key, value) in [
        ("datacenter", "dc 1"),
        ("listen.address", "localhost"),
        ("listen.raft", "127.0.0.1:0"),
        ("listen.raft", "off"),
        ("listen.wan", "127.0.0.1:0"),
        ("listen.wan", "127.0.0.1:8300"),
        ("listen.http", "192.0.2.1:8500"),
        ("listen.https", "127.0.0.1"),
        ("listen.metrics", "127.0.0.1:8300"),
        ("advertise.address", "0.0.0.0"),
        ("advertise.raft", "10.0.0.1"),
        ("advertise.raft", "bad host:8300"),
        ("advertise.wan", "10.0.0.1"),
        ("advertise.wan", "0.0.0.0:8302"),
        ("ca.leaf_cert_ttl", "59m"),
        ("ca.leaf_cert_ttl", "8761h"),
        ("ca.intermediate_cert_ttl", "100h"),
        ("ca.root_cert_ttl", "8000h"),
        ("ca.private_key_bits", "224"),
        ("ca.private_key_type", "dsa"),
        ("ca.csr_max_per_second", "-1"),
        ("ca.csr_max_per_second", "1000000.5"),
        ("acl.token_staleness_max", "59s"),
        ("ca.renewals_per_second", "0"),
        ("ca.halt_staleness_max", "59s"),
        ("ca.halt_staleness_max", "never"),
        ("default_intention_policy", "maybe"),
        ("acl.token_staleness_max", "for ever"),
        ("raft.heartbeat_interval", "1ms"),
        ("raft.heartbeat_interval", "200ms"),
        ("raft.election_timeout_max", "500ms"),
        ("raft.election_timeout_max", "2h"),
        ("raft.snapshot_threshold", "0"),
        ("raft.trailing_logs", "-1"),
        ("log.format", "xml"),
        ("log.level", "carrack=loud"),
        ("without_recovery", "yes"),
    ] {
        assert!(!problems(with_flags(&[(key, value)])).is_empty(), "{key} = {value}");
    }
}

#[test]
fn two_listeners_never_share_a_port() {
    let found = problems(with_flags(&[("listen.https", "0.0.0.0:8500")]));
    assert_eq!(keys(&found), ["listen.https"]);
    assert!(with_flags(&[("listen.http", "127.0.0.2:8500"), ("listen.https", "127.0.0.1:8500")]).is_ok());
}

#[test]
fn server_without_a_wan_listener_advertises_no_wan_address() {
    let off = with_flags(&[("listen.wan", "off")]).expect("invalid configuration").config;
    assert_eq!((off.listen.wan, off.advertise.wan), (None, None));

    let found = problems(with_flags(&[("listen.wan", "off"), ("advertise.wan", "192.0.2.1:8302")]));
    assert_eq!(
        found.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["advertise.wan = \"192.0.2.1:8302\" (--advertise-wan): listen.wan is off, so servers of other datacenters \
             cannot connect to this address; remove advertise.wan, or set listen.wan to an address and a port"]
    );

    let behind_a_router =
        with_flags(&[("advertise.wan", "wan.example.org:443")]).expect("invalid configuration").config;
    assert_eq!(behind_a_router.advertise.wan.map(|address| address.to_string()), Some("wan.example.org:443".into()));
}

#[test]
fn token_staleness_is_unlimited_unless_configured() {
    let max_staleness = |flags: &[(&'static str, &str)]| {
        with_flags(flags).expect("invalid configuration").config.acl.token_staleness_max
    };
    assert_eq!(max_staleness(&[]), None);
    assert_eq!(max_staleness(&[("acl.token_staleness_max", "unlimited")]), None);
    assert_eq!(max_staleness(&[("acl.token_staleness_max", "90m")]), Some(Duration::from_secs(5400)));
}

#[test]
fn halt_staleness_is_unlimited_unless_configured() {
    let max_staleness =
        |flags: &[(&'static str, &str)]| with_flags(flags).expect("invalid configuration").config.halt_staleness_max;
    assert_eq!(max_staleness(&[]), None);
    assert_eq!(max_staleness(&[("ca.halt_staleness_max", "unlimited")]), None);
    assert_eq!(max_staleness(&[("ca.halt_staleness_max", "24h")]), Some(Duration::from_secs(86_400)));
}

#[test]
fn wildcard_wan_listener_requires_an_advertise_address() {
    let flags = [("listen.raft", "127.0.0.1:8300"), ("listen.grpc", "127.0.0.1:8503"), ("listen.wan", "0.0.0.0:8302")];
    assert_eq!(keys(&problems(with_flags(&flags))), ["advertise.address"]);
}

#[test]
fn printed_toml_loads_as_the_same_configuration() {
    for wan in ["off", "127.0.0.1:9302"] {
        let off = ("listen.https", "off");
        let flags = [
            ("recovery_recipient", RECIPIENT),
            off,
            ("listen.wan", wan),
            ("ca.leaf_cert_ttl", "1h30m"),
            ("default_intention_policy", "allow"),
        ];
        let loaded = with_flags(&flags).expect("invalid configuration");

        let directory = tempfile::tempdir().expect("failed to create a directory");
        let file = directory.path().join("shown.toml");
        fs::write(&file, loaded.to_toml()).expect("failed to write the file");
        let reloaded = load(&layers(Some(file), &[], &[]), Purpose::Start).expect("invalid configuration");
        assert_eq!(reloaded.config, loaded.config);

        let table: toml::Table = loaded.to_toml().parse().expect("invalid TOML");
        assert_eq!(table, loaded.to_table());
    }
}

#[test]
fn unknown_environment_variable_causes_a_warning() {
    let environment = [("CARRACK_LISTEN_HTPS", "x"), ("CARRACK_TOKEN", "x"), ("CARRACKET", "x")];
    let flags = [("data_dir", "data"), ("listen.address", "127.0.0.1")];

    let loaded = load(&layers(None, &environment, &flags), Purpose::Start).expect("invalid configuration");
    assert_eq!(loaded.warnings, ["ignoring the environment variable CARRACK_LISTEN_HTPS: there is no such setting"]);
}

#[test]
fn missing_file_and_invalid_toml_cause_specific_errors() {
    let missing =
        load(&layers(Some("no/such.toml".into()), &[], &[]), Purpose::Start).expect_err("the file does not exist");
    assert_eq!(missing.to_string(), "cannot read the configuration file no/such.toml");

    let directory = tempfile::tempdir().expect("failed to create a directory");
    let file = directory.path().join("carrack.toml");
    fs::write(&file, "data_dir = \n").expect("failed to write the file");
    let broken = load(&layers(Some(file), &[], &[]), Purpose::Start).expect_err("the file is invalid TOML");
    assert!(matches!(broken, ConfigError::Syntax { .. }));
}

#[test]
fn server_address_accepts_a_list_or_a_string_with_optional_ports() {
    let directory = tempfile::tempdir().expect("failed to create a directory");
    let file = directory.path().join("carrack.toml");
    let text = "data_dir = \"data\"\nnode_name = \"a\"\nserver_address = [\"10.0.0.2\", \"b.example:9503\"]\n\
                [listen]\naddress = \"127.0.0.1\"\n";
    fs::write(&file, text).expect("failed to write the file");
    let addresses =
        |loaded: &LoadedConfig| loaded.config.server_addresses.iter().map(ToString::to_string).collect::<Vec<_>>();

    let loaded = load(&layers(Some(file.clone()), &[], &[]), Purpose::Start).expect("invalid configuration");
    assert_eq!(addresses(&loaded), ["10.0.0.2:8503", "b.example:9503"]);
    assert!(
        loaded.to_toml().contains("server_address = [\"10.0.0.2:8503\", \"b.example:9503\"]"),
        "{}",
        loaded.to_toml()
    );

    let variable = [("CARRACK_SERVER_ADDRESS", "::1, [::2], [::3]:9503")];
    let loaded = load(&layers(Some(file), &variable, &[]), Purpose::Start).expect("invalid configuration");
    assert_eq!(addresses(&loaded), ["[::1]:8503", "[::2]:8503", "[::3]:9503"]);

    for wrong in ["b:", "b:0", "a b", &vec!["b"; 33].join(",")] {
        assert_eq!(keys(&problems(with_flags(&[("server_address", wrong)]))), ["server_address"], "{wrong}");
    }
}

#[test]
fn a_deeply_nested_file_is_a_syntax_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let key = "a.".repeat(77) + "a";
    std::fs::write(&file, format!("{key} = {}1{}", format!("{{ {key} = ").repeat(78), " }".repeat(78))).unwrap();

    let result = load(&layers(Some(file.path().into()), &[], &[]), Purpose::Start);
    assert!(matches!(result, Err(ConfigError::Syntax { line: 1, .. })), "{result:?}");
}

#[test]
fn a_server_is_polled_by_its_bundle_listener_or_an_explicit_setting() {
    let hint = |flags: &[(&'static str, &str)]| {
        with_flags(flags).expect("invalid configuration").config.polled_refresh_hint().map(|hint| hint.as_secs())
    };

    assert_eq!(hint(&[("bundle.refresh_hint", "2s")]), None);
    assert_eq!(hint(&[("listen.bundle", "127.0.0.1:8443")]), Some(300));
    assert_eq!(hint(&[("bundle.polled", "true"), ("bundle.refresh_hint", "24h")]), Some(86_400));

    for invalid in ["0s", "1500ms", "24h1s", "300", ""] {
        assert_eq!(keys(&problems(with_flags(&[("bundle.refresh_hint", invalid)]))), ["bundle.refresh_hint"]);
    }
}
