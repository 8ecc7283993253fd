//! CLI behavior that needs no server: exit codes and configuration errors.

use std::{fs, fs::File};

use carrack_authority::id::FeatureLevel;
use carrack_tests::command::Carrack;

#[test]
fn the_version_is_one_line_with_the_commit_feature_level_and_cargo_features() {
    let output = Carrack::new(["--version"]).run().expect_output();
    let start = format!("carrack {} (commit ", env!("CARGO_PKG_VERSION"));
    let (commit, rest) = output.strip_prefix(&start).and_then(|rest| rest.split_once(", ")).expect(&output);
    assert!(!commit.is_empty(), "{output}");
    assert!(rest.starts_with(&format!("feature level {}, cargo features: ", FeatureLevel::SUPPORTED.0)), "{output}");
    assert_eq!(output.lines().count(), 1, "{output}");
}

#[test]
fn the_exit_code_is_0_on_success_1_on_failure_and_2_on_a_usage_error() {
    let code = |arguments: &[&str]| Carrack::new(arguments).run().code;
    assert_eq!(code(&["--version"]), Some(0));
    assert_eq!(code(&["status", "--http-addr", "127.0.0.1:1"]), Some(1));
    assert_eq!(code(&["no-such-command"]), Some(2));
    assert_eq!(code(&["status", "--http-addr", "http://192.0.2.1:8500"]), Some(2));
}

#[test]
fn all_configuration_errors_are_reported_together() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let file = "datacentre = \"dc1\"\n[listen]\nhttp = \"0.0.0.0:8500\"\n[ca]\nleaf_cert_ttl = \"1m\"\n";
    fs::write(directory.path().join("carrack.toml"), file).expect("failed to write the configuration file");

    let validate = Carrack::new(["config", "validate", "--config", "carrack.toml", "--node-name", "a b"]);
    let result = validate.directory(directory.path()).env("CARRACK_LOG_FORMAT", "xml").run();

    assert_eq!((result.code, result.output.as_str()), (Some(1), ""));
    for key in ["datacentre", "listen.http", "ca.leaf_cert_ttl", "node_name", "log.format"] {
        assert!(result.errors.contains(&format!("\n  {key} ")), "expected {key} in {}", result.errors);
    }
    assert!(result.errors.contains("did you mean datacenter?"), "{}", result.errors);
}

#[test]
fn all_agent_configuration_errors_are_reported_before_startup() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let file = "data_dri = \"x\"\ndatacenter = \"dc1\"\n[listen]\nhttp = \"0.0.0.0:8500\"\n";
    fs::write(directory.path().join("agent.toml"), file).expect("failed to write the configuration file");

    for command in [&["agent"][..], &["config", "validate", "--agent"], &["config", "show", "--agent"]] {
        let command = Carrack::new(command.iter().chain(&["--config", "agent.toml", "--log-level", "a=b=c"]));
        let result = command.directory(directory.path()).env("CARRACK_AGENT_LOG_FORMAT", "xml").run();
        assert_eq!((result.code, result.output.as_str()), (Some(1), ""), "{}", result.errors);
        for key in ["data_dri", "datacenter", "listen.http", "log.format", "log.level"] {
            assert!(result.errors.contains(&format!("\n  {key} ")), "expected {key} in {}", result.errors);
        }
        assert!(result.errors.contains("did you mean data_dir?"), "{}", result.errors);
        assert!(result.errors.contains("use 127.0.0.1:8500"), "{}", result.errors);
        assert!(result.errors.contains("`carrack config show --agent`"), "{}", result.errors);
    }

    let servers = Carrack::new(["config", "show", "--agent", "--node-name", "a"]).run();
    assert_eq!(servers.code, Some(2));
    assert!(servers.errors.contains("node_name applies only to servers"), "{}", servers.errors);
    let own = ["--staleness-max", "1h", "--listen-socket", "/run/a.sock"];
    let agents = Carrack::new(["config", "show"].iter().chain(&own)).run();
    assert!(agents.errors.contains("applies only to agents"), "{}", agents.errors);

    let output = Carrack::new(["config", "show", "--agent"].iter().chain(&own)).env("CARRACK_LOG", "debug").run();
    let output = output.expect_output();
    for (line, source) in [("staleness_max = \"1h\"", "--staleness-max"), ("level = \"debug\"", "CARRACK_LOG")] {
        assert!(
            output.lines().any(|own| own.starts_with(line) && own.ends_with(source)),
            "expected {line} in {output}"
        );
    }

    fs::write(directory.path().join("agent.toml"), "[listen]\nhttp = \"127.0.0.1:8600\"\n")
        .expect("failed to write the configuration file");
    let show = Carrack::new(["config", "show", "--agent"]).env("CARRACK_CONFIG", "agent.toml");
    let output = show.env("CARRACK_AGENT_DATA_DIR", "agent").directory(directory.path()).run().expect_output();
    assert!(output.contains("# CARRACK_AGENT_DATA_DIR\n") && output.contains("# file\n"), "{output}");

    fs::write(directory.path().join("agent.toml"), output).expect("failed to write the configuration file");
    let agent = Carrack::new(["agent", "--config", "agent.toml"]).directory(directory.path()).run();
    assert!(agent.errors.contains("the data directory agent has no agent identity"), "{}", agent.errors);
}

#[test]
fn an_agents_files_tables_are_parsed_and_each_error_is_reported() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let run = |file: &str, command: &[&str]| {
        fs::write(directory.path().join("agent.toml"), file).expect("failed to write the configuration file");
        let command = Carrack::new([&["config"][..], command, &["--agent", "--config", "agent.toml"]].concat());
        command.directory(directory.path()).run()
    };

    let good = "[[files]]\nservice = \"web\"\ndirectory = \"tls\"\ntoken_file = \"token\"\n";
    let more = "owner = \"0:0\"\nmode = 0o640\nexec = \"sh -c 'a b'\"\npkcs12_password_file = \"password\"\n";
    let output = run(&format!("{good}{more}"), &["show"]).expect_output();
    assert!(output.contains("mode = \"0640\"") && output.contains("sh -c 'a b'"), "{output}");
    let files = |text: &str| text.lines().find(|line| line.starts_with("files = ")).map(str::to_owned);
    assert_eq!(
        files(&run(&output, &["show"]).expect_output()),
        files(&output),
        "the output of `config show` does not round-trip"
    );

    let bad = "[[files]]\nservcie = \"web\"\nmode = \"0644\"\nexec = \"a | b\"\nsignal = \"KILL:x\"\nowner = 7\n";
    let refused = run(&format!("{good}{good}{bad}"), &["validate"]);
    assert_eq!(refused.code, Some(1), "{}", refused.errors);
    for key in ["directory", "servcie", "service", "token_file", "mode", "exec", "signal", "owner"] {
        assert!(refused.errors.contains(&format!("\n  files.{key} ")), "expected {key} in {}", refused.errors);
    }
    assert!(
        refused.errors.contains("in [[files]] table number 2: another table uses the same directory"),
        "{}",
        refused.errors
    );

    let one = run("[files]\nservice = \"web\"\n", &["validate"]);
    assert!(one.errors.contains("start each table with [[files]]"), "{}", one.errors);
}

#[test]
fn the_output_of_config_show_is_a_valid_configuration() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let show = ["config", "show", "--data-dir", "data", "--listen-address", "127.0.0.1", "--datacenter", "dc7"];
    let output = Carrack::new(show).run().expect_output();
    fs::write(directory.path().join("carrack.toml"), output).expect("failed to write the configuration file");

    let validate = Carrack::new(["config", "validate", "--format", "json"]).env("CARRACK_CONFIG", "carrack.toml");
    let validated = validate.directory(directory.path()).run().expect_json();
    assert_eq!(validated["Valid"], true);
}

#[test]
fn a_file_named_with_a_dash_is_standard_input() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let file = directory.path().join("web.hcl");
    fs::write(&file, "Name = \"web\"\nSources = api\n").expect("failed to write the configuration file");

    let mut command = Carrack::new(["intention", "apply", "-"]).into_command();
    let result = command
        .stdin(File::open(&file).expect("failed to open the input file"))
        .output()
        .expect("failed to start carrack");

    let errors = String::from_utf8_lossy(&result.stderr);
    assert!(errors.contains("line 2: the value `api` must be quoted"), "{errors}");
}
