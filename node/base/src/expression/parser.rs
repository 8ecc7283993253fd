//! Recursive-descent parser for filter and selector expressions.

use carrack_authority::redacted::Redacted;
use regex::Regex;

use super::{Comparison, Expression, Node, ParseExpressionError, Selector, escapes, pattern::RegexBudget};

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
        return Err(ParseExpressionError { what: format!("the expression has more than {BYTES_MAX} bytes"), place: 1 });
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
    let (mut found, mut place) = (Vec::new(), 0);
    while let Some(first) = characters.get(place).copied() {
        let begin = place;
        let bad = |what: &str| ParseExpressionError { what: what.into(), place: begin + 1 };
        if first.is_whitespace() {
            place += 1;
            continue;
        }
        let sign = SYMBOLS.iter().find(|sign| characters[place..].iter().take(sign.len()).copied().eq(sign.chars()));
        if let Some(sign) = sign {
            place += sign.len();
            found.push((begin, Token::Symbol(sign)));
        } else if first == '"' || first == '`' {
            let mut quoted = String::new();
            loop {
                place += 1;
                match characters.get(place) {
                    Some(character) if *character == first => break,
                    Some('\\') if first == '"' && characters.get(place + 1).is_some() => {
                        place += 1;
                        quoted.extend(['\\', characters[place]]);
                    }
                    Some(character) => quoted.push(*character),
                    None => return Err(bad("unterminated string")),
                }
            }
            place += 1;
            found.push((begin, Token::Quoted { text: quoted, has_escapes: first == '"' }));
        } else {
            let is_word = |character: &char| character.is_alphanumeric() || "_-/:".contains(*character);
            // A dot is part of a number. Elsewhere it separates the field names of a selector.
            let is_number = first.is_ascii_digit() || first == '-';
            let length = characters[place..].iter().take_while(|it| is_word(it) || (is_number && **it == '.')).count();
            if length == 0 {
                if first == '\'' {
                    return Err(bad("strings must use double quotes or backticks; found a single quote"));
                }
                return Err(bad(&format!("unexpected character `{}`", first.escape_debug())));
            }
            place += length;
            found.push((begin, Token::Word(characters[begin..place].iter().collect())));
        }
    }
    Ok(found)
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
    place: usize,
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

    fn consume_symbol(&mut self, sign: &str) -> bool {
        let is_next = matches!(self.peek(), Some(Token::Symbol(next)) if *next == sign);
        self.next += usize::from(is_next);
        is_next
    }

    fn unexpected(&self, expected: &str) -> ParseExpressionError {
        let found = match self.peek() {
            Some(Token::Word(text) | Token::Quoted { text, .. }) => format!("`{}`", Redacted::new(text)),
            Some(Token::Symbol(sign)) => format!("`{sign}`"),
            None => "the end of the expression".into(),
        };
        ParseExpressionError { what: format!("expected {expected}, found {found}"), place: self.position() }
    }

    /// Returns the 1-based character position of the next token.
    fn position(&self) -> usize {
        self.tokens.get(self.next).map_or(self.end, |(place, _)| *place) + 1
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
            return Err(ParseExpressionError { what, place: self.position() });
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
        let begin = self.next;
        let value = self.literal();
        let is_negated = value.is_some() && self.consume_word("not");
        if let Some(value) = value.filter(|_| self.consume_word("in")) {
            let (value, selector) = (self.decode(value)?, self.selector()?);
            return Ok(Node::Test { selector, test: Comparison::Contains(value), wants: !is_negated });
        }
        self.next = begin;
        let selector = self.selector()?;
        if self.consume_word("is") {
            let is_negated = self.consume_word("not");
            return match self.consume_word("empty") {
                true => Ok(Node::Test { selector, test: Comparison::Empty, wants: !is_negated }),
                false => Err(self.unexpected("`empty`")),
            };
        }
        let is_equal = self.consume_symbol("==");
        // Feature level 2 parsed `== !=` as `!=`, so stored expressions may still use that form.
        let is_other = (!is_equal || self.origin == ExpressionOrigin::Stored) && self.consume_symbol("!=");
        if is_equal || is_other {
            return Ok(Node::Test { selector, test: Comparison::Equals(self.string()?), wants: !is_other });
        }
        let is_negated = self.consume_word("not");
        let test = if self.consume_word("contains") {
            Comparison::Contains(self.string()?)
        } else if self.consume_word("matches") {
            Comparison::Matches(self.pattern()?)
        } else {
            return Err(self.unexpected("`==`, `!=`, `in`, `contains`, `matches` or `is empty`"));
        };
        Ok(Node::Test { selector, test, wants: !is_negated })
    }

    /// Parses a quoted string, a number, or words joined by dots.
    fn literal(&mut self) -> Option<Literal> {
        let place = self.position();
        let literal = match self.peek()?.clone() {
            Token::Quoted { text, has_escapes } => Literal { text, has_escapes, place },
            Token::Word(mut text) => {
                self.next += 1;
                while self.consume_symbol(".") {
                    let Some(Token::Word(more)) = self.take() else { return None };
                    text = format!("{text}.{more}");
                }
                return Some(Literal { text, has_escapes: false, place });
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

    fn decode(&mut self, Literal { text, has_escapes, place }: Literal) -> Result<String, ParseExpressionError> {
        if !has_escapes {
            return Ok(text);
        }
        let former = escapes::drop_backslashes(&text);
        match escapes::decode(&text, false) {
            Ok(decoded) => {
                self.has_changed_meaning |= decoded != former;
                Ok(decoded)
            }
            Err(_) if self.origin == ExpressionOrigin::Stored => Ok(former),
            Err(what) => Err(ParseExpressionError { what, place }),
        }
    }

    fn pattern(&mut self) -> Result<Regex, ParseExpressionError> {
        let Literal { text, has_escapes, place } = self.literal().ok_or_else(|| self.unexpected("a value"))?;
        let (decoded, former) = if has_escapes {
            (escapes::decode(&text, true), escapes::drop_backslashes(&text))
        } else {
            (Ok(text.clone()), text)
        };
        match decoded.and_then(|decoded| Ok((self.budget.compile(&decoded)?, decoded))) {
            Ok((regex, decoded)) => {
                let [now, before] = [&decoded, &former].map(|text| escapes::without_redundant_escapes(text));
                self.has_changed_meaning |= now != before;
                Ok(regex)
            }
            Err(what) if self.origin == ExpressionOrigin::Stored => {
                self.budget.compile_untranslated(&former).map_err(|_| ParseExpressionError { what, place })
            }
            Err(what) => Err(ParseExpressionError { what, place }),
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
