//! Tests that errors do not repeat a misplaced secret.

use std::collections::BTreeMap;

use carrack_authority::text::redacted::Redacted;
use carrack_cli::error::{redaction::redact_secrets, token_path::ADVICE};

use crate::cli::is_ca_config_key;

/// Covers a PEM key that is pasted as one line, without its line breaks. clap mistakes it for a flag and quotes it
/// up to its first `=`.
#[test]
fn private_key_is_redacted_in_any_argument_position() {
    let body = "MHcCAQEEICNppWDIbO68afunemUzoAoGCCqGSM49AwEHoUQDQgAE/x+9aLq0bA";
    let one_line = format!("-----BEGIN EC PRIVATE KEY-----{body}==-----END EC PRIVATE KEY-----");
    let lines = format!("-----BEGIN EC PRIVATE KEY-----\n{body}\n/kZ81{body}==\n-----END EC PRIVATE KEY-----\n");

    for key in [&one_line, &lines, &format!("{body}==")] {
        for command in [
            &["acl", "token", "create", "--policy", key][..],
            &["acl", "token", "create", "--service-identity", key],
            &["acl", "policy", "create", "--name", key],
            &["acl", "policy", "create", "--name", "x", "--rules", key],
            &["--token", key, "status"],
            &["--namespace", key, "status"],
            &["intention", "create", key, "web", "--allow"],
            &["namespace", "create", key],
            &["leaf", "get", key],
            &["leaf", "revoke", key],
            &["ca", "config", key],
            &["no-such-command", key],
        ] {
            let arguments = ["carrack", "--http-addr", "127.0.0.1:1"].iter().chain(command).map(Into::into);
            let mut output = Vec::new();
            let mut errors = Vec::new();
            let _ = carrack_cli::program::run::<crate::cli::Cli>(
                arguments,
                &BTreeMap::new(),
                &mut output,
                &mut errors,
                false,
            );

            let errors = String::from_utf8(errors).expect("the error output is UTF-8");
            assert!(errors.starts_with("error: "), "{errors}");
            assert!(!errors.contains("MHcC") && !errors.contains("kZ81"), "{command:?}: {errors}");
        }
    }
}

#[test]
fn names_of_settings_flags_and_commands_are_not_redacted() {
    let redact =
        |text: &str, argument: &str| redact_secrets(text, &[argument.to_owned()], &BTreeMap::new(), is_ca_config_key);
    let message = "unknown field `x`; known are LeafCertTTL, IntermediateCertTTL, write LeafCertTTL=24h";

    for argument in ["LeafCertTTL = 48h", "LeafCertTTL=", "LeafCertTTL", "IntermediateCertTTL=x", "leaf_cert_ttl=1h"] {
        assert_eq!(redact(message, argument), message, "{argument}");
    }
    assert_eq!(redact("Token=hvs.CAES", "Token=hvs.CAES"), "Token=(a Vault token of 8 characters, not repeated here)");

    let mut commands = vec![<crate::cli::Cli as clap::CommandFactory>::command()];
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().cloned());
        let flags = command.get_arguments().filter_map(|argument| Some(format!("--{}", argument.get_long()?)));
        for name in flags.chain([command.get_name().to_owned()]) {
            assert_eq!(Redacted::new(&name).secret_kind(), None, "{name}");
        }
    }
}

#[test]
fn a_path_as_a_join_token_gets_advice_and_is_not_printed() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().to_str().unwrap();

    for command in ["server", "agent"] {
        let arguments = ["carrack", command, "--validate", "--data-dir", data, "--join", "/missing/secret-file"];
        let mut errors = Vec::new();
        let status = carrack_cli::program::run::<crate::cli::Cli>(
            arguments.map(Into::into),
            &Default::default(),
            &mut Vec::new(),
            &mut errors,
            false,
        );

        let errors = String::from_utf8(errors).unwrap();
        assert_ne!(status, std::process::ExitCode::SUCCESS);
        assert!(errors.contains(ADVICE) && !errors.contains("secret-file"), "{errors}");
    }
}
