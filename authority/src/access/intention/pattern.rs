//! The regular expressions in L7 permissions. They are validated on write, stored as text, and compiled on first use.
//! Matching takes time linear in the input length.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Size limit for a compiled expression and, separately, for its DFA cache. A character class repeated 1,000 times
/// exceeds it.
const COMPILED_BYTES_MAX: usize = 64 * 1024;

/// A regular expression that must match the whole input. It matches bytes rather than Unicode characters, because paths
/// and headers are ASCII.
#[derive(Clone)]
pub struct Pattern {
    text: Arc<str>,
    /// The compiled expression, or `None` if this build cannot compile it.
    compiled: OnceLock<Option<Regex>>,
}

/// The reason why a pattern does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("the compiled expression needs more than {COMPILED_BYTES_MAX} bytes")]
    TooLarge,
    /// The `regex` error is not kept, because it quotes the pattern, which may contain a secret.
    #[error("{description}")]
    Syntax { description: String },
}

impl Pattern {
    /// Creates a pattern without validating it.
    pub fn new(text: &str) -> Self {
        Self { text: text.into(), compiled: OnceLock::new() }
    }

    /// Returns the pattern's source text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Checks that the pattern compiles.
    pub fn check(&self) -> Result<(), PatternError> {
        compile(&self.text).map(|_| ()).map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => PatternError::TooLarge,
            error => PatternError::Syntax { description: describe_syntax_error(&error) },
        })
    }

    /// Returns whether this build can compile the pattern.
    pub fn is_supported(&self) -> bool {
        self.compiled().is_some()
    }

    /// Returns whether the whole of `text` matches, or `None` if this build cannot compile the pattern.
    pub fn matches(&self, text: &str) -> Option<bool> {
        self.compiled().map(|regex| regex.is_match(text.as_bytes()))
    }

    fn compiled(&self) -> Option<&Regex> {
        self.compiled.get_or_init(|| compile(&self.text).ok()).as_ref()
    }
}

fn describe_syntax_error(error: &regex::Error) -> String {
    // The last line describes the error. The lines before it only mark the position.
    error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

fn compile(text: &str) -> Result<Regex, regex::Error> {
    // Compile the bare pattern first. Otherwise `a)|(b` would close the surrounding group and escape the anchors.
    build(text)?;
    build(&format!(r"\A(?:{text})\z"))
}

fn build(text: &str) -> Result<Regex, regex::Error> {
    let mut builder = RegexBuilder::new(text);
    builder.unicode(false).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(COMPILED_BYTES_MAX).build()
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pattern({:?})", self.text)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

impl Serialize for Pattern {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.text.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Pattern {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Arc::<str>::deserialize(deserializer).map(|text| Self { text, compiled: OnceLock::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_must_match_the_whole_text() {
        for (pattern, text, is_match) in [
            ("/v[0-9]+", "/v12", true),
            ("/v[0-9]+", "/v12/admin", false),
            ("/v[0-9]+", "/x/v12", false),
            ("/a|/b", "/b", true),
            ("/a|/b", "/a/b", false),
            ("(?i)/a", "/A", true),
            ("/a$", "/a\n", false),
        ] {
            assert_eq!(Pattern::new(pattern).matches(text), Some(is_match), "{pattern} {text:?}");
        }
    }

    #[test]
    fn invalid_oversized_and_anchor_escaping_patterns_are_rejected() {
        for pattern in ["a)|(b", "(?x)a #", "(", "[", r"\p{Greek}", "(a{1000}){1000}", "(?:[a-z0-9]{200}){200}"] {
            let pattern = Pattern::new(pattern);
            let error = pattern.check().unwrap_err().to_string();
            assert!(!error.is_empty() && !error.contains('\n'), "{pattern:?}: {error:?}");
            assert_eq!(pattern.matches("/a"), None, "{pattern:?}");
        }

        assert_eq!(Pattern::new("/[a-z]{1,64}/.*").check(), Ok(()));
    }
}
