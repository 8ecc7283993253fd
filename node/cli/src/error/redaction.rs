//! Redacts secrets from error messages just before they are printed, whichever component produced the message.
//!
//! Users paste keys and tokens where a name is expected, and standard error often ends up in shared logs. So any
//! argument or environment variable that looks like a secret is removed from the text.

use std::{collections::BTreeMap, path::Path};

use carrack_authority::text::redacted::{Redacted, UNMARKED};
use carrack_client::url::encode_path_segment;

use crate::cli::ca::config::is_ca_config_key;

/// Prefixes of the environment variables that the CLI reads.
const VARIABLES: [&str; 2] = ["CARRACK_", "CONSUL_"];

/// Replaces each possibly secret argument or environment variable value in `text` with its kind and length.
pub(crate) fn redact_secrets(text: &str, arguments: &[String], environment: &BTreeMap<String, String>) -> String {
    let is_read = |name: &str| VARIABLES.iter().any(|prefix| name.starts_with(prefix));
    let variables = environment.iter().filter(|(name, _)| is_read(name)).map(|(_, value)| value);
    let candidates = arguments.iter().chain(variables).flat_map(|value| parts(value));
    let mut secrets: Vec<&str> = candidates.filter(|part| may_be_secret(part)).collect();

    // Replace the longest secrets first, because they may contain shorter ones.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.iter().fold(text.to_owned(), |text, secret| {
        let placeholder = Redacted::new(secret).to_string();
        // A secret in a request path is percent-encoded.
        text.replace(secret, &placeholder).replace(&encode_path_segment(secret), &placeholder)
    })
}

/// Returns the substrings of `value` that a message might quote: the whole value, its lines, its words, and the text on
/// either side of the first `=` in each.
///
/// clap cuts an argument at `=` if it starts like a flag, which a PEM key does. CA configuration key names are not
/// secret, so only their values are returned.
fn parts(value: &str) -> impl Iterator<Item = &str> {
    let pieces = std::iter::once(value).chain(value.lines()).chain(value.split_whitespace());
    let parts = pieces.flat_map(|piece| match piece.split_once('=') {
        Some((name, after)) if is_ca_config_key(name.trim()) => [None, None, Some(after)],
        Some((before, after)) => [Some(piece), Some(before), Some(after)],
        None => [Some(piece), None, None],
    });
    parts.flatten().filter(|part| !is_ca_config_key(part.trim()))
}

fn may_be_secret(part: &str) -> bool {
    let is_address = (part.starts_with("http://") || part.starts_with("https://")) && !part.contains('@');
    let kind = Redacted::new(part).secret_kind();
    kind.is_some_and(|kind| kind != UNMARKED || !(is_address || is_path(part)))
}

/// Returns whether `part` is a local file path. Paths are exempt because a file name can look like a random secret.
fn is_path(part: &str) -> bool {
    let path = Path::new(part.trim_start_matches('@'));
    // A base64 line of a key can also start with a slash, so a path directly under `/` must exist.
    let is_plausible = |parent: &Path| parent != Path::new("/") || path.exists();
    path.parent().is_some_and(|parent| !parent.as_os_str().is_empty() && parent.is_dir() && is_plausible(parent))
}

#[cfg(test)]
mod tests {
    use super::*;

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
                let _ = crate::cli::run(arguments, &BTreeMap::new(), &mut output, &mut errors, false);

                let errors = String::from_utf8(errors).expect("the error output is UTF-8");
                assert!(errors.starts_with("error: "), "{errors}");
                assert!(!errors.contains("MHcC") && !errors.contains("kZ81"), "{command:?}: {errors}");
            }
        }
    }

    #[test]
    fn names_of_settings_flags_and_commands_are_not_redacted() {
        let redact = |text: &str, argument: &str| redact_secrets(text, &[argument.to_owned()], &BTreeMap::new());
        let message = "unknown field `x`; known are LeafCertTTL, IntermediateCertTTL, write LeafCertTTL=24h";

        for argument in
            ["LeafCertTTL = 48h", "LeafCertTTL=", "LeafCertTTL", "IntermediateCertTTL=x", "leaf_cert_ttl=1h"]
        {
            assert_eq!(redact(message, argument), message, "{argument}");
        }
        assert_eq!(
            redact("Token=hvs.CAES", "Token=hvs.CAES"),
            "Token=(a Vault token of 8 characters, not repeated here)"
        );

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
    fn possible_secrets_in_arguments_and_variables_are_redacted() {
        let key = "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMGByqGSM49AgEGCCqGSM49\n-----END PRIVATE KEY-----";
        let uuid = "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6";
        let path = std::env::temp_dir().join("x3Vb9kQ2pLm8.pem").display().to_string();
        let arguments = [format!("--id={uuid}"), key.to_owned(), path.clone(), "web".to_owned()];
        let variables = BTreeMap::from([("CARRACK_TOKEN".to_owned(), "hvs.CAESIJ".to_owned())]);
        let text = format!(
            "cannot use '{uuid}', {path}, web or hvs.CAESIJ: found {key}; line 2 is MIGHAgEAMBMGByqGSM49AgEGCCqGSM49"
        );

        let redacted = redact_secrets(&text, &arguments, &variables);

        for secret in [uuid, "MIGH", "CAESIJ"] {
            assert!(!redacted.contains(secret), "{redacted}");
        }
        assert!(redacted.contains(&path) && redacted.contains("web"), "{redacted}");
        assert!(redacted.contains("cannot use '(a value of 36 characters, not repeated here)'"), "{redacted}");
    }
}
