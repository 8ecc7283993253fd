//! Passes secrets to every CLI argument that expects another kind of value. Neither standard error nor the server's log
//! may contain them.

use std::{fs, path::Path};

use carrack::cli::Cli;
use carrack_tests::{cluster::Cluster, server::Server};
use clap::{Arg, Command, CommandFactory};

/// The most verbose practical log filter. The excluded crates log tens of megabytes and never handle tokens or keys.
const LOG_FILTER: &str = "trace,h2=debug,openraft=info,sled=info";
/// Commands that are not tested, because they keep running if their arguments are valid.
const EXCLUDED_COMMANDS: [&str; 1] = ["dev"];
/// Arguments that are not tested, because their value would be resolved as a network address.
const ADDRESS_ARGUMENTS: [&str; 3] = ["http_addr", "probes", "probe"];

/// A secret, and the substrings whose presence in output counts as a leak.
struct Canary {
    text: String,
    fragments: Vec<String>,
}

impl Canary {
    fn new(text: &str, fragments: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { text: text.into(), fragments: fragments.into_iter().map(Into::into).collect() }
    }

    fn is_in(&self, text: &str) -> bool {
        self.fragments.iter().any(|fragment| text.contains(fragment))
    }
}

/// CVE-2022-38149 (Consul Template): an error message included the secret that caused it.
#[test]
#[ignore = "run by .ci/full slow"]
fn no_message_leaks_a_secret_passed_as_the_wrong_argument() {
    let cluster = Cluster::builder(1).flags(&["--log-level", LOG_FILTER]).form();
    let server = cluster.any();

    let leaf = server.client().with_token(&cluster.token).read("/v1/agent/connect/ca/leaf/web");
    let key = leaf.expect("failed to issue a leaf certificate")["PrivateKeyPEM"]
        .as_str()
        .expect("the response has no private key")
        .to_owned();
    let lines: Vec<String> = key.lines().filter(|line| !line.starts_with('-')).map(|line| line[..24].into()).collect();
    let uuid = "6f9619ff-8b86-4d01-b42d-00cf4fc964ff";
    let age = "AGE-SECRET-KEY-1XC9ZVXNLW2VKVMP6LL5597VN9MZKPU54NP943DWMJPE4JL8TQ7FSJM82J4";
    let join = cluster.join_token("unused");
    let secrets = [
        Canary::new(&key.replace('\n', " "), lines.clone()),
        Canary::new(uuid, [uuid]),
        Canary::new(age, [age[20..40].to_owned()]),
        Canary::new(&join, [join[20..60].to_owned()]),
    ];

    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut runs = 0;
    for (path, arguments) in inputs(&Cli::command()) {
        for argument in &arguments {
            for secret in &secrets {
                if path == ["server"] && argument.get_id() == "join" && secret.text == join {
                    // Skip this case: a join token is a valid value for `--join`, so the server would join and keep
                    // running.
                    continue;
                }
                if path == ["proxy"] && argument.get_id() == "sidecar_for" {
                    // The proxy would wait for a registration with this ID.
                    continue;
                }

                let line = line(&path, argument, &arguments, &secret.text);
                let line: Vec<&str> = line.iter().map(String::as_str).collect();
                let command = server.command(&cluster.token, &line).directory(directory.path());
                // Keep the command away from any real data directory on this machine.
                let result = command.env("CARRACK_DATA_DIR", "none").env("CARRACK_AGENT_DATA_DIR", "none").run();

                let case = format!("{} {}", path.join(" "), argument.get_id());
                assert!(!secret.is_in(&result.errors), "{case}: {}", result.errors);
                runs += 1;
            }
        }
    }
    assert!(runs > 200, "expected more than 200 commands to run, got {runs}");

    check_misplaced_key_files(server, &cluster.token, directory.path(), &key, &lines);

    let log = server.log();
    let has_secret = |line: &&str| secrets.iter().any(|secret| secret.is_in(line));
    let found: Vec<&str> = log.lines().filter(has_secret).take(10).collect();
    assert!(found.is_empty(), "the server's log contains secrets: {found:#?}");
}

/// Returns the path of every subcommand, with those of its arguments that take a value.
fn inputs(command: &Command) -> Vec<(Vec<String>, Vec<Arg>)> {
    let mut found = Vec::new();
    let takes_value = |argument: &&Arg| {
        argument.get_action().takes_values()
            && !ADDRESS_ARGUMENTS.contains(&argument.get_id().as_str())
            && !argument.is_global_set()
    };

    for subcommand in command.get_subcommands().filter(|subcommand| !EXCLUDED_COMMANDS.contains(&subcommand.get_name()))
    {
        let name = subcommand.get_name().to_owned();
        let own: Vec<Arg> = subcommand.get_arguments().filter(takes_value).cloned().collect();
        found.push((vec![name.clone()], own));

        let nested = inputs(subcommand).into_iter();
        found.extend(nested.map(|(path, arguments)| ([vec![name.clone()], path].concat(), arguments)));
    }
    found
}

/// Builds a command line with `secret` as the value of `secret_in`, and `x` for every other required argument.
fn line(path: &[String], secret_in: &Arg, arguments: &[Arg], secret: &str) -> Vec<String> {
    let mut line = path.to_vec();
    for argument in arguments {
        let value = if argument.get_id() == secret_in.get_id() {
            secret
        } else if argument.is_required_set() {
            "x"
        } else {
            continue;
        };

        match argument.get_long() {
            Some(long) => line.push(format!("--{long}={value}")),
            None => line.push(value.to_owned()),
        }
    }
    line
}

/// Passes files that contain a private key where other content is expected. Each command must fail without printing it.
fn check_misplaced_key_files(server: &Server, token: &str, directory: &Path, key: &str, fragments: &[String]) {
    let write = |name: &str, text: &str| fs::write(directory.join(name), text).expect("failed to write the file");
    write("one-line.key", &key.replace('\n', " "));
    write("whole.key", key);
    write("carrack.toml", &format!("password = '''{key}'''\ndata_dir = \"d\"\n"));
    write("broken.toml", &format!("data_dir = {}\n", key.replace('\n', " ")));

    for arguments in [
        &["sign", "--csr", "one-line.key"][..],
        &["sign", "--csr", "whole.key"],
        &["ca", "inspect", "one-line.key"],
        &["ca", "inspect", "whole.key"],
        &["ca", "config", "PrivateKey=@one-line.key"],
        &["ca", "config", "PrivateKey=@whole.key", "RootCert=@one-line.key"],
        &["ca", "config", "PrivateKey=@whole.key", "RootCert=@whole.key"],
        &["acl", "policy", "create", "--name", "x", "--rules-file", "one-line.key"],
        &["config", "validate", "--config", "carrack.toml"],
        &["config", "validate", "--config", "broken.toml"],
        &["status", "--cacert", "one-line.key"],
    ] {
        let result = server.command(token, arguments).directory(directory).run();
        let is_leaked =
            fragments.iter().any(|fragment| result.errors.contains(fragment) || result.output.contains(fragment));
        assert!(!is_leaked, "{arguments:?}: {}{}", result.output, result.errors);
        assert_ne!(result.code, Some(0), "{arguments:?}: {}", result.output);
    }
}
