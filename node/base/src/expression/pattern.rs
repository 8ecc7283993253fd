//! Compiles the regular expressions of the `matches` operator, with Go's semantics and a bounded compilation cost.

use carrack_authority::text::redacted::Redacted;
use regex::{Regex, RegexBuilder};

use super::escapes::EscapeError;

/// Maximum compiled size of one pattern.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// Maximum total compiled size of the patterns in a new expression. Each pattern gets an equal share.
const EXPRESSION_BYTES_MAX: usize = 2 << 20;
/// Maximum number of character classes in the case-insensitive patterns of a new expression. Case-folding a wide class
/// takes milliseconds, and happens before the size limit applies.
const FOLDED_CLASSES_MAX: usize = 32;

/// The reason why a pattern cannot be compiled. The `pattern` fields are already redacted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PatternError {
    #[error(transparent)]
    Escape(#[from] EscapeError),
    #[error("case-insensitive patterns may have at most {FOLDED_CLASSES_MAX} character classes in total")]
    TooManyFoldedClasses,
    #[error(
        "the regular expression `{pattern}` needs more than {limit} bytes to compile; use fewer \
         patterns or smaller repetition counts"
    )]
    TooLarge { pattern: String, limit: usize },
    #[error("`{pattern}` is not a valid regular expression ({reason})")]
    Syntax { pattern: String, reason: String },
}

/// The remaining compilation budget for the patterns of one expression.
pub(super) struct RegexBudget {
    bytes_per_pattern: usize,
    folded_classes: usize,
}

impl RegexBudget {
    pub(super) fn for_new(patterns: usize) -> Self {
        let bytes_per_pattern = (EXPRESSION_BYTES_MAX / patterns.max(1)).min(PATTERN_BYTES_MAX);
        Self { bytes_per_pattern, folded_classes: FOLDED_CLASSES_MAX }
    }

    /// Returns the regex compilation budget for an expression that is already stored. The expression may have been
    /// accepted under the looser limits of feature level 2, so this budget uses those limits.
    pub(super) const fn for_stored() -> Self {
        Self { bytes_per_pattern: PATTERN_BYTES_MAX, folded_classes: usize::MAX }
    }

    /// Compiles a pattern in Go's syntax.
    pub(super) fn compile(&mut self, pattern: &str) -> Result<Regex, PatternError> {
        let translated = from_go(pattern);
        if may_ignore_case(&translated) {
            let classes = ["[", r"\p", r"\P"].iter().map(|start| translated.matches(start).count()).sum();
            self.folded_classes = self.folded_classes.checked_sub(classes).ok_or(PatternError::TooManyFoldedClasses)?;
        }

        self.compile_untranslated(&translated).map_err(|error| {
            let pattern = Redacted::new(pattern).to_string();
            match error {
                regex::Error::CompiledTooBig(limit) => PatternError::TooLarge { pattern, limit },
                error => {
                    // The last line of the regex error has the reason. The other lines repeat the pattern.
                    let text = error.to_string();
                    let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
                    PatternError::Syntax { pattern, reason: reason.to_owned() }
                }
            }
        })
    }

    /// Compiles a pattern in the syntax of the `regex` crate.
    pub(super) fn compile_untranslated(&self, pattern: &str) -> Result<Regex, regex::Error> {
        RegexBuilder::new(pattern).size_limit(self.bytes_per_pattern).dfa_size_limit(self.bytes_per_pattern).build()
    }
}

/// Returns whether a group in the pattern may set the case-insensitive flag `i`. False positives are possible.
fn may_ignore_case(pattern: &str) -> bool {
    let flags = pattern.split("(?").skip(1).filter_map(|group| group.split([':', ')', '<']).next());
    flags.into_iter().any(|flags| flags.contains('i'))
}

/// Translates a pattern from Go's syntax to that of the `regex` crate. In Go, `\d`, `\s`, `\w` and `\b` are ASCII only,
/// and `\Q...\E` quotes text.
fn from_go(pattern: &str) -> String {
    let mut result = String::with_capacity(pattern.len());
    let mut rest = pattern;

    while let Some((before, after)) = rest.split_once('\\') {
        result.push_str(before);
        let mut characters = after.chars();
        let escaped = characters.next();
        rest = characters.as_str();

        // The replacements also work inside `[...]`, because the `regex` crate allows nested character classes.
        match escaped {
            Some('d') => result.push_str("[0-9]"),
            Some('D') => result.push_str("[^0-9]"),
            Some('s') => result.push_str(r"[\t\n\f\r\x20]"),
            Some('S') => result.push_str(r"[^\t\n\f\r\x20]"),
            Some('w') => result.push_str("[0-9A-Za-z_]"),
            Some('W') => result.push_str("[^0-9A-Za-z_]"),
            Some('b') => result.push_str(r"(?-u:\b)"),
            Some('B') => result.push_str(r"(?-u:\B)"),
            Some('Q') => {
                let (literal, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
                result.push_str(&regex::escape(literal));
                rest = after;
            }
            other => result.extend(std::iter::once('\\').chain(other)),
        }
    }

    result + rest
}
