//! Recursive-descent parser for filter and selector expressions.

use carrack_authority::text::redacted::Redacted;
use regex::Regex;

use super::{
    Comparison, Expression, Node, ParseExpressionError, Selector, escapes,
    pattern::{PatternError, RegexBudget},
};

/// Maximum length of an expression.
const BYTES_MAX: usize = 8 * 1024;
/// Maximum nesting depth of parentheses and `not`.
const DEPTH_MAX: usize = 32;

/// The source of an expression, which determines how strictly it is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpressionOrigin {
    /// A new expression from an API request.
    New,
    /// An expression stored in the replicated state. Every expression that feature level 2 accepted must still parse.
    Stored,
}

pub(super) fn parse(text: &str, origin: ExpressionOrigin) -> Result<Expression, ParseExpressionError> {
    if text.len() > BYTES_MAX {
        return Err(ParseExpressionError {
            what: format!("the expression has more than {BYTES_MAX} bytes"),
            position: 1,
        });
    }

    let tokens = tokens(text)?;
    let patterns = tokens.iter().filter(|(_, token)| matches!(token, Token::Word(word) if word == "matches")).count();
    let budget =
        if origin == ExpressionOrigin::New { RegexBudget::for_new(patterns) } else { RegexBudget::for_stored() };
    let mut parser = Parser { tokens, next: 0, end: text.chars().count(), origin, budget, has_changed_meaning: false };

    let root = parser.parse_or(0)?;
    match parser.peek() {
        None => Ok(Expression { root, has_changed_meaning: parser.has_changed_meaning }),
        Some(_) => Err(parser.unexpected("`and`, `or` or the end of the expression")),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    /// The text between the quotes, undecoded. Only double quotes have escapes.
    Quoted {
        text: String,
        has_escapes: bool,
    },
    Symbol(&'static str),
}

const SYMBOLS: [&str; 7] = ["==", "!=", "(", ")", ".", "[", "]"];

fn tokens(text: &str) -> Result<Vec<(usize, Token)>, ParseExpressionError> {
    let characters: Vec<char> = text.chars().collect();
    let mut tokens = Vec::new();
    let mut position = 0;

    while let Some(first) = characters.get(position).copied() {
        let start = position;
        let error = |what: &str| ParseExpressionError { what: what.into(), position: start + 1 };
        if first.is_whitespace() {
            position += 1;
            continue;
        }

        let symbol =
            SYMBOLS.iter().find(|symbol| characters[position..].iter().take(symbol.len()).copied().eq(symbol.chars()));
        if let Some(symbol) = symbol {
            position += symbol.len();
            tokens.push((start, Token::Symbol(symbol)));
        } else if first == '"' || first == '`' {
            let mut quoted = String::new();
            loop {
                position += 1;
                match characters.get(position) {
                    Some(character) if *character == first => break,
                    Some('\\') if first == '"' && characters.get(position + 1).is_some() => {
                        position += 1;
                        quoted.extend(['\\', characters[position]]);
                    }
                    Some(character) => quoted.push(*character),
                    None => return Err(error("unterminated string")),
                }
            }
            position += 1;
            tokens.push((start, Token::Quoted { text: quoted, has_escapes: first == '"' }));
        } else {
            let is_word = |character: &char| character.is_alphanumeric() || "_-/:".contains(*character);
            // A dot is part of a number. Elsewhere it separates the field names of a selector.
            let is_number = first.is_ascii_digit() || first == '-';
            let length = characters[position..]
                .iter()
                .take_while(|character| is_word(character) || (is_number && **character == '.'))
                .count();
            if length == 0 {
                if first == '\'' {
                    return Err(error("strings must use double quotes or backticks; found a single quote"));
                }
                return Err(error(&format!("unexpected character `{}`", first.escape_debug())));
            }

            position += length;
            tokens.push((start, Token::Word(characters[start..position].iter().collect())));
        }
    }

    Ok(tokens)
}

struct Parser {
    tokens: Vec<(usize, Token)>,
    next: usize,
    end: usize,
    origin: ExpressionOrigin,
    budget: RegexBudget,
    has_changed_meaning: bool,
}

/// A literal value whose escape sequences have not been decoded yet.
struct Literal {
    text: String,
    has_escapes: bool,
    position: usize,
}

impl Parser {
    fn peek(&self) -> Option<&Token> {
        self.tokens.get(self.next).map(|(_, token)| token)
    }

    fn take(&mut self) -> Option<Token> {
        let token = self.peek().cloned();
        self.next += 1;
        token
    }

    fn consume_word(&mut self, word: &str) -> bool {
        let is_next = matches!(self.peek(), Some(Token::Word(next)) if next == word);
        self.next += usize::from(is_next);
        is_next
    }

    fn consume_symbol(&mut self, symbol: &str) -> bool {
        let is_next = matches!(self.peek(), Some(Token::Symbol(next)) if *next == symbol);
        self.next += usize::from(is_next);
        is_next
    }

    fn unexpected(&self, expected: &str) -> ParseExpressionError {
        let found = match self.peek() {
            Some(Token::Word(text) | Token::Quoted { text, .. }) => format!("`{}`", Redacted::new(text)),
            Some(Token::Symbol(symbol)) => format!("`{symbol}`"),
            None => "the end of the expression".into(),
        };
        ParseExpressionError { what: format!("expected {expected}, found {found}"), position: self.position() }
    }

    /// Returns the 1-based character position of the next token.
    fn position(&self) -> usize {
        self.tokens.get(self.next).map_or(self.end, |(position, _)| *position) + 1
    }

    fn parse_or(&mut self, depth: usize) -> Result<Node, ParseExpressionError> {
        let mut operands = vec![self.parse_and(depth)?];
        while self.consume_word("or") {
            operands.push(self.parse_and(depth)?);
        }
        Ok(Node::Or(operands))
    }

    fn parse_and(&mut self, depth: usize) -> Result<Node, ParseExpressionError> {
        let mut operands = vec![self.parse_unary(depth)?];
        while self.consume_word("and") {
            operands.push(self.parse_unary(depth)?);
        }
        Ok(Node::And(operands))
    }

    fn parse_unary(&mut self, depth: usize) -> Result<Node, ParseExpressionError> {
        if depth > DEPTH_MAX {
            let what = format!("parentheses and `not` are nested more than {DEPTH_MAX} levels deep");
            return Err(ParseExpressionError { what, position: self.position() });
        }

        if self.consume_word("not") {
            return Ok(Node::Not(Box::new(self.parse_unary(depth + 1)?)));
        }
        if self.consume_symbol("(") {
            let inner = self.parse_or(depth + 1)?;
            return if self.consume_symbol(")") { Ok(inner) } else { Err(self.unexpected("`)`")) };
        }
        self.parse_comparison()
    }

    fn parse_comparison(&mut self) -> Result<Node, ParseExpressionError> {
        // Try the form `VALUE [not] in SELECTOR` first. All other forms start with a selector.
        let start = self.next;
        let value = self.literal();
        let is_negated = value.is_some() && self.consume_word("not");
        if let Some(value) = value.filter(|_| self.consume_word("in")) {
            let value = self.decode(value)?;
            let selector = self.selector()?;
            return Ok(Node::Test { selector, test: Comparison::Contains(value), expected: !is_negated });
        }

        self.next = start;
        let selector = self.selector()?;

        if self.consume_word("is") {
            let is_negated = self.consume_word("not");
            if !self.consume_word("empty") {
                return Err(self.unexpected("`empty`"));
            }
            return Ok(Node::Test { selector, test: Comparison::Empty, expected: !is_negated });
        }

        let is_equal = self.consume_symbol("==");
        // Feature level 2 parsed `== !=` as `!=`, so stored expressions may still use that form.
        let is_not_equal = (!is_equal || self.origin == ExpressionOrigin::Stored) && self.consume_symbol("!=");
        if is_equal || is_not_equal {
            return Ok(Node::Test { selector, test: Comparison::Equals(self.string()?), expected: !is_not_equal });
        }

        let is_negated = self.consume_word("not");
        let test = if self.consume_word("contains") {
            Comparison::Contains(self.string()?)
        } else if self.consume_word("matches") {
            Comparison::Matches(self.pattern()?)
        } else {
            return Err(self.unexpected("`==`, `!=`, `in`, `contains`, `matches` or `is empty`"));
        };
        Ok(Node::Test { selector, test, expected: !is_negated })
    }

    /// Parses a quoted string, a number, or words joined by dots.
    fn literal(&mut self) -> Option<Literal> {
        let position = self.position();
        let literal = match self.peek()?.clone() {
            Token::Quoted { text, has_escapes } => Literal { text, has_escapes, position },
            Token::Word(mut text) => {
                self.next += 1;
                while self.consume_symbol(".") {
                    let Some(Token::Word(more)) = self.take() else { return None };
                    text = format!("{text}.{more}");
                }
                return Some(Literal { text, has_escapes: false, position });
            }
            Token::Symbol(_) => return None,
        };

        self.next += 1;
        Some(literal)
    }

    fn string(&mut self) -> Result<String, ParseExpressionError> {
        let literal = self.literal().ok_or_else(|| self.unexpected("a value"))?;
        self.decode(literal)
    }

    fn decode(&mut self, Literal { text, has_escapes, position }: Literal) -> Result<String, ParseExpressionError> {
        if !has_escapes {
            return Ok(text);
        }

        let legacy = escapes::drop_backslashes(&text);
        match escapes::decode(&text, false) {
            Ok(decoded) => {
                self.has_changed_meaning |= decoded != legacy;
                Ok(decoded)
            }
            Err(_) if self.origin == ExpressionOrigin::Stored => Ok(legacy),
            Err(error) => Err(ParseExpressionError { what: error.to_string(), position }),
        }
    }

    fn pattern(&mut self) -> Result<Regex, ParseExpressionError> {
        let Literal { text, has_escapes, position } = self.literal().ok_or_else(|| self.unexpected("a value"))?;
        let (decoded, legacy) = if has_escapes {
            (escapes::decode(&text, true), escapes::drop_backslashes(&text))
        } else {
            (Ok(text.clone()), text)
        };

        let decoded = decoded.map_err(PatternError::Escape);
        match decoded.and_then(|decoded| Ok((self.budget.compile(&decoded)?, decoded))) {
            Ok((regex, decoded)) => {
                let [current, previous] = [&decoded, &legacy].map(|text| escapes::without_redundant_escapes(text));
                self.has_changed_meaning |= current != previous;
                Ok(regex)
            }
            Err(error) if self.origin == ExpressionOrigin::Stored => {
                let what = error.to_string();
                self.budget.compile_untranslated(&legacy).map_err(|_| ParseExpressionError { what, position })
            }
            Err(error) => Err(ParseExpressionError { what: error.to_string(), position }),
        }
    }

    fn selector(&mut self) -> Result<Selector, ParseExpressionError> {
        let mut names = match self.peek().cloned() {
            Some(Token::Word(word)) => {
                self.next += 1;
                vec![word]
            }
            // A quoted selector that starts with `/` is a JSON pointer.
            Some(Token::Quoted { text, .. }) if escapes::drop_backslashes(&text).starts_with('/') => {
                let pointer = self.string()?;
                pointer.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~")).collect()
            }
            _ => return Err(self.unexpected("a field name")),
        };

        loop {
            if self.consume_symbol(".") {
                match self.take() {
                    Some(Token::Word(word)) => names.push(word),
                    _ => {
                        self.next -= 1;
                        return Err(self.unexpected("a field name"));
                    }
                }
            } else if self.consume_symbol("[") {
                let name = if matches!(self.peek(), Some(Token::Quoted { .. })) { Some(self.string()?) } else { None };
                match (name, self.consume_symbol("]")) {
                    (Some(name), true) => names.push(name),
                    _ => return Err(self.unexpected("a quoted field name followed by `]`")),
                }
            } else {
                return Ok(names);
            }
        }
    }
}
