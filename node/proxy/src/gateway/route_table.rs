//! The gateway's route table: a TOML file that maps server names to addresses.

use std::{collections::BTreeMap, io, path::Path, str::FromStr};

use carrack_authority::redacted::Redacted;
use carrack_base::{input_file::read_text, tls::server_name::SniName, toml_nesting};
use toml::{Table, Value};

use crate::{REMOTES_MAX, has_port};

const FILE_BYTES_MAX: usize = 4 << 20;
const ROUTES_MAX: usize = 10_000;
const EXAMPLE: &str = r#""*.dc2.internal.example.org" = ["10.0.0.7:8443"]"#;

/// The addresses of each route. A route's name is in lowercase, and is either a server name or `*.` with a suffix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTable(BTreeMap<String, Vec<String>>);

#[derive(Debug, thiserror::Error)]
pub enum RouteTableError {
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    #[error("line {line} is not valid TOML: {reason}; a route is a line such as {EXAMPLE}")]
    Syntax { line: usize, reason: String },
    #[error("the file must have exactly one table, [routes], with lines such as {EXAMPLE}")]
    Layout,
    #[error("the file has more than {ROUTES_MAX} routes; use a wildcard for each other datacenter")]
    TooManyRoutes,
    #[error("the route `{name:.300}` is invalid: {reason}")]
    Route { name: String, reason: String },
}

impl RouteTable {
    /// Reads the text of a route file, without parsing it.
    pub async fn read_file(path: &Path) -> Result<String, RouteTableError> {
        Ok(read_text(path, FILE_BYTES_MAX).await?.to_string())
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&String, &Vec<String>)> {
        self.0.iter()
    }
}

impl FromStr for RouteTable {
    type Err = RouteTableError;

    fn from_str(text: &str) -> Result<Self, RouteTableError> {
        let syntax = |offset: usize, reason: String| {
            let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
            RouteTableError::Syntax { line, reason }
        };
        toml_nesting::check(text).map_err(|error| syntax(error.offset, error.to_string()))?;
        let parsed = text.parse::<Table>();
        let mut file =
            parsed.map_err(|error| syntax(error.span().unwrap_or_default().start, error.message().into()))?;
        let (Some(Value::Table(routes)), true) = (file.remove("routes"), file.is_empty()) else {
            return Err(RouteTableError::Layout);
        };
        if routes.len() > ROUTES_MAX {
            return Err(RouteTableError::TooManyRoutes);
        }
        let mut table = BTreeMap::new();
        for (name, value) in &routes {
            let invalid = |reason| RouteTableError::Route { name: name.escape_debug().to_string(), reason };
            let addresses = parse_addresses(value).map_err(invalid)?;
            let suffix = name.strip_prefix("*.").unwrap_or(name);
            suffix.parse::<SniName>().map_err(|error| invalid(format!("{error}; a wildcard is a leading `*.`")))?;
            if table.insert(name.to_ascii_lowercase(), addresses).is_some() {
                return Err(invalid("another route has the same name, because case is ignored".into()));
            }
        }
        Ok(Self(table))
    }
}

fn parse_addresses(value: &Value) -> Result<Vec<String>, String> {
    let values = match value {
        Value::Table(_) => return Err(format!("put the whole name in quotes, as in {EXAMPLE}")),
        Value::Array(values) => &values[..],
        value => std::slice::from_ref(value),
    };
    if values.len() > REMOTES_MAX {
        return Err(format!("a route can have at most {REMOTES_MAX} addresses"));
    }
    let parse = |value: &Value| {
        let address = value.as_str().filter(|text| has_port(text) && text.bytes().all(|byte| byte.is_ascii_graphic()));
        let invalid = || {
            format!("expected \"HOST:PORT\", but found `{}`", Redacted::new(value.as_str().unwrap_or(value.type_str())))
        };
        address.map(str::to_owned).ok_or_else(invalid)
    };
    values.iter().map(parse).collect()
}

/// Returns the route with this lowercase name, or else the wildcard with the longest matching suffix.
pub(super) fn find<'a, T>(routes: &'a BTreeMap<String, T>, name: &str) -> Option<&'a T> {
    routes.get(name).or_else(|| name.match_indices('.').find_map(|(dot, _)| routes.get(&format!("*{}", &name[dot..]))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exact_name_wins_over_the_longest_wildcard() {
        let text = "[routes]\n'Web.dc1.test' = 'a:1'\n'*.dc1.test' = ['b:1', '[::1]:2']\n'*.test' = ['c:1']";
        let table: RouteTable = text.parse().unwrap();
        let first_address = |name| find(&table.0, name).map_or("", |addresses| &addresses[0]);
        let names = ["web.dc1.test", "v1.web.dc1.test", "dc1.test", "xdc1.test", "test", "web.dc1.test.org"];
        assert_eq!(names.map(first_address), ["a:1", "b:1", "c:1", "c:1", "", ""]);
        assert_eq!("[routes]".parse::<RouteTable>().unwrap(), RouteTable::default());
    }

    #[test]
    fn an_invalid_table_is_rejected_with_the_reason() {
        for (text, expected) in [
            ("", "exactly one table"),
            ("[routes]\n[route]", "exactly one table"),
            ("[routes]\n\n*.test = 'a:1'", "line 3"),
            ("[routes]\nweb.test = 'a:1'", "in quotes"),
            ("[routes]\n'web.*.test' = 'a:1'", "leading `*.`"),
            ("[routes]\n'*' = 'a:1'", "leading `*.`"),
            ("[routes]\na = 'a:1'\nA = 'a:1'", "case is ignored"),
            (&format!("[routes]\na = {:?}", ["a:1"; REMOTES_MAX + 1]), "at most 64"),
            ("[routes]\na = 8443", "HOST:PORT"),
            ("[routes]\na = ['a']", "HOST:PORT"),
            ("[routes]\na = ['a:1,b:1']", "HOST:PORT"),
            ("[routes]\na = [' a:1']", "HOST:PORT"),
            (&format!("a = {}", "[".repeat(999)), "nested"),
        ] {
            let error = text.parse::<RouteTable>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
