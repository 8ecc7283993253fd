//! Reads the TOML of a route file in one pass, and stops at the first token that cannot be part of a route.
//!
//! The `toml` crate builds the whole document first, which can take several hundred times the size of the file. This
//! parser uses that crate's lexer and string decoder, and holds only one route at a time.

use toml_parser::{
    ParseError, Raw, Source,
    lexer::{Lexer, TokenKind},
};

use super::route_table::{CATALOG_EXAMPLE, EXAMPLE, RouteTableError};
use crate::REMOTES_MAX;

const TABLE_NAME: &str = "routes";
pub(super) const CATALOG_KEY: &str = "catalog";

type Result<T> = std::result::Result<T, RouteTableError>;

/// The value of a route, before validation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RouteValue {
    Addresses(Vec<String>),
    CatalogNetworks(Vec<String>),
}

/// Calls `on_route` with the name and the value of each route, in file order. The caller must reject duplicates.
pub(super) fn parse(text: &str, on_route: &mut dyn FnMut(String, RouteValue) -> Result<()>) -> Result<()> {
    let source = Source::new(text);
    let mut parser = Parser { source, lexer: source.lex(), kind: TokenKind::Newline, offset: 0, raw: None, on_route };
    parser.read_document()
}

struct Parser<'a> {
    source: Source<'a>,
    lexer: Lexer<'a>,
    /// The kind of the current token, which is never whitespace or a comment.
    kind: TokenKind,
    /// The byte offset of the current token.
    offset: usize,
    /// The undecoded text of the current token.
    raw: Option<Raw<'a>>,
    on_route: &'a mut dyn FnMut(String, RouteValue) -> Result<()>,
}

impl Parser<'_> {
    /// Accepts TOML's three spellings of a table: `[routes]`, `routes = { ... }` and `routes.NAME = ...`.
    fn read_document(&mut self) -> Result<()> {
        self.skip_newlines()?;
        let has_header = self.skip_if(TokenKind::LeftSquareBracket)?;
        self.read_table_name()?;

        if has_header {
            self.read_standard_table()?;
        } else if self.skip_if(TokenKind::Equals)? {
            self.read_inline_table()?;
        } else {
            self.read_dotted_table()?;
        }

        if self.kind == TokenKind::Eof { Ok(()) } else { Err(RouteTableError::Layout) }
    }

    fn read_table_name(&mut self) -> Result<()> {
        if matches!(self.kind, TokenKind::Eof | TokenKind::LeftSquareBracket) || self.read_key()? != TABLE_NAME {
            return Err(RouteTableError::Layout);
        }
        Ok(())
    }

    fn read_standard_table(&mut self) -> Result<()> {
        if self.kind == TokenKind::Dot {
            return Err(RouteTableError::Layout);
        }
        self.require(TokenKind::RightSquareBracket)?;
        self.finish_line()?;

        while !matches!(self.kind, TokenKind::Eof | TokenKind::LeftSquareBracket) {
            self.read_route_line()?;
        }
        Ok(())
    }

    fn read_inline_table(&mut self) -> Result<()> {
        if !self.skip_if(TokenKind::LeftCurlyBracket)? {
            return Err(RouteTableError::Layout);
        }

        self.read_list(TokenKind::RightCurlyBracket, |parser| {
            let name = parser.read_route_name()?;
            parser.skip_newlines()?;
            parser.require(TokenKind::Equals)?;
            parser.skip_newlines()?;
            parser.read_route_value(name)
        })?;
        self.finish_line()
    }

    fn read_dotted_table(&mut self) -> Result<()> {
        while self.skip_if(TokenKind::Dot)? {
            self.read_route_line()?;
            if self.kind == TokenKind::Eof {
                return Ok(());
            }
            self.read_table_name()?;
        }
        Err(RouteTableError::Layout)
    }

    fn read_route_line(&mut self) -> Result<()> {
        let name = self.read_route_name()?;
        self.require(TokenKind::Equals)?;
        self.read_route_value(name)?;
        self.finish_line()
    }

    fn read_route_name(&mut self) -> Result<String> {
        let name = self.read_key()?;
        if self.kind == TokenKind::Dot {
            return Err(RouteTableError::for_route(&name, format!("put the whole name in quotes, as in {EXAMPLE}")));
        }
        Ok(name)
    }

    fn read_route_value(&mut self, name: String) -> Result<()> {
        let value = if self.skip_if(TokenKind::LeftCurlyBracket)? {
            RouteValue::CatalogNetworks(self.read_catalog_table(&name)?)
        } else {
            RouteValue::Addresses(self.read_strings(&name, "HOST:PORT", "addresses")?)
        };

        (self.on_route)(name, value)
    }

    fn read_catalog_table(&mut self, route: &str) -> Result<Vec<String>> {
        let invalid = || {
            RouteTableError::for_route(route, format!("expected only the key `{CATALOG_KEY}`, as in {CATALOG_EXAMPLE}"))
        };
        let mut networks = None;

        self.read_list(TokenKind::RightCurlyBracket, |parser| {
            if parser.read_key()? != CATALOG_KEY || networks.is_some() {
                return Err(invalid());
            }

            parser.skip_newlines()?;
            parser.require(TokenKind::Equals)?;
            parser.skip_newlines()?;
            networks = Some(parser.read_strings(route, "IP/PREFIX", "networks")?);
            Ok(())
        })?;
        networks.ok_or_else(invalid)
    }

    /// Reads one string or a list of strings. `form` and `plural` describe them in errors.
    fn read_strings(&mut self, route: &str, form: &str, plural: &str) -> Result<Vec<String>> {
        if !self.skip_if(TokenKind::LeftSquareBracket)? {
            return Ok(vec![self.read_string(route, form)?]);
        }

        let mut strings = Vec::new();
        self.read_list(TokenKind::RightSquareBracket, |parser| {
            strings.push(parser.read_string(route, form)?);
            if strings.len() > REMOTES_MAX {
                let reason = format!("a route can have at most {REMOTES_MAX} {plural}");
                return Err(RouteTableError::for_route(route, reason));
            }
            Ok(())
        })?;
        Ok(strings)
    }

    /// Reads comma-separated items, and the bracket that closes them.
    fn read_list(&mut self, closer: TokenKind, mut read_item: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        self.skip_newlines()?;
        while self.kind != closer {
            read_item(self)?;

            self.skip_newlines()?;
            if self.kind != closer && !self.skip_if(TokenKind::Comma)? {
                return Err(self.syntax_error(format!("expected `,` or {}", closer.description())));
            }
            self.skip_newlines()?;
        }
        self.advance()
    }

    fn read_key(&mut self) -> Result<String> {
        let raw = self.raw.filter(|_| self.kind == TokenKind::Atom || self.is_at_string());
        let raw = raw.ok_or_else(|| self.syntax_error("expected a name".into()))?;

        let mut key = String::new();
        self.decode(|error| raw.decode_key(&mut key, error))?;
        self.advance()?;
        Ok(key)
    }

    fn read_string(&mut self, route: &str, form: &str) -> Result<String> {
        let Some(raw) = self.raw.filter(|_| self.is_at_string()) else {
            let reason = format!("expected \"{form}\", in quotes, in line {}", self.line());
            return Err(RouteTableError::for_route(route, reason));
        };

        let mut text = String::new();
        self.decode(|error| raw.decode_scalar(&mut text, error))?;
        self.advance()?;
        Ok(text)
    }

    fn is_at_string(&self) -> bool {
        self.kind.encoding().is_some()
    }

    fn finish_line(&mut self) -> Result<()> {
        if self.kind != TokenKind::Eof {
            self.require(TokenKind::Newline)?;
        }
        self.skip_newlines()
    }

    fn skip_newlines(&mut self) -> Result<()> {
        while self.skip_if(TokenKind::Newline)? {}
        Ok(())
    }

    fn require(&mut self, kind: TokenKind) -> Result<()> {
        if self.skip_if(kind)? { Ok(()) } else { Err(self.syntax_error(format!("expected {}", kind.description()))) }
    }

    fn skip_if(&mut self, kind: TokenKind) -> Result<bool> {
        let is_match = self.kind == kind;
        if is_match {
            self.advance()?;
        }
        Ok(is_match)
    }

    /// Moves to the next token. The lexer's last token is always `Eof`.
    fn advance(&mut self) -> Result<()> {
        while let Some(token) = self.lexer.next() {
            self.kind = token.kind();
            self.offset = token.span().start();
            self.raw = self.source.get(token);

            match (self.kind, self.raw) {
                (TokenKind::Whitespace, _) => {}
                (TokenKind::Comment, Some(raw)) => self.decode(|error| raw.decode_comment(error))?,
                (TokenKind::Newline, Some(raw)) => return self.decode(|error| raw.decode_newline(error)),
                _ => break,
            }
        }
        Ok(())
    }

    /// Runs one of `toml_parser`'s decoders, which report errors through a parameter.
    fn decode<T>(&self, decoder: impl FnOnce(&mut Option<ParseError>) -> T) -> Result<()> {
        let mut first_error = None;
        decoder(&mut first_error);
        first_error.map_or(Ok(()), |error| Err(self.syntax_error(error.description().into())))
    }

    fn syntax_error(&self, reason: String) -> RouteTableError {
        RouteTableError::Syntax { line: self.line(), reason }
    }

    fn line(&self) -> usize {
        1 + self.source.input().bytes().take(self.offset).filter(|byte| *byte == b'\n').count()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    type Routes = BTreeMap<String, RouteValue>;

    fn read(text: &str) -> Result<Routes> {
        let mut routes = Routes::new();
        parse(text, &mut |name, value| routes.insert(name, value).map_or(Ok(()), |_| Err(RouteTableError::Layout)))?;
        Ok(routes)
    }

    fn read_with_toml_crate(text: &str) -> Option<Routes> {
        let file = text.parse::<toml::Table>().ok().filter(|file| file.len() == 1)?;

        let mut routes = Routes::new();
        for (name, value) in file.get(TABLE_NAME)?.as_table()? {
            let value = match value.as_table() {
                Some(table) if table.len() == 1 => RouteValue::CatalogNetworks(to_strings(table.get(CATALOG_KEY)?)?),
                _ => RouteValue::Addresses(to_strings(value)?),
            };
            routes.insert(name.clone(), value);
        }
        Some(routes)
    }

    fn to_strings(value: &toml::Value) -> Option<Vec<String>> {
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        values.iter().map(|value| value.as_str().map(str::to_owned)).collect()
    }

    #[test]
    fn every_small_edit_of_a_valid_file_is_read_as_the_toml_crate_reads_it() {
        let valid_files = [
            "# c\n[ routes ] # c\r\n\na = 'x'\n\"b.\\u0063\" = [ # c\n '''y''' ,\n \"\"\"\\\n z\"\"\", ]\n1=[]",
            "'routes' = { a = 'x', # c\n 'b' = ['y', \"z\"], }\n",
            "routes.a = 'x'\n\"routes\" . 'b' = ['y']\n",
            "routes={}",
            "[routes]\na = { catalog = ['x', 'y'] }\n",
        ];
        let characters = "[]{}.,=#'\"\\ \t\r\n\0a1*\u{feff}".chars().map(String::from);
        let phrases = ["", "'x'", "[]", "{}", "[routes]\n", "routes.c='x'\n", "routes={}\n", "a='x'\n", "routes"];
        let insertions: Vec<String> = characters.chain(phrases.map(String::from)).collect();

        for file in valid_files {
            assert!(read(file).is_ok(), "{file:?}");

            for position in 0..=file.len() {
                let (before, after) = file.split_at(position);
                for rest in [after, after.get(1..).unwrap_or_default(), ""] {
                    for insertion in &insertions {
                        let edited = format!("{before}{insertion}{rest}");
                        assert_eq!(read(&edited).ok(), read_with_toml_crate(&edited), "{edited:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_large_invalid_file_is_rejected_at_its_first_error() {
        for (start, repeated, expected) in [
            ("", "a.b.c = 'a:1'\n", "whole name in quotes"),
            ("", "[[a]]\n", "exactly one table"),
            ("", "=", "line 2"),
            ("a = [", "{a=1},", "HOST:PORT"),
            ("a = [", "[", "HOST:PORT"),
            ("a = [", "1,", "HOST:PORT"),
            ("a = [", "'',", "at most 64"),
        ] {
            // A parser that read the whole file first would report the invalid comment at its end.
            let text = format!("[routes]\n{start}{}#\0", repeated.repeat(100_000));

            let error = read(&text).unwrap_err().to_string();
            assert!(error.contains(expected), "{repeated}: {error}");
        }
    }
}
