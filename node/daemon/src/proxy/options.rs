//! The `--upstream` argument, which `carrack proxy` and `carrack envoy bootstrap` share.

use std::{fmt, net::SocketAddr, str::FromStr};

use carrack_authority::spiffe::{Name, SpiffeUri};

/// Maximum number of addresses in one `--upstream` argument, from one DNS lookup, and tried for one connection.
pub const REMOTES_MAX: usize = 64;
const SYNTAX_HINT: &str =
    "expected SERVICE=LISTEN@REMOTE[,REMOTE...], such as db=127.0.0.1:5433@10.0.0.7:8443,10.0.0.8:8443";

/// The identity that an upstream must present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpstreamTarget {
    /// A service of the proxy's own trust domain, in any datacenter.
    Service(Name),
    /// Exactly this SPIFFE ID, verified against the bundle of its own trust domain.
    Id(SpiffeUri),
}

impl FromStr for UpstreamTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains("://") {
            return Name::parse_service("service", text).map(Self::Service).map_err(|error| error.to_string());
        }
        let id = text.parse::<SpiffeUri>().map_err(|error| error.to_string())?;
        if id.path().is_empty() {
            return Err(format!("`{id}` is the ID of a trust domain; a workload's SPIFFE ID must also have a path"));
        }
        Ok(Self::Id(id))
    }
}

impl fmt::Display for UpstreamTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name) => name.fmt(f),
            Self::Id(id) => id.fmt(f),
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
    /// The distinct `host:port` addresses of the upstream's instances: at least one, and at most [`REMOTES_MAX`].
    pub remotes: Vec<String>,
}

impl FromStr for Upstream {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').and_then(|(target, rest)| Some((target, rest.split_once('@')?)));
        let (target, (listen, list)) = parts.ok_or(SYNTAX_HINT)?;
        let listen =
            listen.parse().map_err(|_| format!("`{listen}` is not an IP address with a port: {SYNTAX_HINT}"))?;
        let mut remotes: Vec<String> = Vec::new();
        for remote in list.split(',').map(str::trim) {
            if !has_port(remote) {
                return Err(format!("`{remote}` is not a host with a port: {SYNTAX_HINT}"));
            }
            if !remotes.iter().any(|known| known == remote) {
                remotes.push(remote.into());
            }
            if remotes.len() > REMOTES_MAX {
                return Err(format!("an upstream can have at most {REMOTES_MAX} addresses"));
            }
        }
        let target = target.parse().map_err(|error| format!("{error}: {SYNTAX_HINT}"))?;
        Ok(Self { target, listen, remotes })
    }
}

impl fmt::Display for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}@{}", self.target, self.listen, self.remotes.join(","))
    }
}

/// Returns whether `address` is a single host name or IP address with a port.
pub fn has_port(address: &str) -> bool {
    // Reject a trailing colon (an IPv6 address without a port), a slash (a URL) and a comma (a list).
    let is_host = |host: &str| !host.is_empty() && !host.ends_with(':') && !host.contains(['/', ',', '@']);
    let parts = address.rsplit_once(':').filter(|(host, _)| is_host(host));
    parts.is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0))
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
        ] {
            let upstream = text.parse::<Upstream>().unwrap();
            assert_eq!(upstream.to_string(), text);
            assert_eq!(matches!(upstream.target, UpstreamTarget::Id(_)), text.starts_with("spiffe://"));
        }
        assert_eq!("db=127.0.0.1:1@a:1, b:1,a:1".parse::<Upstream>().unwrap().remotes, ["a:1", "b:1"]);
    }

    #[test]
    fn an_invalid_upstream_is_rejected_with_the_syntax() {
        for bad in [
            "db",
            "db=5433@10.0.0.7:8443",
            "db=127.0.0.1:5433",
            "db=127.0.0.1:5433@host",
            "db=127.0.0.1:5433@a,b:1",
            "db=127.0.0.1:5433@a:1,",
            "=127.0.0.1:1@a:1",
            "spiffe://partner.test=127.0.0.1:1@a:1",
            "spiffe://partner.test/*=127.0.0.1:1@a:1",
            "https://partner.test/db=127.0.0.1:1@a:1",
        ] {
            assert!(bad.parse::<Upstream>().unwrap_err().contains("SERVICE=LISTEN@REMOTE"), "{bad}");
        }
        let with = |count: usize| {
            let remotes: Vec<String> = (1..=count).map(|port| format!("a:{port}")).collect();
            format!("db=127.0.0.1:1@{}", remotes.join(",")).parse::<Upstream>()
        };
        assert_eq!(with(REMOTES_MAX).unwrap().remotes.len(), REMOTES_MAX);
        assert!(with(REMOTES_MAX + 1).unwrap_err().contains("at most"));
    }

    #[test]
    fn an_address_is_one_host_with_a_port() {
        for (address, expected) in [
            ("localhost:8080", true),
            ("[::1]:8080", true),
            ("localhost", false),
            ("localhost:0", false),
            ("fe80::1", false),
            ("http://localhost:8080", false),
            ("a:1,b:1", false),
        ] {
            assert_eq!(has_port(address), expected, "{address}");
        }
    }
}
