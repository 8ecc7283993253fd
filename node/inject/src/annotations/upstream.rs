//! The entries of the annotation `connect-service-upstreams`.

use std::net::Ipv4Addr;

use carrack_authority::spiffe::Name;

use super::{UPSTREAMS, parse_port};
use crate::{
    InjectError,
    service_name::{ServiceArgument, ServiceNameTemplate, parse_sni_part},
};

pub(crate) const UPSTREAMS_MAX: usize = 64;
/// The address on which the proxy listens for each upstream. IPv6 pods also have it.
pub(crate) const UPSTREAM_HOST: Ipv4Addr = Ipv4Addr::LOCALHOST;

const QUERY_KEYWORD: &str = "prepared_query";
const PARTS_MAX: usize = 3;
const UPSTREAMS_FORM: &str = "a string of comma-separated NAME[.NAMESPACE]:PORT[:DATACENTER] or \
    prepared_query:NAME:PORT, with ports from 1 to 65535, such as \"db:5432,cache.shared:6379\", and without a DNS \
    suffix such as .svc";

pub(crate) struct Upstream {
    /// The service or query as the annotation spells it.
    pub(crate) name: String,
    /// The local port that the application connects to.
    pub(crate) port: u16,
    target: Target,
}

enum Target {
    Service(ServiceArgument),
    ServiceInDatacenter(ServiceArgument, Name),
    Query(Name),
}

impl Upstream {
    /// Parses a comma-separated list. Templates often leave whitespace and empty entries, so both are ignored.
    pub(super) fn parse_list(text: &str, template: &ServiceNameTemplate) -> Result<Vec<Self>, InjectError> {
        let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        if entries.clone().nth(UPSTREAMS_MAX).is_some() {
            return Err(InjectError::TooManyUpstreams);
        }

        let invalid = |entry| InjectError::invalid_annotation(UPSTREAMS, entry, UPSTREAMS_FORM);
        entries.map(|entry| Self::parse(entry, template).ok_or_else(|| invalid(entry))).collect()
    }

    fn parse(entry: &str, template: &ServiceNameTemplate) -> Option<Self> {
        let parts: Vec<&str> = entry.splitn(PARTS_MAX, ':').map(str::trim).collect();

        let (name, port, target) = match parts[..] {
            [QUERY_KEYWORD, name, port] => (name, port, Target::Query(Name::parse("query", name).ok()?)),
            [QUERY_KEYWORD, ..] => return None,
            [name, port] => (name, port, Target::Service(template.resolve(name)?)),
            [name, port, datacenter] => {
                (name, port, Target::ServiceInDatacenter(template.resolve(name)?, parse_sni_part(datacenter)?))
            }
            _ => return None,
        };

        Some(Self { name: name.into(), port: parse_port(port)?, target })
    }

    /// Returns the value of the proxy's `--upstream` flag.
    pub(crate) fn to_argument(&self) -> String {
        let listen = format!("{UPSTREAM_HOST}:{}", self.port);

        match &self.target {
            Target::Service(service) => format!("{}={listen}", service.as_str()),
            Target::ServiceInDatacenter(service, datacenter) => {
                format!("{}={listen}@{datacenter}/catalog", service.as_str())
            }
            Target::Query(query) => format!("query:{query}={listen}"),
        }
    }

    /// Returns the name of the upstream's environment variables, without `_HOST` or `_PORT`.
    pub(crate) fn variable_prefix(&self) -> String {
        format!("{}_CONNECT_SERVICE", self.name.to_ascii_uppercase().replace(['.', '-'], "_"))
    }
}
