//! Backslash escapes in double-quoted strings.

/// A string has an invalid escape.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum EscapeError {
    #[error("a string ends with a backslash")]
    TrailingBackslash,
    #[error("`\\{}` is not a valid escape; write `\\\\` for a backslash, or use backticks", .escaped.escape_debug())]
    Unknown { escaped: char },
    #[error("the escapes in a string do not form valid UTF-8")]
    NotUtf8,
}

/// Decodes Go's string escapes. An unknown escape is an error unless `keeps_unknown` is set. In that case it keeps its
/// backslash, so that `\d` reaches the regular expression.
pub(super) fn decode(raw: &str, keeps_unknown: bool) -> Result<String, EscapeError> {
    let mut bytes = Vec::with_capacity(raw.len());
    let mut rest = raw;

    while let Some((before, after)) = rest.split_once('\\') {
        bytes.extend_from_slice(before.as_bytes());
        let escaped = after.chars().next().ok_or(EscapeError::TrailingBackslash)?;
        let length = match decode_one(after, &mut bytes) {
            Some(length) => length,
            None if keeps_unknown => {
                bytes.extend_from_slice(format!("\\{escaped}").as_bytes());
                escaped.len_utf8()
            }
            None => return Err(EscapeError::Unknown { escaped }),
        };
        rest = &after[length..];
    }

    bytes.extend_from_slice(rest.as_bytes());
    String::from_utf8(bytes).map_err(|_| EscapeError::NotUtf8)
}

/// Appends the value of the Go escape at the start of `text`, which follows a backslash. Returns the escape's length in
/// bytes.
fn decode_one(text: &str, bytes: &mut Vec<u8>) -> Option<usize> {
    let number = |start: usize, end: usize, radix: u32| {
        let digits = text.get(start..end).filter(|digits| digits.chars().all(|digit| digit.is_digit(radix)))?;
        u32::from_str_radix(digits, radix).ok()
    };

    let (byte, length) = match text.bytes().next()? {
        b'a' => (0x07, 1),
        b'b' => (0x08, 1),
        b'f' => (0x0c, 1),
        b'n' => (b'\n', 1),
        b'r' => (b'\r', 1),
        b't' => (b'\t', 1),
        b'v' => (0x0b, 1),
        literal @ (b'\\' | b'"') => (literal, 1),
        b'x' => (u8::try_from(number(1, 3, 16)?).ok()?, 3),
        b'0'..=b'7' => (u8::try_from(number(0, 3, 8)?).ok()?, 3),
        kind @ (b'u' | b'U') => {
            let length = if kind == b'u' { 5 } else { 9 };
            let character = char::from_u32(number(1, length, 16)?)?;
            bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(length);
        }
        _ => return None,
    };

    bytes.push(byte);
    Some(length)
}

/// Decodes a string as feature level 2 did, by dropping the backslash of every escape.
pub(super) fn drop_backslashes(raw: &str) -> String {
    drop_backslashes_before(raw, |_| true)
}

/// Removes the escapes that have no effect in a regular expression, so that two patterns can be compared as text.
pub(super) fn without_redundant_escapes(pattern: &str) -> String {
    let has_class = pattern.contains('[');
    drop_backslashes_before(pattern, |next| "/_:@,=%!'\"".contains(next) || (next == '-' && !has_class))
}

fn drop_backslashes_before(text: &str, is_dropped: impl Fn(char) -> bool) -> String {
    let mut result = String::with_capacity(text.len());
    let mut characters = text.chars();

    while let Some(character) = characters.next() {
        let escaped = if character == '\\' { characters.next() } else { None };
        if !escaped.is_some_and(&is_dropped) {
            result.push(character);
        }
        result.extend(escaped);
    }

    result
}
