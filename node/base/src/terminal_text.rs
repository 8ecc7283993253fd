//! Sanitizes everything that carrack prints: command output, errors and logs.
//!
//! Untrusted text must not be able to start a new line, send a terminal escape sequence, or reorder or hide characters.
//! Ordinary non-ASCII text is unchanged, including emoji sequences and scripts that need zero-width joiners.

use std::fmt::Write as _;

/// The base of subdivision flag emoji, which spell their region in tag characters.
const BLACK_FLAG: char = '\u{1f3f4}';
/// The longest tag sequence of a flag: a seven-character subdivision code and the terminator.
const FLAG_TAGS_MAX: usize = 8;

/// Yields each character of `text` with a flag that says whether it is safe to print.
fn classify(text: &str) -> impl Iterator<Item = (char, bool)> {
    let mut may_join = false;
    let mut tags_left = 0;

    text.chars().map(move |character| {
        let is_tag = matches!(character, '\u{e0020}'..='\u{e007f}');
        let is_safe = match character {
            // ZWNJ and ZWJ are needed to shape non-Latin scripts and emoji. After an ASCII character, their only use is
            // to disguise a name.
            '\u{200c}' | '\u{200d}' => may_join,
            _ if is_tag => tags_left > 0,
            _ => !character.is_control() && !is_invisible(character),
        };

        may_join = is_safe && !character.is_ascii();
        tags_left = match character {
            BLACK_FLAG => FLAG_TAGS_MAX,
            _ if is_tag => tags_left.saturating_sub(1),
            _ => 0,
        };

        (character, is_safe)
    })
}

/// Returns whether a character is a line or paragraph separator, a bidirectional control, or otherwise has no glyph.
/// Variation selectors are not included, because they only select the glyph of the preceding character.
const fn is_invisible(character: char) -> bool {
    matches!(
        character,
        '\u{ad}'
            | '\u{34f}'
            | '\u{61c}'
            | '\u{115f}'..='\u{1160}'
            | '\u{17b4}'..='\u{17b5}'
            | '\u{180e}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{3164}'
            | '\u{feff}'
            | '\u{ffa0}'
            | '\u{fff0}'..='\u{fffb}'
            | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e00ff}'
    )
}

/// Returns whether [`single_line`] leaves `text` unchanged.
pub fn is_printable(text: &str) -> bool {
    classify(text).all(|(_, is_safe)| is_safe)
}

/// Sanitizes a value that must stay on one line. Line breaks and tabs become `\n`, `\r` and `\t`; other unsafe
/// characters become `?`.
pub fn single_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for (character, is_safe) in classify(text) {
        match character {
            _ if is_safe => line.push(character),
            '\n' | '\r' | '\t' => line.extend(character.escape_default()),
            _ => line.push('?'),
        }
    }
    line
}

/// Sanitizes a document, such as PEM, and keeps its line breaks and tabs. Untrusted values in it need [`single_line`]
/// first.
pub fn multi_line(text: &str) -> String {
    let replace = |(character, is_safe)| if is_safe || matches!(character, '\n' | '\t') { character } else { '?' };
    classify(&text.replace("\r\n", "\n")).map(replace).collect()
}

/// Sanitizes a message that may have several lines, and marks each line after the first as a continuation.
pub fn with_continuation_marks(text: &str) -> String {
    multi_line(text.trim_end()).replace('\n', "\n  | ")
}

/// Sanitizes a multi-line message that the user may copy and paste. Unlike [`with_continuation_marks`], it only indents
/// the later lines, deeper than any line of an error report.
pub fn with_indentation(text: &str) -> String {
    multi_line(text.trim_end()).replace('\n', "\n      ")
}

/// Rewrites the unsafe characters of serialized JSON as `\uXXXX`. The JSON value is unchanged.
pub fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for (character, is_safe) in classify(json) {
        // The serializer has already escaped C0 controls inside strings, so any that remain are white space between
        // tokens.
        if is_safe || character < ' ' {
            escaped.push(character);
            continue;
        }

        for unit in character.encode_utf16(&mut [0; 2]) {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "\\u{unit:04x}");
        }
    }
    escaped
}

/// Formats `text` as a one-line TOML basic string with its unsafe characters escaped.
pub fn toml_string(text: &str) -> String {
    let escape = |(character, is_safe)| match character {
        '"' | '\\' => format!("\\{character}"),
        _ if is_safe => character.to_string(),
        _ => format!("\\U{:08x}", u32::from(character)),
    };
    format!("\"{}\"", classify(text).map(escape).collect::<String>())
}

/// Quotes `text` as one shell word, for commands that users copy and paste. The word is printable, because a terminal
/// acts on a pasted control character even inside quotes.
pub fn shell_quote(text: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "/._-+:@%,=".contains(character);
    if is_printable(text) {
        // zsh expands a word that starts with `=`.
        if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) {
            return text.to_owned();
        }

        // fish treats a backslash in single quotes as an escape.
        return format!("'{}'", text.replace('\\', "\0").replace('\'', r"'\''").replace('\0', r"'\\'"));
    }

    // Octal escapes do not depend on the locale. A shell without `$'...'` reads the word as harmless quoted text.
    let escape = |byte: u8| match byte {
        b' '..=b'~' if !br"'\!".contains(&byte) => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    };
    format!("$'{}'", text.bytes().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use std::{
        io::Write,
        process::{Command, Stdio},
    };

    use proptest::prelude::*;

    use super::*;

    const UNSAFE: &str = "\0\u{7}\u{8}\u{b}\u{c}\u{1b}\u{7f}\u{85}\u{9b}\u{ad}\u{61c}\u{200b}\u{200c}\u{200d}\u{200e}\u{200f}\u{2028}\
                          \u{2029}\u{202a}\u{202b}\u{202c}\u{202d}\u{202e}\u{2060}\u{2066}\u{2067}\u{2068}\u{2069}\u{feff}\u{e0041}";

    #[test]
    fn unsafe_characters_are_replaced() {
        for character in UNSAFE.chars() {
            let text = format!("a{character}b");
            assert_eq!([single_line(&text), multi_line(&text)], ["a?b", "a?b"], "{character:?}");
        }

        assert_eq!(single_line("a\r\n\tb"), r"a\r\n\tb");
        assert_eq!(multi_line("a\r\n\tb\rc"), "a\n\tb?c");
        assert_eq!(with_continuation_marks("a\nerror: b\n"), "a\n  | error: b");
        assert_eq!(with_indentation("a\nerror: b\n"), "a\n      error: b");
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        for text in [
            "Zo\u{eb} e\u{301} \u{65e5}\u{672c} \u{5e9}\u{5dc}\u{5d5}\u{5dd}",
            "\u{645}\u{6cc}\u{200c}\u{631}\u{648}\u{645}",
            "\u{915}\u{94d}\u{200d}\u{937}",
            "\u{1f469}\u{200d}\u{1f4bb} \u{2764}\u{fe0f}\u{200d}\u{1f525} 1\u{fe0f}\u{20e3}",
            "\u{1f3f4}\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
        ] {
            assert_eq!([single_line(text), escape_json(text)], [text, text]);
        }
    }

    #[test]
    fn escaping_preserves_json_and_toml_values() {
        let text = format!("\\{UNSAFE}\"\n");
        let value = serde_json::json!({ &text: [&text] });
        let json = escape_json(&serde_json::to_string_pretty(&value).unwrap());
        assert!(json.is_ascii() && json.lines().all(is_printable), "{json}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap(), value);

        let line = format!("key = {}", toml_string(&text));
        assert!(is_printable(&line), "{line}");
        assert_eq!(line.parse::<toml::Table>().unwrap()["key"].as_str(), Some(text.as_str()));
    }

    /// Types `line` into an interactive bash, which has line editing and history expansion, and returns the output.
    fn paste_into_bash(line: &str) -> Vec<u8> {
        // `setsid` keeps bash away from the terminal of the test run.
        let mut bash = Command::new("setsid");
        bash.args(["bash", "--norc", "-i"]).envs([("LC_ALL", "C.UTF-8"), ("HISTFILE", ""), ("INPUTRC", "/dev/null")]);
        let mut bash = bash.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();

        writeln!(bash.stdin.take().unwrap(), "{line}").unwrap();
        bash.wait_with_output().unwrap().stdout
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]

        #[test]
        fn a_shell_receives_exactly_the_quoted_words(
            words in prop::collection::vec(r"[ -~]{0,12}|[\x01-\x7f]{0,8}|[!'\\$a\x15\x1b\u{202e}\u{3164}\u{e9}]{0,8}|[^\x00]{0,4}", 1..50)
        ) {
            let quoted = Vec::from_iter(words.iter().map(|word| shell_quote(word))).join(" ");
            prop_assert!(is_printable(&quoted), "{quoted:?}");
            let expected: String = words.iter().flat_map(|word| [word, "\0"]).collect();
            prop_assert_eq!(String::from_utf8(paste_into_bash(&format!(r"printf '%s\0' {quoted}"))), Ok(expected));
        }
    }
}
