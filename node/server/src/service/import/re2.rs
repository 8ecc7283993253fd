//! Rewrites a regular expression from the RE2 syntax of Consul and Envoy to that of the `regex` crate. An expression
//! that means the same in both is not changed.

/// Escapes the characters that are literals in RE2, but operators or errors in the `regex` crate.
pub(super) fn translate(mut rest: &str) -> String {
    let mut result = String::new();
    while let Some(token) = next_token(&mut rest) {
        match token {
            r"\Q" => {
                let quoted;
                (quoted, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
                for character in quoted.chars() {
                    result.extend(r"\.+*?()|[]{}^$".contains(character).then_some('\\').into_iter().chain([character]));
                }
            }
            "{" if !starts_repetition(rest) => result.push_str(r"\{"),
            "[" => translate_class(&mut rest, &mut result),
            token => result.push_str(token),
        }
    }
    result
}

/// Translates the rest of a character class. RE2 has no nested classes and no set operators, and a `-` is a literal
/// wherever it cannot form a range.
fn translate_class(rest: &mut &str, result: &mut String) {
    result.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        result.push('^');
        *rest = after;
    }

    let start = result.len();
    loop {
        if let Some(end) = rest.strip_prefix("[:").and_then(|name| name.find(":]")) {
            let named;
            (named, *rest) = rest.split_at(end + "[::]".len());
            result.push_str(named);
            continue;
        }

        let Some(token) = next_token(rest) else { return };
        let is_first = result.len() == start;
        if token == "]" && !is_first {
            return result.push(']');
        }

        let is_set = matches!(token.as_bytes(), [b'\\', b'd' | b'D' | b's' | b'S' | b'w' | b'W' | b'p' | b'P', ..]);
        match rest.strip_prefix('-').filter(|after| !is_set && !after.starts_with(']')) {
            Some(after) => {
                *rest = after;
                push_member(result, token, false);
                result.push('-');
                push_member(result, next_token(rest).unwrap_or_default(), false);
            }
            None => push_member(result, token, is_first || (rest.starts_with(']') && !result.ends_with('-'))),
        }
    }
}

fn push_member(result: &mut String, token: &str, is_at_edge: bool) {
    let is_operator = match token {
        "[" => true,
        "-" | "]" => !is_at_edge,
        "&" | "~" => result.ends_with(token),
        _ => false,
    };
    result.extend(is_operator.then_some('\\'));
    result.push_str(token);
}

/// Takes one character or one escape sequence.
fn next_token<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let length = match rest.as_bytes() {
        [b'\\', b'x' | b'p' | b'P', b'{', ..] => rest.find('}').map_or(rest.len(), |end| end + 1),
        [b'\\', b'x', high, low, ..] if high.is_ascii() && low.is_ascii() => 4,
        [b'\\', _, ..] => rest.ceil_char_boundary(2),
        [] => return None,
        _ => rest.ceil_char_boundary(1),
    };

    let token;
    (token, *rest) = rest.split_at(length);
    // In the `regex` crate, these two escapes are word boundaries.
    Some(if matches!(token, r"\<" | r"\>") { &token[1..] } else { token })
}

/// Returns whether the text after a `{` has the form `n}`, `n,}` or `n,m}`.
fn starts_repetition(rest: &str) -> bool {
    let Some((bounds, _)) = rest.split_once('}') else { return false };
    let (min, max) = bounds.split_once(',').unwrap_or((bounds, ""));
    !min.is_empty() && min.bytes().chain(max.bytes()).all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use carrack_authority::access::intention::Pattern;

    use super::*;

    #[test]
    fn common_expressions_are_not_changed() {
        for text in [r"/v[0-9]{1,3}/[a-z0-9-]+", r"[^]a][-_\w][\w-]", r"(?i)/a\.b\{[[:alpha:]&]\x2d\x{2d}", "[", "é\\"]
        {
            assert_eq!(translate(text), text);
        }
    }

    #[test]
    fn a_translated_expression_matches_what_re2_matches() {
        for (text, matching, other) in [
            (r"[\w-.]+", "a-b.c", "a/b"),
            (r"[a-c-e]+", "b-e", "d"),
            (r"[a&&b~~]+", "a&b~", "c"),
            (r"[a[b]c]", "[c]", "c"),
            (r"[+--]+", "+,-", "."),
            (r"[--/]+", "-./", ","),
            (r"[a-z--]+", "a-", "."),
            (r"/{id}/a{, 2}", "/{id}/a{, 2}", "/{id}/aa"),
            (r"\Q/a.b*\E+", "/a.b**", "/axb"),
            (r"\<a\>", "<a>", "a"),
        ] {
            let pattern = Pattern::new(&translate(text));
            assert_eq!([matching, other].map(|input| pattern.matches(input)), [Some(true), Some(false)], "{pattern:?}");
        }
    }
}
