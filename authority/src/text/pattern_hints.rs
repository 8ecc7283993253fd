//! Recognizes input that is written as a pattern although carrack compares it literally. The results are used only in
//! warnings, and never decide whether a rule matches.

use crate::text::redacted::Redacted;

/// Maximum number of patterns that are described for one input. The warnings must fit in a response header.
const DESCRIBED_MAX: usize = 5;

/// Returns whether `text` looks like a glob or an anchored regular expression.
pub fn looks_like_pattern(text: &str) -> bool {
    text.contains('*') || text.starts_with('^')
}

/// Returns whether `*` stands for a part of a name, as in `web-*`. The wildcards of intentions and DNS names, such as
/// `team-a/*` and `*.example.org`, do not count.
pub fn has_partial_wildcard(text: &str) -> bool {
    text.contains(".*") || text.split(['/', '.', ' ']).any(|word| word != "*" && looks_like_pattern(word))
}

/// Returns the first few warnings, and a note if there are more.
pub fn limit_warnings(warnings: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut limited: Vec<String> = warnings.into_iter().take(DESCRIBED_MAX + 1).collect();
    if let Some(excess) = limited.get_mut(DESCRIBED_MAX) {
        *excess = "more warnings are omitted; correct these to see the rest".into();
    }

    limited
}

/// A simple pattern, for which a warning can suggest a working form. Its text is safe to show without escaping.
#[derive(Clone, Debug)]
pub struct Glob<'a> {
    /// The text before, between and after the wildcards.
    literals: Vec<&'a str>,
}

impl<'a> Glob<'a> {
    /// Parses a pattern such as `web-*`. Returns `None` if it has no `*`, uses other syntax, or may contain a secret.
    pub fn parse(text: &'a str) -> Option<Self> {
        let is_simple = |character: char| character.is_ascii_alphanumeric() || "*-_./:@% ".contains(character);
        if !text.chars().all(is_simple) || Redacted::new(text).secret_kind().is_some() {
            return None;
        }

        let (start, end) = text.rsplit_once('*')?;
        let mut literals: Vec<&str> = start.trim_end_matches('*').split('*').map(without_regex_dot).collect();
        literals.push(end);

        Some(Self { literals })
    }

    /// Parses a regular expression that is probably meant as a glob, because its `*` repeats a separator.
    pub fn from_mistaken_regex(text: &'a str) -> Option<Self> {
        let repeats_separator = ["-*", "_*", "/*", ":*"].iter().any(|repetition| text.contains(repetition));
        Self::parse(text).filter(|_| repeats_separator && !text.contains(".*"))
    }

    /// Returns `web-` for `web-*`.
    pub fn prefix(&self) -> Option<&'a str> {
        if let [prefix, ""] = self.literals[..] { Some(prefix) } else { None }
    }

    /// Returns `-db` for `*-db`.
    pub fn suffix(&self) -> Option<&'a str> {
        if let ["", suffix] = self.literals[..] { Some(suffix) } else { None }
    }

    /// Returns a regular expression without anchors. It has no backslash, so it can be pasted into any quoted string.
    pub fn to_regex(&self) -> String {
        let escaped: Vec<String> = self.literals.iter().map(|literal| literal.replace('.', "[.]")).collect();
        escaped.join(".*")
    }
}

/// Removes the dot of `web-.*`. The dot of `web.*` stays, because that reading matches fewer names.
fn without_regex_dot(literal: &str) -> &str {
    literal.strip_suffix('.').filter(|rest| !rest.ends_with(char::is_alphanumeric)).unwrap_or(literal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_glob_is_translated_to_its_working_forms() {
        for (text, prefix, suffix, regex) in [
            ("*", Some(""), Some(""), ".*"),
            ("web-.*", Some("web-"), None, "web-.*"),
            ("web.*", Some("web."), None, "web[.].*"),
            ("/admin/**", Some("/admin/"), None, "/admin/.*"),
            ("*.org", None, Some(".org"), ".*[.]org"),
            ("a*b*", None, None, "a.*b.*"),
        ] {
            let glob = Glob::parse(text).unwrap();
            assert_eq!((glob.prefix(), glob.suffix(), glob.to_regex().as_str()), (prefix, suffix, regex));
        }
    }

    #[test]
    fn secrets_and_special_characters_never_reach_a_suggestion() {
        for text in ["web", "hvs.secret*", "a\"*", "a`*", "a\n*", "[ab]*", "é*"] {
            assert!(Glob::parse(text).is_none(), "{text}");
        }
    }

    #[test]
    fn the_number_of_warnings_is_bounded() {
        let warnings = limit_warnings(std::iter::repeat(String::new()));
        assert_eq!(warnings.len(), DESCRIBED_MAX + 1);
        assert!(warnings[DESCRIBED_MAX].contains("omitted"));
    }
}
