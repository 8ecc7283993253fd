//! Limits the nesting depth and the number of keys of a TOML document before it is parsed.
//!
//! The `toml` crate limits brackets and dotted keys to 80 levels each, but not their product. A 12 KB file with a
//! dotted key in each of 78 nested inline tables overflows an 8 MiB stack. The crate also allocates over 1 KB for each
//! table, which a dotted key can create with two bytes.

use toml_parser::{Source, lexer::TokenKind};

/// Maximum combined depth of brackets and dotted keys in one statement. No setting needs more than four.
const DEPTH_MAX: usize = 16;
/// Maximum number of unquoted words, dots, equals signs and opening brackets. Every setting together with 64 full
/// `[[files]]` tables takes fewer than 2,000. Strings are not counted, because a valid list can have any number of them.
const ELEMENTS_MAX: usize = 10_000;

/// A TOML text cannot be parsed safely. `offset` is the byte offset of the token that exceeds the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TomlLimitError {
    #[error("tables, arrays and dotted keys are nested more than {DEPTH_MAX} levels deep")]
    TooDeep { offset: usize },
    #[error("the file has far more keys, tables and values than there are settings")]
    TooManyElements { offset: usize },
}

impl TomlLimitError {
    pub const fn offset(self) -> usize {
        match self {
            Self::TooDeep { offset } | Self::TooManyElements { offset } => offset,
        }
    }
}

/// Checks the limits without recursion. Syntax errors are left to the parser.
pub fn check(text: &str) -> Result<(), TomlLimitError> {
    check_depth(text)?;
    check_elements(text)
}

fn check_elements(text: &str) -> Result<(), TomlLimitError> {
    use TokenKind::{Atom, Dot, Equals, LeftCurlyBracket, LeftSquareBracket};

    let tokens = Source::new(text).lex();
    let mut elements =
        tokens.filter(|token| matches!(token.kind(), Atom | Dot | Equals | LeftCurlyBracket | LeftSquareBracket));

    match elements.nth(ELEMENTS_MAX) {
        Some(token) => Err(TomlLimitError::TooManyElements { offset: token.span().start() }),
        None => Ok(()),
    }
}

fn check_depth(text: &str) -> Result<(), TomlLimitError> {
    // For each open bracket: the token that closes it, and the depth of its contents.
    let mut open: Vec<(TokenKind, usize)> = Vec::new();
    let mut depth = 0;
    // The number of dots since the last separator. The dot in a float is counted too, which is harmless.
    let mut dots = 0;

    for token in Source::new(text).lex() {
        match token.kind() {
            TokenKind::Dot => dots += 1,
            TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket => {
                let is_square = token.kind() == TokenKind::LeftSquareBracket;
                depth += std::mem::take(&mut dots) + 1;
                open.push((
                    if is_square { TokenKind::RightSquareBracket } else { TokenKind::RightCurlyBracket },
                    depth,
                ));
            }
            kind @ (TokenKind::RightSquareBracket | TokenKind::RightCurlyBracket) => {
                open.pop_if(|(closer, _)| *closer == kind);
                depth = open.last().map_or(0, |(_, depth)| *depth);
                dots = 0;
            }
            TokenKind::Comma | TokenKind::Newline => dots = 0,
            _ => {}
        }

        if depth + dots > DEPTH_MAX {
            return Err(TomlLimitError::TooDeep { offset: token.span().start() });
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inline_tables(tables: usize, dots: usize) -> String {
        let key = "a.".repeat(dots) + "a";
        format!("{key} = {}1{}", format!("{{ {key} = ").repeat(tables), " }".repeat(tables))
    }

    #[test]
    fn dotted_keys_and_brackets_count_together() {
        assert_eq!(check(&inline_tables(DEPTH_MAX, 0)), Ok(()));
        assert_eq!(check(&inline_tables(0, DEPTH_MAX)), Ok(()));
        for (tables, dots) in [(DEPTH_MAX + 1, 0), (0, DEPTH_MAX + 1), (4, 4), (78, 77)] {
            assert!(check(&inline_tables(tables, dots)).is_err(), "{tables} tables, {dots} dots");
        }
        assert!(check(&format!("a = {}", "{ a = ]".repeat(DEPTH_MAX + 1))).is_err(), "`]` does not close `{{`");
    }

    #[test]
    fn strings_comments_and_siblings_do_not_count() {
        let noise = "[{.".repeat(100);
        let siblings = "{ a.b = 1.5 }, ".repeat(100);
        let section = format!("[[files]] # {noise}\nname = \"{noise}\"\npath = '''\n{noise}'''\nlist = [{siblings}]\n");
        let text = section.repeat(100);

        assert!(text.parse::<toml::Table>().is_ok());
        assert_eq!(check_depth(&text), Ok(()));
    }

    #[test]
    fn keys_and_tables_are_counted_but_strings_and_comments_are_not() {
        for repeated in ["a.b.c = 1\n", "'a'.'b'\n", "'a' = ''\n", "[['a']]\n", "{},", "[],", "1,"] {
            let result = check(&repeated.repeat(ELEMENTS_MAX + 1));
            assert!(matches!(result, Err(TomlLimitError::TooManyElements { .. })), "{repeated}");
        }

        let long_list = format!("server_address = [{}]", "'', # a.b = 1\n".repeat(ELEMENTS_MAX));
        assert_eq!(check(&long_list), Ok(()));
    }
}
