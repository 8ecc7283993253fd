//! Redacts user input in messages. Users sometimes paste a key or token where a name belongs, so input that may be a
//! secret is described only by its kind and length.

use std::fmt;

use uuid::Uuid;

/// Maximum length of input that is echoed. Longer input is unlikely to be a name.
const REPEATED_CHARACTERS_MAX: usize = 128;
/// Minimum length of a run of characters that is treated as a possible secret. It is the length of the shortest UUID
/// group that is enough to identify the UUID.
const RUN_CHARACTERS_MIN: usize = 8;
/// The length from which a run of characters is treated as a possible secret after a single change of character class,
/// such as from letters to digits. Such long runs use one class in names, but several in keys.
const LONG_RUN_CHARACTERS: usize = 16;

/// The description of a possible secret that has no known marker.
pub const UNMARKED: &str = "a value";

/// Uppercase markers that identify secrets, each with a description of the secret.
const MARKS: [(&str, &str); 7] = [
    ("PRIVATE KEY", "a private key"),
    ("AGE-SECRET-KEY", "an age identity, which is a secret key"),
    ("CARRACK-JOIN-", "a join token"),
    ("CARRACK-AGENT-", "an agent token"),
    ("CARRACK-FEDERATION-", "a federation token"),
    ("-----BEGIN", "a PEM block"),
    ("HVS.", "a Vault token"),
];

/// User input that is redacted when displayed if it may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redacted<'a>(&'a str);

impl<'a> Redacted<'a> {
    pub const fn new(text: &'a str) -> Self {
        Self(text)
    }

    /// Returns a description of the input if it may be a secret, or `None` if it is safe to display.
    pub fn secret_kind(self) -> Option<&'static str> {
        let uppercase = self.0.to_ascii_uppercase();
        if let Some((_, kind)) = MARKS.iter().find(|(mark, _)| uppercase.contains(mark)) {
            return Some(kind);
        }

        let is_secret = self.0.chars().count() > REPEATED_CHARACTERS_MAX
            || Uuid::try_parse(self.0.trim()).is_ok()
            || self.0.split(|character: char| !is_key_char(character)).any(looks_random);
        is_secret.then_some(UNMARKED)
    }
}

impl fmt::Display for Redacted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.secret_kind() {
            None => write!(f, "{}", self.0.escape_debug()),
            Some(kind) => write!(f, "({kind} of {} characters, not repeated here)", self.0.chars().count()),
        }
    }
}

/// Returns whether a character can appear in a base64 or hexadecimal key. The slash is excluded because it separates
/// names in URIs, and keys have long enough runs without it.
const fn is_key_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '+' | '=')
}

/// Returns whether a run of key characters looks random rather than like a word. Random text switches often between
/// lowercase letters, uppercase letters and digits.
fn looks_random(run: &str) -> bool {
    let class = |byte: u8| match byte {
        b'a'..=b'z' => 0,
        b'A'..=b'Z' => 1,
        b'0'..=b'9' => 2,
        _ => 3,
    };
    let classes: Vec<u8> = run.bytes().map(class).collect();

    // A change from uppercase to lowercase does not count, because it is the start of a capitalized word.
    let changes = classes.windows(2).filter(|pair| pair[0] != pair[1] && *pair != [1, 0]).count();
    (run.len() >= RUN_CHARACTERS_MIN && changes >= 2) || (run.len() >= LONG_RUN_CHARACTERS && changes >= 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_and_invalid_names_are_not_redacted() {
        for text in [
            "web",
            "d c",
            "payments-reconciliation",
            "PaymentsService",
            "dc1",
            "10.0.0.1:8300",
            "web2\n",
            "72h",
            "a' or",
        ] {
            assert_eq!(Redacted::new(text).to_string(), text.escape_debug().to_string());
        }
    }

    #[test]
    fn possible_secrets_are_described_only_by_kind_and_length() {
        for (text, kind) in [
            ("3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6", "a value of 36"),
            ("3fae8f1c-5c4d-4c39", "a value of 18"),
            ("00000000-0000-4000-8000-000000000000", "a value of 36"),
            ("-----BEGIN PRIVATE KEY----- MHcC", "a private key of 32"),
            ("age-secret-key-1xc9", "an age identity, which is a secret key of 19"),
            ("carrack-join-1.eyJ", "a join token of 18"),
            ("MHcCAQEEICNppWDIbO68afunemUz", "a value of 28"),
            ("x3Vb9kQ2", "a value of 8"),
        ] {
            let output = Redacted::new(text).to_string();
            assert_eq!(output, format!("({kind} characters, not repeated here)"), "{text}");
        }

        let long = "long ".repeat(30);
        assert!(!Redacted::new(&long).to_string().contains("long"));
    }
}
