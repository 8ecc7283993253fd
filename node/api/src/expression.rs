//! Expressions that choose among records, in the grammar of Consul's `filter` and of its binding rules' selectors (hashicorp/go-bexpr):
//! `ServiceName == web and "dc1" in Datacenters`.

use carrack_authority::given::Given;
use regex::Regex;
use serde_json::Value;

/// The longest expression.
const BYTES_MAX: usize = 8 * 1024;
/// How deep parentheses and `not` may be nested.
const DEPTH_MAX: usize = 32;
/// The largest compiled pattern of `matches`.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Why a text is no expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} at character {place}")]
pub(crate) struct BadExpression {
    what: String,
    place: usize,
}

/// An expression.
#[derive(Clone, Debug)]
pub(crate) enum Expression {
    And(Box<Self>, Box<Self>),
    Or(Box<Self>, Box<Self>),
    Not(Box<Self>),
    /// `wants`: whether the test shall hold of the value, or not.
    Test {
        selector: Selector,
        test: Test,
        wants: bool,
    },
}

/// Where a value stands: the names on the way to it.
pub(crate) type Selector = Vec<String>;

/// What is asked of a value.
#[derive(Clone, Debug)]
pub(crate) enum Test {
    Is(String),
    Contains(String),
    Matches(Regex),
    Empty,
}

impl Expression {
    /// Reads an expression.
    pub(crate) fn parse(text: &str) -> Result<Self, BadExpression> {
        if text.len() > BYTES_MAX {
            return Err(BadExpression { what: format!("the expression has more than {BYTES_MAX} bytes"), place: 0 });
        }
        let mut parser = Parser { tokens: tokens(text)?, next: 0, end: text.chars().count() };
        let expression = parser.either(0)?;
        match parser.peek() {
            None => Ok(expression),
            Some(_) => Err(parser.unexpected("`and`, `or` or the end")),
        }
    }

    /// Whether it holds of a record. A value that the record does not have is empty, and equal to nothing.
    pub(crate) fn holds(&self, record: &Value) -> bool {
        self.holds_of_row(record, &|_| false)
    }

    /// The same of a record that leaves out its empty lists: `is_list` knows their names.
    pub(crate) fn holds_of_row(&self, row: &Value, is_list: &dyn Fn(&str) -> bool) -> bool {
        match self {
            Self::And(left, right) => left.holds_of_row(row, is_list) && right.holds_of_row(row, is_list),
            Self::Or(left, right) => left.holds_of_row(row, is_list) || right.holds_of_row(row, is_list),
            Self::Not(inner) => !inner.holds_of_row(row, is_list),
            Self::Test { selector, test, wants } => match selector.as_slice() {
                [first, _, ..] if row.get(first).is_none() && is_list(first) => false,
                names => holds_at(row, names, &|value| test.holds(value) == *wants),
            },
        }
    }

    /// Every value that it asks for.
    pub(crate) fn selectors(&self) -> Vec<&Selector> {
        match self {
            Self::And(left, right) | Self::Or(left, right) => [left.selectors(), right.selectors()].concat(),
            Self::Not(inner) => inner.selectors(),
            Self::Test { selector, .. } => vec![selector],
        }
    }
}

/// Whether it holds of the value that these names lead to. On the way through a list one element for which it does is enough, also where
/// the test is negated, as with Consul.
fn holds_at(value: &Value, names: &[String], test: &dyn Fn(&Value) -> bool) -> bool {
    match (names, value) {
        ([], value) => test(value),
        (names, Value::Array(elements)) => elements.iter().any(|element| holds_at(element, names, test)),
        ([name, others @ ..], value) => holds_at(value.get(name).unwrap_or(&Value::Null), others, test),
    }
}

impl Test {
    fn holds(&self, value: &Value) -> bool {
        match (self, value) {
            (Self::Is(wanted), value) => text(value).is_some_and(|text| text == *wanted),
            (Self::Contains(wanted), Value::Array(values)) => {
                values.iter().any(|value| text(value).is_some_and(|text| text == *wanted))
            }
            (Self::Contains(wanted), Value::Object(fields)) => fields.contains_key(wanted),
            (Self::Contains(wanted), value) => text(value).is_some_and(|text| text.contains(wanted)),
            (Self::Matches(pattern), value) => text(value).is_some_and(|text| pattern.is_match(&text)),
            (Self::Empty, Value::Array(values)) => values.is_empty(),
            (Self::Empty, Value::Object(fields)) => fields.is_empty(),
            (Self::Empty, value) => text(value).is_none_or(|text| text.is_empty()),
        }
    }
}

/// A single value as it is written in expressions.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Quoted(String),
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
                        quoted.push(characters[place]);
                    }
                    Some(character) => quoted.push(*character),
                    None => return Err(bad("a string begins and does not end")),
                }
            }
            place += 1;
            found.push((begin, Token::Quoted(quoted)));
        } else {
            let is_word = |character: &char| character.is_alphanumeric() || "_-/:".contains(*character);
            // A point stands within numbers, and between the names of a selector.
            let is_number = first.is_ascii_digit() || first == '-';
            let length = characters[place..].iter().take_while(|it| is_word(it) || (is_number && **it == '.')).count();
            if length == 0 {
                return Err(bad(&format!("`{}` is unexpected", first.escape_debug())));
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
            Some(Token::Word(text) | Token::Quoted(text)) => format!("`{}`", Given::new(text)),
            Some(Token::Sign(sign)) => format!("`{sign}`"),
            None => "the end".into(),
        };
        let place = self.tokens.get(self.next).map_or(self.end, |(place, _)| *place) + 1;
        BadExpression { what: format!("expected {expected}, found {found}"), place }
    }

    fn either(&mut self, depth: usize) -> Result<Expression, BadExpression> {
        let mut left = self.both(depth)?;
        while self.takes_word("or") {
            left = Expression::Or(Box::new(left), Box::new(self.both(depth)?));
        }
        Ok(left)
    }

    fn both(&mut self, depth: usize) -> Result<Expression, BadExpression> {
        let mut left = self.one(depth)?;
        while self.takes_word("and") {
            left = Expression::And(Box::new(left), Box::new(self.one(depth)?));
        }
        Ok(left)
    }

    fn one(&mut self, depth: usize) -> Result<Expression, BadExpression> {
        if depth > DEPTH_MAX {
            return Err(self.unexpected(&format!("at most {DEPTH_MAX} parentheses in each other")));
        }
        if self.takes_word("not") {
            return Ok(Expression::Not(Box::new(self.one(depth + 1)?)));
        }
        if self.takes_sign("(") {
            let inner = self.either(depth + 1)?;
            return if self.takes_sign(")") { Ok(inner) } else { Err(self.unexpected("`)`")) };
        }
        self.test()
    }

    fn test(&mut self) -> Result<Expression, BadExpression> {
        let begin = self.next;
        let value = self.value();
        let is_negated = value.is_some() && self.takes_word("not");
        if let Some(value) = value.filter(|_| self.takes_word("in")) {
            let selector = self.selector()?;
            return Ok(Expression::Test { selector, test: Test::Contains(value), wants: !is_negated });
        }
        self.next = begin;
        let selector = self.selector()?;
        if self.takes_word("is") {
            let is_negated = self.takes_word("not");
            return match self.takes_word("empty") {
                true => Ok(Expression::Test { selector, test: Test::Empty, wants: !is_negated }),
                false => Err(self.unexpected("`empty`")),
            };
        }
        let (is_equal, is_other) = (self.takes_sign("=="), self.takes_sign("!="));
        let is_negated = is_other || (!is_equal && self.takes_word("not"));
        let operator = if is_equal || is_other { None } else { self.take() };
        let test: fn(String) -> Result<Test, String> = match operator {
            None if is_equal || is_other => |value| Ok(Test::Is(value)),
            Some(Token::Word(word)) if word == "contains" => |value| Ok(Test::Contains(value)),
            Some(Token::Word(word)) if word == "matches" => pattern,
            _ => {
                self.next -= usize::from(!is_equal && !is_other);
                return Err(self.unexpected("`==`, `!=`, `in`, `contains`, `matches` or `is empty`"));
            }
        };
        let place = self.tokens.get(self.next).map_or(self.end, |(place, _)| *place) + 1;
        let value = self.value().ok_or_else(|| self.unexpected("a value"))?;
        let test = test(value).map_err(|what| BadExpression { what, place })?;
        Ok(Expression::Test { selector, test, wants: !is_negated })
    }

    /// A quoted text, a number, or words as they stand.
    fn value(&mut self) -> Option<String> {
        let Some(Token::Word(first) | Token::Quoted(first)) = self.peek() else { return None };
        let mut value = first.clone();
        let is_quoted = matches!(self.peek(), Some(Token::Quoted(_)));
        self.next += 1;
        while !is_quoted && self.takes_sign(".") {
            let Some(Token::Word(more)) = self.take() else { return None };
            value = format!("{value}.{more}");
        }
        Some(value)
    }

    fn selector(&mut self) -> Result<Selector, BadExpression> {
        let mut names = match self.peek() {
            Some(Token::Word(word)) => vec![word.clone()],
            // A JSON pointer.
            Some(Token::Quoted(pointer)) if pointer.starts_with('/') => {
                let names = pointer.split('/').skip(1);
                names.map(|name| name.replace("~1", "/").replace("~0", "~")).collect()
            }
            _ => return Err(self.unexpected("the name of a field")),
        };
        self.next += 1;
        loop {
            if self.takes_sign(".") {
                match self.take() {
                    Some(Token::Word(word)) => names.push(word),
                    _ => {
                        self.next -= 1;
                        return Err(self.unexpected("the name of a field"));
                    }
                }
            } else if self.takes_sign("[") {
                match (self.take(), self.takes_sign("]")) {
                    (Some(Token::Quoted(name)), true) => names.push(name),
                    _ => return Err(self.unexpected("a name in quotes and `]`")),
                }
            } else {
                return Ok(names);
            }
        }
    }
}

fn pattern(text: String) -> Result<Test, String> {
    let built = regex::RegexBuilder::new(&text).size_limit(PATTERN_BYTES_MAX).build();
    built.map(Test::Matches).map_err(|_| format!("`{}` is no regular expression", Given::new(&text)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn holds(text: &str) -> bool {
        let record = json!({
            "Name": "web", "Count": 3, "Local": true, "Tags": ["a", "b c"], "Meta": { "team": "shop", "a.b": "x" }, "None": [],
            "value": { "ns": "default", "sa": "web-1" },
        });
        Expression::parse(text).unwrap_or_else(|error| panic!("{text}: {error}")).holds(&record)
    }

    #[test]
    fn each_operator_of_consuls_grammar_is_known() {
        for text in [
            "Name == web",
            "Name == \"web\"",
            "Name == `web`",
            "Name != api",
            "Count == 3 and Local == true",
            "a in Tags",
            "\"b c\" in Tags",
            "x not in Tags",
            "Tags contains a",
            "Tags not contains x",
            "Name contains \"e\"",
            "Name matches \"^w.b$\"",
            "Name not matches \"^x\"",
            "None is empty",
            "Absent is empty",
            "Tags is not empty",
            "Meta.team == shop",
            "Meta[\"a.b\"] == x",
            "\"/Meta/team\" == shop",
            "team in Meta",
            "not Name == api",
            "Name == api or (Name == web and not (Count == 4))",
            "value.ns==default and value.sa != \"default\"",
            "Absent != x",
        ] {
            assert!(holds(text), "{text}");
        }
        for text in ["Name == api", "Absent == x", "x in Absent", "Name == web and Count == 4", "not Local == true"] {
            assert!(!holds(text), "{text}");
        }
    }

    #[test]
    fn of_a_list_on_the_way_one_element_is_enough() {
        let record =
            json!({ "Policies": [{ "Name": "a", "In": ["dc1"] }, { "Name": "b" }], "Meta": { "team": "shop" } });
        let holds = |text: &str| {
            let is_list = |name: &str| ["Policies", "Roles"].contains(&name);
            Expression::parse(text).unwrap().holds_of_row(&record, &is_list)
        };
        for text in [
            "Policies.Name == a",
            "Policies.Name == b",
            "Policies.Name != a",
            "dc1 in Policies.In",
            "Policies.Name matches \"^b\"",
            "Roles is empty",
            "not Roles.Name == a",
            "Meta.other != shop",
        ] {
            assert!(holds(text), "{text}");
        }
        for text in ["Policies.Name == c", "not Policies.Name == a", "Roles.Name == a", "Roles.Name != a"] {
            assert!(!holds(text), "{text}");
        }
    }

    #[test]
    fn what_is_no_expression_is_refused_with_its_place() {
        for (text, error) in [
            ("", "expected the name of a field, found the end at character 1"),
            ("Name", "expected `==`, `!=`, `in`, `contains`, `matches` or `is empty`, found the end at character 5"),
            ("Name = web", "`=` is unexpected at character 6"),
            ("Name == web web", "expected `and`, `or` or the end, found `web` at character 13"),
            ("Name == \"web", "a string begins and does not end at character 9"),
            ("(Name == web", "expected `)`, found the end at character 13"),
            ("Name matches \"(\"", "`(` is no regular expression at character 14"),
            ("Name is", "expected `empty`, found the end at character 8"),
        ] {
            assert_eq!(Expression::parse(text).unwrap_err().to_string(), error, "{text}");
        }
        let deep = format!("{}a == b{}", "(".repeat(100), ")".repeat(100));
        assert!(Expression::parse(&deep).unwrap_err().to_string().contains("at most 32"));
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_without_a_panic(text in "[a-z\"`()=!. \\[\\]]{0,40}") {
            let _ = Expression::parse(&text).map(|it| it.holds(&json!({ "a": 1 })));
        }
    }
}
