//! The last look at what a command says of its failure, whoever wrote the message: it repeats no argument and no variable that may be a
//! secret. People paste keys and tokens where names belong, and standard error lies in the logs of others.

use std::{collections::BTreeMap, path::Path};

use carrack_authority::redacted::{Given, UNMARKED};

use crate::cli::{api::segment, ca::config::is_key_of_configuration};

/// How the variables begin that the commands read.
const VARIABLES: [&str; 2] = ["CARRACK_", "CONSUL_"];

/// The text without the arguments and variables that may be secrets: of each stands there what it is and how long.
pub(crate) fn without_secrets(text: &str, arguments: &[String], environment: &BTreeMap<String, String>) -> String {
    let is_read = |name: &str| VARIABLES.iter().any(|beginning| name.starts_with(beginning));
    let variables = environment.iter().filter(|(name, _)| is_read(name)).map(|(_, value)| value);
    let given = arguments.iter().chain(variables).flat_map(|value| parts(value));
    let mut secrets: Vec<&str> = given.filter(|part| may_be_secret(part)).collect();
    // What is part of another one goes with it.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.iter().fold(text.to_owned(), |text, secret| {
        let shown = Given::new(secret).to_string();
        // In the path of a request it stands escaped.
        text.replace(secret, &shown).replace(&segment(secret), &shown)
    })
}

/// A value, its lines and its words, and what stands before and behind the first `=` of each: there an argument is cut where it begins as a
/// flag does, and a key in PEM begins so. The name of a setting is no secret, and what it is set to is looked at by itself.
fn parts(value: &str) -> impl Iterator<Item = &str> {
    let pieces = std::iter::once(value).chain(value.lines()).chain(value.split_whitespace());
    let cut = pieces.flat_map(|piece| match piece.split_once('=') {
        Some((name, behind)) if is_key_of_configuration(name.trim()) => [None, None, Some(behind)],
        Some((before, behind)) => [Some(piece), Some(before), Some(behind)],
        None => [Some(piece), None, None],
    });
    cut.flatten().filter(|part| !is_key_of_configuration(part.trim()))
}

fn may_be_secret(part: &str) -> bool {
    let is_address = (part.starts_with("http://") || part.starts_with("https://")) && !part.contains('@');
    let kind = Given::new(part).secret_kind();
    kind.is_some_and(|kind| kind != UNMARKED || !(is_address || is_path(part)))
}

/// Whether it names a place on this machine: file names may look like anything.
fn is_path(part: &str) -> bool {
    let path = Path::new(part.trim_start_matches('@'));
    // A line of a key may begin with a slash, too.
    let is_named = |parent: &Path| parent != Path::new("/") || path.exists();
    path.parent().is_some_and(|parent| !parent.as_os_str().is_empty() && parent.is_dir() && is_named(parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In one line, as `tr -d '\\n'` makes it: clap takes it for a flag, and names it up to its first `=`.
    #[test]
    fn a_private_key_is_not_repeated_wherever_it_stands_on_the_command_line() {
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
                let (mut output, mut errors) = (Vec::new(), Vec::new());
                let _ = crate::cli::run(arguments, &BTreeMap::new(), &mut output, &mut errors);
                let errors = String::from_utf8(errors).expect("it is text");
                assert!(errors.starts_with("error: "), "{errors}");
                assert!(!errors.contains("MHcC") && !errors.contains("kZ81"), "{command:?}: {errors}");
            }
        }
    }

    #[test]
    fn names_of_settings_flags_and_commands_are_repeated() {
        let shown = |text: &str, argument: &str| without_secrets(text, &[argument.to_owned()], &BTreeMap::new());
        let known = "unknown field `x`; known are LeafCertTTL, IntermediateCertTTL, write LeafCertTTL=24h";
        for argument in
            ["LeafCertTTL = 48h", "LeafCertTTL=", "LeafCertTTL", "IntermediateCertTTL=x", "leaf_cert_ttl=1h"]
        {
            assert_eq!(shown(known, argument), known, "{argument}");
        }
        assert_eq!(
            shown("Token=hvs.CAES", "Token=hvs.CAES"),
            "Token=(a token of Vault of 8 characters, not repeated here)"
        );
        let mut commands = vec![<crate::cli::Cli as clap::CommandFactory>::command()];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            let flags = command.get_arguments().filter_map(|argument| Some(format!("--{}", argument.get_long()?)));
            for name in flags.chain([command.get_name().to_owned()]) {
                assert_eq!(Given::new(&name).secret_kind(), None, "{name}");
            }
        }
    }

    #[test]
    fn arguments_and_variables_that_may_be_secrets_are_not_repeated() {
        let key = "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMGByqGSM49AgEGCCqGSM49\n-----END PRIVATE KEY-----";
        let uuid = "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6";
        let place = std::env::temp_dir().join("x3Vb9kQ2pLm8.pem").display().to_string();
        let arguments = [format!("--id={uuid}"), key.to_owned(), place.clone(), "web".to_owned()];
        let variables = BTreeMap::from([("CARRACK_TOKEN".to_owned(), "hvs.CAESIJ".to_owned())]);
        let text = format!(
            "cannot use '{uuid}', {place}, web or hvs.CAESIJ: found {key}; line 2 is MIGHAgEAMBMGByqGSM49AgEGCCqGSM49"
        );
        let shown = without_secrets(&text, &arguments, &variables);
        for secret in [uuid, "MIGH", "CAESIJ"] {
            assert!(!shown.contains(secret), "{shown}");
        }
        assert!(shown.contains(&place) && shown.contains("web"), "{shown}");
        assert!(shown.contains("cannot use '(a text of 36 characters, not repeated here)'"), "{shown}");
    }
}
