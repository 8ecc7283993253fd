//! Redacts secrets from error messages just before they are printed, whichever component produced the message.
//!
//! Users paste keys and tokens where a name is expected, and standard error often ends up in shared logs. So any
//! argument or environment variable that looks like a secret is removed from the text.

use std::{collections::BTreeMap, path::Path};

use carrack_authority::text::redacted::{Redacted, UNMARKED};
use carrack_client::url::encode_path_segment;

/// Prefixes of the environment variables that the CLI reads.
const VARIABLES: [&str; 2] = ["CARRACK_", "CONSUL_"];

/// Replaces each possibly secret argument or environment variable value in `text` with its kind and length.
pub fn redact_secrets(
    text: &str,
    arguments: &[String],
    environment: &BTreeMap<String, String>,
    is_setting: fn(&str) -> bool,
) -> String {
    let is_read = |name: &str| VARIABLES.iter().any(|prefix| name.starts_with(prefix));
    let variables = environment.iter().filter(|(name, _)| is_read(name)).map(|(_, value)| value);
    let candidates = arguments.iter().chain(variables).flat_map(|value| parts(value, is_setting));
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
/// clap cuts an argument at `=` if it starts like a flag, which a PEM key does. The names of settings are not
/// secret, so only their values are returned.
fn parts(value: &str, is_setting: fn(&str) -> bool) -> impl Iterator<Item = &str> {
    let pieces = std::iter::once(value).chain(value.lines()).chain(value.split_whitespace());
    let parts = pieces.flat_map(move |piece| match piece.split_once('=') {
        Some((name, after)) if is_setting(name.trim()) => [None, None, Some(after)],
        Some((before, after)) => [Some(piece), Some(before), Some(after)],
        None => [Some(piece), None, None],
    });
    parts.flatten().filter(move |part| !is_setting(part.trim()))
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

        let redacted = redact_secrets(&text, &arguments, &variables, |_| false);

        for secret in [uuid, "MIGH", "CAESIJ"] {
            assert!(!redacted.contains(secret), "{redacted}");
        }
        assert!(redacted.contains(&path) && redacted.contains("web"), "{redacted}");
        assert!(redacted.contains("cannot use '(a value of 36 characters, not repeated here)'"), "{redacted}");
    }
}
