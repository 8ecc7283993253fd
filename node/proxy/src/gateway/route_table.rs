//! The gateway's route table: a TOML file that maps server names to addresses, or to the catalog.

use std::{collections::BTreeMap, io, path::Path, str::FromStr, sync::Arc};

use carrack_authority::text::redacted::Redacted;
use carrack_base::{address::Address, config::networks::Networks, input_file::read_text};

use super::route_file::{self, CATALOG_KEY, RouteValue};
use crate::tls::server_name::SniName;

const FILE_BYTES_MAX: usize = 4 << 20;
const ROUTES_MAX: usize = 10_000;
/// Each catalog route has its own copy of the addresses of every service that clients request from it.
const CATALOG_ROUTES_MAX: usize = 16;
/// Maximum length of a route's name in an error. Every valid name is shorter.
const QUOTED_CHARACTERS_MAX: usize = 300;
/// Maximum number of address warnings that are listed for one file.
const WARNINGS_MAX: usize = 20;
pub(super) const EXAMPLE: &str = r#""*.dc2.internal.example.org" = ["10.0.0.7:8443"]"#;
pub(super) const CATALOG_EXAMPLE: &str = r#""*.dc1.internal.example.org" = { catalog = ["10.1.0.0/16"] }"#;

/// The target of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A list of `host:port`.
    Addresses(Vec<String>),
    /// The instances, within `networks`, of the service that the SNI names. `entries` is their text in the file.
    Catalog { networks: Arc<Networks>, entries: Vec<String> },
}

impl Destination {
    fn from_addresses(route: &str, addresses: Vec<String>) -> Result<Self, RouteTableError> {
        for address in &addresses {
            if !Address::split(address).is_host_with_port() || !address.bytes().all(|byte| byte.is_ascii_graphic()) {
                let mut reason = format!("expected \"HOST:PORT\", but found `{}`", Redacted::new(address));
                if address == CATALOG_KEY || (address.contains('/') && address.parse::<Networks>().is_ok()) {
                    reason = format!("{reason}; a catalog route is a line such as {CATALOG_EXAMPLE}");
                }
                return Err(RouteTableError::for_route(route, reason));
            }
        }
        Ok(Self::Addresses(addresses))
    }

    fn from_networks(route: &str, entries: Vec<String>) -> Result<Self, RouteTableError> {
        let invalid = |reason: &str| RouteTableError::for_route(route, format!("{reason}, as in {CATALOG_EXAMPLE}"));
        if datacenter_of(&route.to_ascii_lowercase()).is_none() {
            return Err(invalid("a catalog route must be named `*.DATACENTER.internal.TRUST_DOMAIN`"));
        }
        if entries.iter().any(|entry| entry.trim().is_empty() || entry.contains(',')) {
            return Err(invalid("expected one network in each string"));
        }

        for entry in &entries {
            if let Err(error) = entry.parse::<Networks>() {
                return Err(invalid(&format!("`{}` is not a valid network: {error}", Redacted::new(entry))));
            }
        }

        let networks = entries.join(",").parse::<Networks>().map_err(|error| invalid(&error.to_string()))?;
        Ok(Self::Catalog { networks: Arc::new(networks), entries })
    }

    /// Returns the addresses that the route file lists.
    pub fn addresses(&self) -> &[String] {
        match self {
            Self::Addresses(addresses) => addresses,
            Self::Catalog { .. } => &[],
        }
    }
}

/// The destination of each route. A route's name is in lowercase, and is either a server name or `*.` with a suffix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTable(BTreeMap<String, Destination>);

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
    #[error("the file has more than {CATALOG_ROUTES_MAX} catalog routes; one route covers the whole local datacenter")]
    TooManyCatalogRoutes,
    #[error("the route `{0}` uses the catalog, which needs an agent; start the gateway with --socket")]
    NoSocket(String),
    #[error("the route `{name}` is invalid: {reason}")]
    Route { name: String, reason: String },
}

impl RouteTableError {
    pub(super) fn for_route(name: &str, reason: String) -> Self {
        Self::Route { name: name.escape_debug().take(QUOTED_CHARACTERS_MAX).collect(), reason }
    }
}

impl RouteTable {
    /// Reads the text of a route file, without parsing it.
    pub async fn read_file(path: &Path) -> Result<String, RouteTableError> {
        Ok(read_text(path, FILE_BYTES_MAX).await?.to_string())
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&String, &Destination)> {
        self.0.iter()
    }

    /// Returns the name and the networks of each catalog route.
    pub fn catalog_routes(&self) -> impl Iterator<Item = (&String, &Arc<Networks>)> {
        self.0.iter().filter_map(|(name, destination)| match destination {
            Destination::Addresses(_) => None,
            Destination::Catalog { networks, .. } => Some((name, networks)),
        })
    }

    /// Returns warnings about names and addresses that are accepted, but are probably mistakes.
    pub fn warnings(&self) -> Vec<String> {
        let mut suspicious = self.0.iter().flat_map(|(name, destination)| {
            destination.addresses().iter().filter_map(move |address| Some((name, Address::split(address).warning()?)))
        });

        let listed = suspicious.by_ref().take(WARNINGS_MAX);
        let mut warnings: Vec<_> = listed.map(|(name, warning)| format!("the route `{name}`: {warning}")).collect();
        if suspicious.next().is_some() {
            warnings.push(format!("only the first {WARNINGS_MAX} suspicious addresses are listed"));
        }

        for (name, _) in self.catalog_routes() {
            if let Some(datacenter) = datacenter_of(name).filter(|datacenter| datacenter.contains('.')) {
                warnings.push(format!(
                    "the route `{name}`: `{datacenter}` is read as a datacenter, because the `*` of a catalog route \
                     stands for SERVICE.NAMESPACE"
                ));
            }
        }
        warnings
    }

    fn insert(&mut self, name: &str, value: RouteValue) -> Result<(), RouteTableError> {
        if self.0.len() == ROUTES_MAX {
            return Err(RouteTableError::TooManyRoutes);
        }

        let destination = match value {
            RouteValue::Addresses(addresses) => Destination::from_addresses(name, addresses)?,
            RouteValue::CatalogNetworks(_) if self.catalog_routes().count() == CATALOG_ROUTES_MAX => {
                return Err(RouteTableError::TooManyCatalogRoutes);
            }
            RouteValue::CatalogNetworks(entries) => Destination::from_networks(name, entries)?,
        };

        let invalid = |reason| RouteTableError::for_route(name, reason);
        let suffix = name.strip_prefix("*.").unwrap_or(name);
        suffix.parse::<SniName>().map_err(|error| invalid(format!("{error}; a wildcard is a leading `*.`")))?;

        if self.0.insert(name.to_ascii_lowercase(), destination).is_some() {
            return Err(invalid("another route has the same name (case is ignored)".into()));
        }
        Ok(())
    }
}

impl FromStr for RouteTable {
    type Err = RouteTableError;

    fn from_str(text: &str) -> Result<Self, RouteTableError> {
        let mut table = Self::default();
        route_file::parse(text, &mut |name, value| table.insert(&name, value))?;
        Ok(table)
    }
}

/// Returns the datacenter in a lowercase name of the form `*.DATACENTER.internal.TRUST_DOMAIN`.
fn datacenter_of(route: &str) -> Option<&str> {
    route.strip_prefix("*.")?.split_once(".internal.").map(|(datacenter, _)| datacenter)
}

/// Returns the route with this lowercase name, or else the wildcard with the longest matching suffix.
pub(super) fn find<'a, T>(routes: &'a BTreeMap<String, T>, name: &str) -> Option<&'a T> {
    routes.get(name).or_else(|| name.match_indices('.').find_map(|(dot, _)| routes.get(&format!("*{}", &name[dot..]))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::REMOTES_MAX;

    #[test]
    fn the_numbers_of_routes_and_of_warnings_are_limited() {
        let lines: Vec<_> = (0..ROUTES_MAX).map(|number| format!("s{number} = '127.0.0.010:1'")).collect();
        let text = format!("[routes]\n{}", lines.join("\n"));

        let warnings = text.parse::<RouteTable>().unwrap().warnings();
        assert_eq!(warnings.len(), WARNINGS_MAX + 1);
        assert!(warnings[0].starts_with("the route `s0`") && warnings[0].contains("127.0.0.8"), "{warnings:?}");

        let too_many = format!("{text}\nextra = []").parse::<RouteTable>();
        assert!(matches!(too_many, Err(RouteTableError::TooManyRoutes)));
    }

    #[test]
    fn an_exact_name_wins_over_the_longest_wildcard() {
        let text = "[routes]\n'Web.dc1.test' = 'a:1'\n'*.dc1.test' = ['b:1', '[::1]:2']\n'*.test' = ['c:1']";
        let table: RouteTable = text.parse().unwrap();
        let first_address = |name| find(&table.0, name).map_or("", |destination| &destination.addresses()[0]);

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
            ("[routes]\n'*.internal.test' = { catalog = [] }", "must be named"),
            ("[routes]\n'web.default.dc1.internal.test' = { catalog = [] }", "must be named"),
            ("[routes]\n'*.dc1.internal.test' = { networks = [] }", "only the key `catalog`"),
            ("[routes]\n'*.dc1.internal.test' = { catalog = true }", "IP/PREFIX"),
            ("[routes]\n'*.dc1.internal.test' = { catalog = [''] }", "one network"),
            ("[routes]\n'*.dc1.internal.test' = { catalog = ['127.0.0.1/8'] }", "prefix length"),
            ("[routes]\n'*.dc1.internal.test' = { catalog = ['10.0.0.0/8', '10.1.0.7/16'] }", "`10.1.0.7/16`"),
            ("[routes]\na = 'catalog'", "{ catalog = ["),
            ("[routes]\na = ['10.1.0.0/16']", "{ catalog = ["),
            (&format!("a = {}", "[".repeat(999)), "exactly one table"),
        ] {
            let error = text.parse::<RouteTable>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
