//! The `--upstream` argument, which `carrack proxy` and `carrack envoy bootstrap` share.

use std::{fmt, iter, net::SocketAddr, str::FromStr};

use carrack_authority::{
    catalog::{FAILOVER_DATACENTERS_MAX, GATEWAY_SERVICE, QueryTarget},
    spiffe::{Name, SpiffeError, SpiffeUri, TrustDomain},
};
use carrack_base::address::Address;

use crate::tls::server_name::{InvalidSniName, SniName};

/// Maximum number of addresses in one list, from one DNS lookup, and tried for one connection and datacenter.
pub const REMOTES_MAX: usize = 64;
/// Maximum number of datacenters of one upstream.
const DATACENTERS_MAX: usize = 8;
const _: () = assert!(FAILOVER_DATACENTERS_MAX < DATACENTERS_MAX, "a prepared query must fit into one upstream");
/// Marks the name of a prepared query. A service name cannot contain a colon.
const QUERY_PREFIX: &str = "query:";
/// The word that replaces a list of addresses. It has no port, so it is never a valid address.
const CATALOG: &str = "catalog";
const SYNTAX_HINT: &str = "expected SERVICE=LISTEN@REMOTE[,REMOTE...], such as \
    db=127.0.0.1:5433@10.0.0.7:8443,10.0.0.8:8443, or with datacenters db=127.0.0.1:5433@dc1/10.0.0.7:8443@dc2/gateway:8443; \
    for registered instances, write db=127.0.0.1:5433 or db=127.0.0.1:5433@dc1,dc2/catalog; \
    for a prepared query, write query:NAME=127.0.0.1:5433";

/// An invalid `--upstream` argument. The message ends with the expected syntax.
#[derive(Debug, thiserror::Error)]
#[error("{reason}: {SYNTAX_HINT}")]
pub struct ParseUpstreamError {
    pub reason: UpstreamError,
}

/// The reason why a part of an upstream is invalid.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    #[error("the upstream is incomplete")]
    Incomplete,
    #[error(transparent)]
    Name(SpiffeError),
    #[error("`{id}` is the ID of a trust domain; a workload's SPIFFE ID must also have a path")]
    IdWithoutPath { id: SpiffeUri },
    #[error("`{listen}` is not an IP address with a port")]
    InvalidListenAddress { listen: String },
    #[error("an upstream can have at most {DATACENTERS_MAX} datacenters")]
    TooManyDatacenters,
    #[error("each list of addresses needs a datacenter")]
    MissingDatacenter,
    #[error("a datacenter can be combined only with a service name, not with a SPIFFE ID")]
    DatacenterWithId,
    #[error("an upstream with a SPIFFE ID needs addresses, because the catalog lists services by name")]
    CatalogWithId,
    #[error("a list can have either `{CATALOG}` or addresses, but not both")]
    CatalogWithAddresses,
    #[error("a prepared query selects its own datacenters and addresses, so remove `@` and the text after it")]
    QueryWithRemotes,
    #[error("the datacenter {name} is listed twice")]
    DuplicateDatacenter { name: Name },
    #[error(transparent)]
    Sni(InvalidSniName),
    #[error("each datacenter needs its own list of addresses, with one `sni=`")]
    AmbiguousSni,
    #[error("an address is missing")]
    EmptyAddress,
    #[error("write `@` instead of a comma before the next datacenter, `{item}`")]
    CommaBeforeDatacenter { item: String },
    #[error("`{item}` is not a host with a port")]
    InvalidAddress { item: String },
    #[error("a list can have at most {REMOTES_MAX} addresses")]
    TooManyAddresses,
    #[error("`{text}` has no address")]
    NoAddresses { text: String },
}

/// The identity that an upstream must present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpstreamTarget {
    /// A service of the proxy's own trust domain.
    Service(Name),
    /// Exactly this SPIFFE ID, verified against the bundle of its own trust domain.
    Id(SpiffeUri),
    /// The service of the prepared query with this name or ID. [`Upstream::from_query`] resolves it.
    Query(Name),
}

impl FromStr for UpstreamTarget {
    type Err = UpstreamError;

    fn from_str(text: &str) -> Result<Self, UpstreamError> {
        if let Some(query) = text.strip_prefix(QUERY_PREFIX) {
            return Name::parse("query", query).map(Self::Query).map_err(UpstreamError::Name);
        }
        if !text.contains("://") {
            return Name::parse_service("service", text).map(Self::Service).map_err(UpstreamError::Name);
        }

        let id = text.parse::<SpiffeUri>().map_err(UpstreamError::Name)?;
        if id.path().is_empty() {
            return Err(UpstreamError::IdWithoutPath { id });
        }
        Ok(Self::Id(id))
    }
}

impl fmt::Display for UpstreamTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name) => name.fmt(f),
            Self::Id(id) => id.fmt(f),
            Self::Query(name) => write!(f, "{QUERY_PREFIX}{name}"),
        }
    }
}

/// Another service that local programs reach through the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// The identity that the upstream must present.
    pub target: UpstreamTarget,
    /// The address that local programs connect to.
    pub listen: SocketAddr,
    /// One group without a datacenter, or one for each datacenter in the order of failover. A prepared query has none.
    pub groups: Vec<RemoteGroup>,
}

/// The addresses at which an upstream is reached in one datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteGroup {
    /// The datacenter in the upstream's SPIFFE ID. `None` accepts any datacenter at listed addresses, and only the
    /// proxy's own at addresses from the catalog.
    pub datacenter: Option<Name>,
    pub remotes: Remotes,
    /// The SNI that replaces the default.
    pub sni: Option<SniName>,
}

/// The source of a group's addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remotes {
    /// The distinct `host:port` addresses of instances or gateways: at least one, and at most [`REMOTES_MAX`].
    Listed(Vec<String>),
    /// The registered instances in the proxy's own datacenter, or the registered local gateways for any other.
    Catalog,
}

impl Remotes {
    /// Returns the addresses that the argument lists.
    pub fn listed(&self) -> &[String] {
        match self {
            Self::Listed(addresses) => addresses,
            Self::Catalog => &[],
        }
    }
}

/// The default SNI of an upstream is invalid.
#[derive(Debug, thiserror::Error)]
#[error(
    "the upstream {service} has no SNI for the datacenter {datacenter}, because {reason}; add `,sni=NAME` to that \
     datacenter's addresses, and route NAME in the gateways"
)]
pub struct SniRequired {
    service: Name,
    pub(crate) datacenter: Name,
    pub(crate) reason: InvalidSniName,
}

impl Upstream {
    /// Returns the equivalent of `SERVICE=LISTEN@LOCAL,FAILOVER.../catalog`, with each datacenter once. The caller must
    /// apply [`QueryTarget::only_passing`].
    pub fn from_query(query: &QueryTarget, listen: SocketAddr, local_datacenter: &Name) -> Self {
        let mut groups = Vec::new();
        for datacenter in iter::once(local_datacenter).chain(&query.failover) {
            let group = RemoteGroup { datacenter: Some(datacenter.clone()), remotes: Remotes::Catalog, sni: None };
            if !groups.contains(&group) {
                groups.push(group);
            }
        }

        Self { target: UpstreamTarget::Service(query.service.clone()), listen, groups }
    }

    pub fn uses_catalog(&self) -> bool {
        self.groups.iter().any(|group| group.remotes == Remotes::Catalog)
    }

    /// Returns the service in the local catalog whose endpoints are a group's addresses.
    pub fn catalog_service(&self, group: &RemoteGroup, local_datacenter: &Name) -> Option<Name> {
        let (UpstreamTarget::Service(service), Remotes::Catalog) = (&self.target, &group.remotes) else { return None };

        if group.is_local_catalog(local_datacenter) {
            Some(service.clone())
        } else {
            Some(Name::parse("service", GATEWAY_SERVICE).expect("the gateways' service name is invalid"))
        }
    }

    /// Returns the SNI for a group. The default has Consul's format, and is used only with a datacenter.
    pub fn sni(&self, group: &RemoteGroup, trust_domain: &TrustDomain) -> Result<Option<SniName>, SniRequired> {
        self.sni_below(group, &format!("internal.{trust_domain}"))
    }

    /// Checks the part of each SNI that does not depend on the trust domain.
    pub fn check_sni(&self) -> Result<(), SniRequired> {
        self.groups.iter().try_for_each(|group| self.sni_below(group, "internal").map(drop))
    }

    fn sni_below(&self, group: &RemoteGroup, suffix: &str) -> Result<Option<SniName>, SniRequired> {
        let (UpstreamTarget::Service(service), Some(datacenter), None) = (&self.target, &group.datacenter, &group.sni)
        else {
            return Ok(group.sni.clone());
        };

        let name = format!("{}.{}.{datacenter}.{suffix}", service.local(), service.namespace()).parse();
        name.map(Some).map_err(|reason| SniRequired {
            service: service.clone(),
            datacenter: datacenter.clone(),
            reason,
        })
    }

    fn parse(text: &str) -> Result<Self, UpstreamError> {
        let (target, addresses) = text.split_once('=').ok_or(UpstreamError::Incomplete)?;
        let (listen, lists) = addresses.split_once('@').unwrap_or((addresses, CATALOG));
        let listen = listen.parse().map_err(|_| UpstreamError::InvalidListenAddress { listen: listen.into() })?;
        let target = target.parse()?;

        let groups = match target {
            UpstreamTarget::Query(_) if addresses.contains('@') => return Err(UpstreamError::QueryWithRemotes),
            UpstreamTarget::Query(_) => Vec::new(),
            _ => lists.split('@').map(RemoteGroup::parse).collect::<Result<Vec<_>, _>>()?.concat(),
        };

        if groups.len() > DATACENTERS_MAX {
            return Err(UpstreamError::TooManyDatacenters);
        }
        for (index, group) in groups.iter().enumerate() {
            match (&group.datacenter, &target) {
                (None, _) if groups.len() > 1 => return Err(UpstreamError::MissingDatacenter),
                (Some(_), UpstreamTarget::Id(_)) => {
                    return Err(UpstreamError::DatacenterWithId);
                }
                (None, UpstreamTarget::Id(_)) if group.remotes == Remotes::Catalog => {
                    return Err(UpstreamError::CatalogWithId);
                }
                (Some(name), _) if groups[..index].iter().any(|earlier| earlier.datacenter == group.datacenter) => {
                    return Err(UpstreamError::DuplicateDatacenter { name: name.clone() });
                }
                _ => {}
            }
        }

        Ok(Self { target, listen, groups })
    }
}

impl RemoteGroup {
    /// Returns whether the group connects directly to the registered instances of the local datacenter.
    pub fn is_local_catalog(&self, local_datacenter: &Name) -> bool {
        self.remotes == Remotes::Catalog && self.datacenter.as_ref().is_none_or(|name| name == local_datacenter)
    }

    /// Parses `[DATACENTER[,DATACENTER...]/]REMOTES[,sni=NAME]` into one group per datacenter. `REMOTES` is
    /// `HOST:PORT[,HOST:PORT...]` or `catalog`.
    fn parse(text: &str) -> Result<Vec<Self>, UpstreamError> {
        let (datacenters, list) = match text.split_once('/') {
            Some((datacenters, list)) if !datacenters.contains(':') => (Some(datacenters), list),
            _ => (None, text),
        };

        let is_remote = |text: &str| text == CATALOG || Address::split(text).is_host_with_port();
        let mut addresses = Vec::<String>::new();
        let mut has_catalog = false;
        let mut sni = None;

        for item in list.split(',').map(str::trim) {
            if let Some(name) = item.strip_prefix("sni=") {
                let name = name.parse().map_err(UpstreamError::Sni)?;
                if sni.replace(name).is_some() || datacenters.is_some_and(|names| names.contains(',')) {
                    return Err(UpstreamError::AmbiguousSni);
                }
            } else if item == CATALOG {
                has_catalog = true;
            } else if item.is_empty() {
                return Err(UpstreamError::EmptyAddress);
            } else if item.split_once('/').is_some_and(|(name, address)| !name.contains(':') && is_remote(address)) {
                return Err(UpstreamError::CommaBeforeDatacenter { item: item.into() });
            } else if !is_remote(item) {
                return Err(UpstreamError::InvalidAddress { item: item.into() });
            } else if !addresses.iter().any(|known| known == item) {
                addresses.push(item.into());
            }
            if addresses.len() > REMOTES_MAX {
                return Err(UpstreamError::TooManyAddresses);
            }
        }

        let remotes = match (has_catalog, addresses.is_empty()) {
            (true, true) => Remotes::Catalog,
            (true, false) => return Err(UpstreamError::CatalogWithAddresses),
            (false, true) => return Err(UpstreamError::NoAddresses { text: text.into() }),
            (false, false) => Remotes::Listed(addresses),
        };
        let group = Self { datacenter: None, remotes, sni };

        let Some(datacenters) = datacenters else { return Ok(vec![group]) };
        let in_datacenter = |name: &str| {
            let datacenter = Name::parse("datacenter", name.trim()).map_err(UpstreamError::Name)?;
            Ok(Self { datacenter: Some(datacenter), ..group.clone() })
        };
        datacenters.split(',').map(in_datacenter).collect()
    }
}

impl FromStr for Upstream {
    type Err = ParseUpstreamError;

    fn from_str(text: &str) -> Result<Self, ParseUpstreamError> {
        Self::parse(text).map_err(|reason| ParseUpstreamError { reason })
    }
}

impl fmt::Display for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.target, self.listen)?;
        if let [RemoteGroup { datacenter: None, remotes: Remotes::Catalog, sni: None }] = self.groups[..] {
            return Ok(());
        }

        for group in &self.groups {
            f.write_str("@")?;
            group.datacenter.iter().try_for_each(|datacenter| write!(f, "{datacenter}/"))?;
            match &group.remotes {
                Remotes::Listed(addresses) => f.write_str(&addresses.join(","))?,
                Remotes::Catalog => f.write_str(CATALOG)?,
            }
            group.sni.iter().try_for_each(|sni| write!(f, ",sni={sni}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upstream_has_a_name_or_an_id_and_one_or_more_addresses() {
        for text in [
            "db=127.0.0.1:5433@10.0.0.7:8443",
            "team-a/db=[::1]:5433@db.example.org:8443,[fd00::7]:8443",
            "spiffe://partner.test/Billing/v1=127.0.0.1:5433@10.0.0.7:8443",
            "spiffe://partner.test/db=127.0.0.1:5433@gateway:8443,sni=db.partner.test",
            "db=127.0.0.1:5433@dc1/[fd00::7]:8443,b:1@dc2/gateway:8443,sni=db.test",
        ] {
            let upstream = text.parse::<Upstream>().unwrap();
            assert_eq!(upstream.to_string(), text);
            assert_eq!(matches!(upstream.target, UpstreamTarget::Id(_)), text.starts_with("spiffe://"));
        }

        assert_eq!(
            "db=127.0.0.1:1@a:1, b:1,a:1".parse::<Upstream>().unwrap().groups[0].remotes.listed(),
            ["a:1", "b:1"]
        );
    }

    #[test]
    fn catalog_is_a_keyword_only_in_place_of_the_addresses() {
        for (text, uses_catalog) in [
            ("db=127.0.0.1:1", true),
            ("db=127.0.0.1:1@dc1/catalog@dc2/gateway:1@dc3/catalog,sni=db.test", true),
            ("db=127.0.0.1:1@catalog:1", false),
            ("catalog=127.0.0.1:1@catalog/a:1,sni=catalog.test", false),
        ] {
            let upstream = text.parse::<Upstream>().unwrap();
            assert_eq!(upstream.to_string(), text);
            assert_eq!(upstream.uses_catalog(), uses_catalog, "{text}");
        }

        let upstream = "db=127.0.0.1:1@dc1,dc2/catalog".parse::<Upstream>().unwrap();
        assert_eq!(upstream.to_string(), "db=127.0.0.1:1@dc1/catalog@dc2/catalog");
    }

    #[test]
    fn a_query_resolves_to_the_local_datacenter_and_then_each_other_one_once() {
        let name = |text| Name::parse("name", text).unwrap();
        let upstream: Upstream = "query:nearest=127.0.0.1:1".parse().unwrap();
        assert_eq!(upstream.target, UpstreamTarget::Query(name("nearest")));
        assert_eq!(upstream.to_string(), "query:nearest=127.0.0.1:1");

        let failover = ["dc3", "dc1", "dc2", "dc3"].map(name).into();
        let query = QueryTarget { service: name("db"), only_passing: false, connect: false, failover };
        let resolved = Upstream::from_query(&query, upstream.listen, &name("dc1"));
        assert_eq!(resolved, "db=127.0.0.1:1@dc1,dc3,dc2/catalog".parse().unwrap());
    }

    #[test]
    fn an_invalid_upstream_is_rejected_with_the_syntax() {
        for bad in [
            "db",
            "query:=127.0.0.1:1",
            "query:team-a/db=127.0.0.1:1",
            "query:db=127.0.0.1:1@dc2/catalog",
            "db=5433@10.0.0.7:8443",
            "db=127.0.0.1:5433@",
            "db=127.0.0.1:1@catalog,a:1",
            "db=127.0.0.1:1@dc1/catalog,dc2/catalog",
            "spiffe://partner.test/db=127.0.0.1:1",
            "db=127.0.0.1:5433@host",
            "db=127.0.0.1:5433@a,b:1",
            "db=127.0.0.1:5433@a:1,",
            "=127.0.0.1:1@a:1",
            "spiffe://partner.test=127.0.0.1:1@a:1",
            "spiffe://partner.test/*=127.0.0.1:1@a:1",
            "https://partner.test/db=127.0.0.1:1@a:1",
            "db=127.0.0.1:1@http://a:1",
            "db=127.0.0.1:1@/a:1",
            "db=127.0.0.1:1@dc2:a:1",
            "db=127.0.0.1:1@dc1/",
            "db=127.0.0.1:1@dc1/sni=a.test",
            "db=127.0.0.1:1@dc1/a:1,dc2/b:1",
            "db=127.0.0.1:1@a:1@dc2/b:1",
            "db=127.0.0.1:1@dc1/a:1@dc1/b:1",
            "db=127.0.0.1:1@dc1,dc2/a:1,sni=a.test",
            "db=127.0.0.1:1@dc1/a:1,sni=a.test,sni=b.test",
            "db=127.0.0.1:1@dc1/a:1,sni=10.0.0.1",
            "db=127.0.0.1:1@a,b,c,d,e,f,g,h,i/a:1",
            "spiffe://partner.test/db=127.0.0.1:1@dc1/a:1",
        ] {
            assert!(bad.parse::<Upstream>().unwrap_err().to_string().contains("SERVICE=LISTEN@REMOTE"), "{bad}");
        }

        let with_addresses = |count: usize| {
            let remotes: Vec<String> = (1..=count).map(|port| format!("a:{port}")).collect();
            format!("db=127.0.0.1:1@{}", remotes.join(",")).parse::<Upstream>()
        };
        assert_eq!(with_addresses(REMOTES_MAX).unwrap().groups[0].remotes.listed().len(), REMOTES_MAX);
        assert!(with_addresses(REMOTES_MAX + 1).unwrap_err().to_string().contains("at most"));
    }

    #[test]
    fn an_upstream_with_a_datacenter_sends_consuls_sni_or_the_configured_one() {
        let names = |text: &str, trust_domain: &str| {
            let upstream = text.parse::<Upstream>().unwrap();
            let trust_domain = trust_domain.parse().unwrap();
            let names = upstream.groups.iter().map(|group| upstream.sni(group, &trust_domain));
            names
                .map(|name| Ok(name?.map_or_else(String::new, |sni| sni.to_string())))
                .collect::<Result<Vec<_>, SniRequired>>()
        };

        assert_eq!(names("db=127.0.0.1:1@a:1", "x.test").unwrap(), [""]);
        let expected = ["my_db.shop.dc2.internal.x.test", "my_db.shop.dc3.internal.x.test", "other.test"];
        assert_eq!(names("shop/my_db=127.0.0.1:1@dc2,dc3/a:1@dc4/a:1,sni=other.test", "x.test").unwrap(), expected);

        for (service, trust_domain) in [("-db", "x.test"), (&"a".repeat(64), "x.test"), ("db", "x.1"), ("db", "x.")] {
            let error = names(&format!("{service}=127.0.0.1:1@dc2/a:1"), trust_domain).unwrap_err();
            assert!(error.to_string().contains("sni=NAME"), "{error}");
            assert_eq!(names(&format!("{service}=127.0.0.1:1@dc2/a:1,sni=b.test"), trust_domain).unwrap(), ["b.test"]);
        }
    }
}
