//! Rejects unfinished code, debug assertions, and lint exceptions that are not an `expect` with a reason.

use super::scan::{Token, tokens};

/// Reports unfinished code, debug assertions, `allow` attributes, and `expect` attributes without a reason.
pub(crate) fn violations(path: &str, source: &str) -> Vec<String> {
    let tokens = tokens(source);
    let mut violations = Vec::new();
    for (position, token) in tokens.iter().enumerate() {
        if let Some(violation) = violation(&tokens[position..]) {
            violations.push(format!("{path}:{}: {violation}", token.line));
        }
    }
    violations
}

fn violation(tokens: &[Token<'_>]) -> Option<&'static str> {
    match texts(tokens).as_slice() {
        ["todo" | "unimplemented", "!", ..] => Some("unfinished code: implement it or remove it"),
        ["debug_assert" | "debug_assert_eq" | "debug_assert_ne", "!", ..] => {
            Some("use `assert!` or a test: the release binary and the simulator have no debug assertions")
        }
        ["#", "[", ..] | ["#", "!", "[", ..] => attribute_violation(tokens),
        _ => None,
    }
}

fn attribute_violation(tokens: &[Token<'_>]) -> Option<&'static str> {
    let attribute = attribute(tokens);
    let opens = |word: &str| attribute.windows(2).any(|pair| pair == [word, "("]);

    if opens("allow") {
        return Some("use `#[expect(lint, reason = \"...\")]` instead of `allow`: it warns once it is obsolete");
    }
    if opens("expect") && !attribute.windows(2).any(|pair| pair == ["reason", "="]) {
        return Some("`expect` needs a `reason`");
    }
    None
}

/// The tokens of the attribute that begins here, without its outer brackets.
fn attribute<'a>(tokens: &[Token<'a>]) -> Vec<&'a str> {
    let mut depth = 0_usize;
    let mut inside = Vec::new();
    for token in tokens.iter().skip_while(|token| token.text != "[") {
        match token.text {
            "[" => depth += 1,
            "]" => depth -= 1,
            text => inside.push(text),
        }
        if depth == 0 {
            break;
        }
    }
    inside
}

fn texts<'a>(tokens: &[Token<'a>]) -> Vec<&'a str> {
    tokens.iter().take(3).map(|token| token.text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_violation_is_reported() {
        for source in [
            "fn a() { todo!() }",
            "fn a() { unimplemented!(\"b\") }",
            "fn a() { debug_assert_eq!(b, c) }",
            "#[allow(dead_code)] fn a() {}",
            "#![allow(missing_docs)]",
            "#[cfg_attr(test, allow(unused))] fn a() {}",
            "#[expect(dead_code)] fn a() {}",
        ] {
            assert_eq!(violations("a.rs", source).len(), 1, "{source}");
        }
    }

    #[test]
    fn explained_exceptions_and_mentions_pass() {
        for source in [
            "#[expect(clippy::print_stdout, reason = \"the output of the command\")] fn a() {}",
            "// todo!()",
            "const A: &str = \"#[allow(a)]\";",
            "fn a() { b.expect(\"why it cannot happen\") }",
            "#[derive(Debug)] struct A { list: [u8; 3] }",
        ] {
            assert_eq!(violations("a.rs", source), Vec::<String>::new(), "{source}");
        }
    }
}
