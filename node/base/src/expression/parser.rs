//! Recursive-descent parser for filter and selector expressions.

use carrack_authority::redacted::Given;
use regex::Regex;

use super::{BadExpression, Expression, Node, Selector, Test, escapes, pattern::Budget};

/// Maximum length of an expression.
const BYTES_MAX: usize = 8 * 1024;
/// Maximum nesting depth of parentheses and `not`.
const DEPTH_MAX: usize = 32;

/// The source of an expression, which determines how strictly it is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// An API request.
    New,
    /// The replicated state. Every expression that feature level 2 accepted must still parse.
    Stored,
}

pub(super) fn parse(text: &str, origin: Origin) -> Result<Expression, BadExpression> {
    if text.len() > BYTES_MAX {
        return Err(BadExpression { what: format!("the expression has more than {BYTES_MAX} bytes"), place: 1 });
    }
    let tokens = tokens(text)?;
    let patterns = tokens.iter().filter(|(_, token)| matches!(token, Token::Word(word) if word == "matches")).count();
    let budget = if origin == Origin::New { Budget::for_new(patterns) } else { Budget::for_stored() };
    let mut parser = Parser { tokens, next: 0, end: text.chars().count(), origin, budget, has_changed_meaning: false };
    let root = parser.either(0)?;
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
    Sign(&'static str),
}

const SIGNS: [&str; 7] = ["==", "!=", "(", ")", ".", "[", "]"];

fn tokens(text: &str) -> Result<Vec<(usize, Token)>, BadExpression> {
    let characters: Vec<char> = text.chars().collect();
    let (mut found, mut place) = (Vec::new(), 0);
    while let Some(first) = characters.get(place).copied() {
        let begin = place;
        let bad = |what: &str| BadExpression { what: what.into(), place: begin + 1 };
        if first.is_whitespace() {
            place += 1;
            continue;
        }
        let sign = SIGNS.iter().find(|sign| characters[place..].iter().take(sign.len()).copied().eq(sign.chars()));
        if let Some(sign) = sign {
            place += sign.len();
            found.push((begin, Token::Sign(sign)));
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
    origin: Origin,
    budget: Budget,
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

    fn takes_word(&mut self, word: &str) -> bool {
        let is_next = matches!(self.peek(), Some(Token::Word(next)) if next == word);
        self.next += usize::from(is_next);
        is_next
    }

    fn takes_sign(&mut self, sign: &str) -> bool {
        let is_next = matches!(self.peek(), Some(Token::Sign(next)) if *next == sign);
        self.next += usize::from(is_next);
        is_next
    }

    fn unexpected(&self, expected: &str) -> BadExpression {
        let found = match self.peek() {
            Some(Token::Word(text) | Token::Quoted { text, .. }) => format!("`{}`", Given::new(text)),
            Some(Token::Sign(sign)) => format!("`{sign}`"),
            None => "the end of the expression".into(),
        };
        BadExpression { what: format!("expected {expected}, found {found}"), place: self.place() }
    }

    /// Returns the 1-based character position of the next token.
    fn place(&self) -> usize {
        self.tokens.get(self.next).map_or(self.end, |(place, _)| *place) + 1
    }

    fn either(&mut self, depth: usize) -> Result<Node, BadExpression> {
        let mut operands = vec![self.both(depth)?];
        while self.takes_word("or") {
            operands.push(self.both(depth)?);
        }
        Ok(Node::Or(operands))
    }

    fn both(&mut self, depth: usize) -> Result<Node, BadExpression> {
        let mut operands = vec![self.one(depth)?];
        while self.takes_word("and") {
            operands.push(self.one(depth)?);
        }
        Ok(Node::And(operands))
    }

    fn one(&mut self, depth: usize) -> Result<Node, BadExpression> {
        if depth > DEPTH_MAX {
            let what =
                format!("at most {DEPTH_MAX} levels of parentheses and `not` are allowed; the limit is exceeded");
            return Err(BadExpression { what, place: self.place() });
        }
        if self.takes_word("not") {
            return Ok(Node::Not(Box::new(self.one(depth + 1)?)));
        }
        if self.takes_sign("(") {
            let inner = self.either(depth + 1)?;
            return if self.takes_sign(")") { Ok(inner) } else { Err(self.unexpected("`)`")) };
        }
        self.test()
    }

    fn test(&mut self) -> Result<Node, BadExpression> {
        let begin = self.next;
        let value = self.literal();
        let is_negated = value.is_some() && self.takes_word("not");
        if let Some(value) = value.filter(|_| self.takes_word("in")) {
            let (value, selector) = (self.decode(value)?, self.selector()?);
            return Ok(Node::Test { selector, test: Test::Contains(value), wants: !is_negated });
        }
        self.next = begin;
        let selector = self.selector()?;
        if self.takes_word("is") {
            let is_negated = self.takes_word("not");
            return match self.takes_word("empty") {
                true => Ok(Node::Test { selector, test: Test::Empty, wants: !is_negated }),
                false => Err(self.unexpected("`empty`")),
            };
        }
        let is_equal = self.takes_sign("==");
        // Feature level 2 parsed `== !=` as `!=`, so stored expressions may still use that form.
        let is_other = (!is_equal || self.origin == Origin::Stored) && self.takes_sign("!=");
        if is_equal || is_other {
            return Ok(Node::Test { selector, test: Test::Is(self.string()?), wants: !is_other });
        }
        let is_negated = self.takes_word("not");
        let test = if self.takes_word("contains") {
            Test::Contains(self.string()?)
        } else if self.takes_word("matches") {
            Test::Matches(self.pattern()?)
        } else {
            return Err(self.unexpected("`==`, `!=`, `in`, `contains`, `matches` or `is empty`"));
        };
        Ok(Node::Test { selector, test, wants: !is_negated })
    }

    /// Parses a quoted string, a number, or words joined by dots.
    fn literal(&mut self) -> Option<Literal> {
        let place = self.place();
        let literal = match self.peek()?.clone() {
            Token::Quoted { text, has_escapes } => Literal { text, has_escapes, place },
            Token::Word(mut text) => {
                self.next += 1;
                while self.takes_sign(".") {
                    let Some(Token::Word(more)) = self.take() else { return None };
                    text = format!("{text}.{more}");
                }
                return Some(Literal { text, has_escapes: false, place });
            }
            Token::Sign(_) => return None,
        };
        self.next += 1;
        Some(literal)
    }

    fn string(&mut self) -> Result<String, BadExpression> {
        let literal = self.literal().ok_or_else(|| self.unexpected("a value"))?;
        self.decode(literal)
    }

    fn decode(&mut self, Literal { text, has_escapes, place }: Literal) -> Result<String, BadExpression> {
        if !has_escapes {
            return Ok(text);
        }
        let former = escapes::drop_backslashes(&text);
        match escapes::decode(&text, false) {
            Ok(decoded) => {
                self.has_changed_meaning |= decoded != former;
                Ok(decoded)
            }
            Err(_) if self.origin == Origin::Stored => Ok(former),
            Err(what) => Err(BadExpression { what, place }),
        }
    }

    fn pattern(&mut self) -> Result<Regex, BadExpression> {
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
            Err(what) if self.origin == Origin::Stored => {
                self.budget.compile_untranslated(&former).map_err(|_| BadExpression { what, place })
            }
            Err(what) => Err(BadExpression { what, place }),
        }
    }

    fn selector(&mut self) -> Result<Selector, BadExpression> {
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
            if self.takes_sign(".") {
                match self.take() {
                    Some(Token::Word(word)) => names.push(word),
                    _ => {
                        self.next -= 1;
                        return Err(self.unexpected("a field name"));
                    }
                }
            } else if self.takes_sign("[") {
                let name = if matches!(self.peek(), Some(Token::Quoted { .. })) { Some(self.string()?) } else { None };
                match (name, self.takes_sign("]")) {
                    (Some(name), true) => names.push(name),
                    _ => return Err(self.unexpected("a quoted field name followed by `]`")),
                }
            } else {
                return Ok(names);
            }
        }
    }
}
