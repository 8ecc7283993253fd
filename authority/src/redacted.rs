//! Text that somebody gave, as messages show it. People paste keys and tokens where names belong: what may be a secret is said by its kind
//! and its length, and never repeated.

use std::fmt;

use uuid::Uuid;

/// The longest text that is repeated: longer ones are no names that a person reads.
const REPEATED_CHARACTERS_MAX: usize = 128;
/// Random characters stand in runs of at least this many: the shortest part of a UUID that is long enough to find it by.
const RUN_CHARACTERS_MIN: usize = 8;
/// Runs of at least this many are of one kind of character in names, and of several in keys.
const LONG_RUN_CHARACTERS: usize = 16;

/// What a text is called that has no mark of a secret.
pub const UNMARKED: &str = "a text";

/// Marks of secrets, in capital letters, and what they are.
const MARKS: [(&str, &str); 7] = [
    ("PRIVATE KEY", "a private key"),
    ("AGE-SECRET-KEY", "an age identity, which is a secret key"),
    ("CARRACK-JOIN-", "a join token"),
    ("CARRACK-AGENT-", "an agent token"),
    ("CARRACK-FEDERATION-", "a federation token"),
    ("-----BEGIN", "a PEM text"),
    ("HVS.", "a token of Vault"),
];

/// A text that somebody gave, in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Given<'a>(&'a str);

impl<'a> Given<'a> {
    /// The text as messages show it.
    pub const fn new(text: &'a str) -> Self {
        Self(text)
    }

    /// What it seems to be, if it may be a secret.
    pub fn secret_kind(self) -> Option<&'static str> {
        let capitals = self.0.to_ascii_uppercase();
        let marked = MARKS.iter().find(|(mark, _)| capitals.contains(mark)).map(|(_, kind)| *kind);
        let is_secret = || {
            self.0.chars().count() > REPEATED_CHARACTERS_MAX
                || Uuid::try_parse(self.0.trim()).is_ok()
                || self.0.split(|character: char| !is_of_a_key(character)).any(looks_random)
        };
        marked.or_else(|| is_secret().then_some(UNMARKED))
    }
}

impl fmt::Display for Given<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.secret_kind() {
            None => write!(f, "{}", self.0.escape_debug()),
            Some(kind) => write!(f, "({kind} of {} characters, not repeated here)", self.0.chars().count()),
        }
    }
}

/// Characters of base64 and of hexadecimal digits, but for the slash: it parts the names in a URI, and a key is long enough without.
const fn is_of_a_key(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '+' | '=')
}

/// Whether a run of such characters is no word. Letters and digits change places all the time in what is random.
fn looks_random(run: &str) -> bool {
    let kind = |byte: u8| match byte {
        b'a'..=b'z' => 0,
        b'A'..=b'Z' => 1,
        b'0'..=b'9' => 2,
        _ => 3,
    };
    let kinds: Vec<u8> = run.bytes().map(kind).collect();
    // A capital letter begins a word.
    let changes = kinds.windows(2).filter(|pair| pair[0] != pair[1] && *pair != [1, 0]).count();
    (run.len() >= RUN_CHARACTERS_MIN && changes >= 2) || (run.len() >= LONG_RUN_CHARACTERS && changes >= 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_what_is_wrong_with_them_are_repeated() {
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
            assert_eq!(Given::new(text).to_string(), text.escape_debug().to_string());
        }
    }

    #[test]
    fn what_may_be_a_secret_is_said_by_its_kind_and_length_alone() {
        for (text, kind) in [
            ("3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6", "a text of 36"),
            ("3fae8f1c-5c4d-4c39", "a text of 18"),
            ("00000000-0000-4000-8000-000000000000", "a text of 36"),
            ("-----BEGIN PRIVATE KEY----- MHcC", "a private key of 32"),
            ("age-secret-key-1xc9", "an age identity, which is a secret key of 19"),
            ("carrack-join-1.eyJ", "a join token of 18"),
            ("MHcCAQEEICNppWDIbO68afunemUz", "a text of 28"),
            ("x3Vb9kQ2", "a text of 8"),
        ] {
            let shown = Given::new(text).to_string();
            assert_eq!(shown, format!("({kind} characters, not repeated here)"), "{text}");
        }
        let long = "long ".repeat(30);
        assert!(!Given::new(&long).to_string().contains("long"));
    }
}
