//! Converts the service catalog's instances, endpoints and queries. The receiver of an instance must also validate it.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use carrack_authority::{
    catalog::{
        Check, CheckKind, CheckStatus, Definition, Endpoint, EndpointHealth, EndpointSelector,
        FAILOVER_DATACENTERS_MAX, Instance, InstanceFilter, InstanceKey, InstanceKind, ProxyTarget, PublishedEndpoints,
        QueryTarget, ResolvedQuery,
    },
    spiffe::Name,
};
use prost::Message;

use super::wan::{MalformedMessage, malformed_field, name_from_wire, service_from_wire};
use crate::{agent, catalog};

/// Implements `From` in both directions between an enum and the protobuf enum with the same name and variants.
macro_rules! convert_enum {
    ($name:ident: $($variant:ident),+) => {
        impl From<$name> for catalog::$name {
            fn from(value: $name) -> Self {
                match value {
                    $($name::$variant => Self::$variant,)+
                }
            }
        }

        impl From<catalog::$name> for $name {
            fn from(value: catalog::$name) -> Self {
                match value {
                    $(catalog::$name::$variant => Self::$variant,)+
                }
            }
        }
    };
}

convert_enum!(CheckStatus: Passing, Warning, Critical);
convert_enum!(EndpointHealth: Passing, Warning, Unconfirmed, Critical);

/// A gRPC check is sent as an HTTP check with `Check.is_grpc`.
impl From<CheckKind> for catalog::CheckKind {
    fn from(kind: CheckKind) -> Self {
        match kind {
            CheckKind::Ttl => Self::Ttl,
            CheckKind::Tcp => Self::Tcp,
            CheckKind::Http | CheckKind::Grpc => Self::Http,
            CheckKind::Alias => Self::Alias,
            CheckKind::Maintenance => Self::Maintenance,
        }
    }
}

impl From<catalog::CheckKind> for CheckKind {
    fn from(kind: catalog::CheckKind) -> Self {
        match kind {
            catalog::CheckKind::Ttl => Self::Ttl,
            catalog::CheckKind::Tcp => Self::Tcp,
            catalog::CheckKind::Http => Self::Http,
            catalog::CheckKind::Alias => Self::Alias,
            catalog::CheckKind::Maintenance => Self::Maintenance,
        }
    }
}

pub fn instance_to_wire(instance: &Instance) -> catalog::Instance {
    let definition = &instance.definition;
    let (kind, target) = match &definition.kind {
        InstanceKind::Plain => (catalog::InstanceKind::Plain, None),
        InstanceKind::Native => (catalog::InstanceKind::Native, None),
        InstanceKind::Proxy(target) => (catalog::InstanceKind::Proxy, Some(target)),
        InstanceKind::Gateway => (catalog::InstanceKind::Gateway, None),
    };

    catalog::Instance {
        id: definition.id.to_string(),
        service: definition.service.to_string(),
        kind: kind.into(),
        address: definition.address.clone(),
        port: definition.port.into(),
        tags: definition.tags.clone(),
        meta: definition.meta.iter().cloned().collect(),
        destination_service: target.map(|target| target.service.to_string()).unwrap_or_default(),
        destination_instance: target.and_then(|target| target.instance.as_deref()).map(str::to_owned),
        checks: instance.checks.iter().map(check_to_wire).collect(),
    }
}

pub fn instance_from_wire(instance: catalog::Instance) -> Result<Instance, MalformedMessage> {
    let kind = match enum_from_wire("kind of an instance", instance.kind)? {
        catalog::InstanceKind::Plain => InstanceKind::Plain,
        catalog::InstanceKind::Native => InstanceKind::Native,
        catalog::InstanceKind::Proxy => InstanceKind::Proxy(ProxyTarget {
            service: service_from_wire("destination service", &instance.destination_service)?,
            instance: instance.destination_instance.map(Into::into),
        }),
        catalog::InstanceKind::Gateway => InstanceKind::Gateway,
    };

    let definition = Definition {
        id: instance.id.into(),
        service: service_from_wire("service", &instance.service)?,
        kind,
        address: instance.address,
        port: port_from_wire(instance.port)?,
        tags: instance.tags,
        meta: instance.meta.into_iter().collect(),
    };

    let checks = instance.checks.into_iter().map(check_from_wire).collect::<Result<_, _>>()?;
    Ok(Instance { definition, checks })
}

/// Encodes the `instance` field of [`agent::ReportedInstance`].
pub fn encode_instance(instance: &Instance) -> Bytes {
    instance_to_wire(instance).encode_to_vec().into()
}

pub fn decode_instance(bytes: &[u8]) -> Result<Instance, MalformedMessage> {
    instance_from_wire(catalog::Instance::decode(bytes).map_err(|error| malformed_field("instance", error))?)
}

pub fn key_to_wire(key: &InstanceKey) -> agent::InstanceKey {
    agent::InstanceKey { namespace: key.namespace.to_string(), id: key.id.to_string() }
}

pub fn key_from_wire(key: &agent::InstanceKey) -> Result<InstanceKey, MalformedMessage> {
    let namespace = Name::parse_namespace(&key.namespace).map_err(|error| malformed_field("namespace", error))?;
    Ok(InstanceKey { namespace, id: key.id.as_str().into() })
}

pub fn endpoints_to_wire(endpoints: &[Endpoint]) -> catalog::Endpoints {
    catalog::Endpoints { endpoints: endpoints.iter().map(endpoint_to_wire).collect(), is_withdrawn: false }
}

pub fn published_endpoints_to_wire(published: &PublishedEndpoints) -> catalog::Endpoints {
    catalog::Endpoints { is_withdrawn: published.is_withdrawn, ..endpoints_to_wire(&published.endpoints) }
}

pub fn endpoints_from_wire(message: &catalog::Endpoints) -> Result<PublishedEndpoints, MalformedMessage> {
    let endpoints = message.endpoints.iter().map(endpoint_from_wire).collect::<Result<_, _>>()?;
    Ok(PublishedEndpoints { endpoints, is_withdrawn: message.is_withdrawn })
}

/// Encodes the `endpoints` field of [`agent::FollowResponse`].
pub fn encode_endpoints(published: &PublishedEndpoints) -> Bytes {
    published_endpoints_to_wire(published).encode_to_vec().into()
}

pub fn decode_endpoints(bytes: &[u8]) -> Result<PublishedEndpoints, MalformedMessage> {
    let message = catalog::Endpoints::decode(bytes).map_err(|error| malformed_field("list of endpoints", error))?;
    endpoints_from_wire(&message)
}

/// Converts a prepared query's target. `None` means that the query does not exist.
pub fn query_to_wire(query: Option<&ResolvedQuery>) -> catalog::QueryState {
    let Some(ResolvedQuery { target, filter }) = query else { return catalog::QueryState::default() };
    let target = Some(catalog::QueryTarget {
        service: target.service.to_string(),
        only_passing: target.only_passing,
        connect: target.connect,
        failover: target.failover.iter().map(Name::to_string).collect(),
    });

    if filter.is_empty() {
        return catalog::QueryState { target, filtered: None };
    }
    let filtered = catalog::FilteredTarget { target, filter: Some(filter_to_wire(filter)) };
    catalog::QueryState { target: None, filtered: Some(filtered) }
}

pub fn query_from_wire(message: &catalog::QueryState) -> Result<Option<ResolvedQuery>, MalformedMessage> {
    let (target, filter) = match &message.filtered {
        Some(filtered) => (&filtered.target, filter_from_wire(filtered.filter.as_ref())?),
        None => (&message.target, InstanceFilter::default()),
    };

    let Some(target) = target else { return Ok(None) };
    if target.failover.len() > FAILOVER_DATACENTERS_MAX {
        let reason = format!("it has more than {FAILOVER_DATACENTERS_MAX} failover datacenters");
        return Err(malformed_field("prepared query", reason));
    }

    let failover = target.failover.iter().map(|datacenter| name_from_wire("failover datacenter", datacenter));
    let target = QueryTarget {
        service: service_from_wire("service", &target.service)?,
        only_passing: target.only_passing,
        connect: target.connect,
        failover: failover.collect::<Result<_, _>>()?,
    };
    Ok(Some(ResolvedQuery { target, filter }))
}

/// Encodes the `query` field of [`agent::FollowResponse`].
pub fn encode_query(query: Option<&ResolvedQuery>) -> Bytes {
    query_to_wire(query).encode_to_vec().into()
}

pub fn decode_query(bytes: &[u8]) -> Result<Option<ResolvedQuery>, MalformedMessage> {
    query_from_wire(&catalog::QueryState::decode(bytes).map_err(|error| malformed_field("prepared query", error))?)
}

pub fn selector_to_wire(selector: &EndpointSelector) -> catalog::EndpointSelector {
    catalog::EndpointSelector { service: selector.service.to_string(), filter: Some(filter_to_wire(&selector.filter)) }
}

pub fn selector_from_wire(selector: &catalog::EndpointSelector) -> Result<EndpointSelector, MalformedMessage> {
    let service = service_from_wire("service", &selector.service)?;
    Ok(EndpointSelector { service, filter: filter_from_wire(selector.filter.as_ref())? })
}

/// Encodes the `selected_endpoints` field of [`agent::Subscribe`].
pub fn encode_selector(selector: &EndpointSelector) -> Bytes {
    selector_to_wire(selector).encode_to_vec().into()
}

pub fn decode_selector(bytes: &[u8]) -> Result<EndpointSelector, MalformedMessage> {
    selector_from_wire(&catalog::EndpointSelector::decode(bytes).map_err(|error| malformed_field("filter", error))?)
}

fn filter_to_wire(filter: &InstanceFilter) -> catalog::InstanceFilter {
    catalog::InstanceFilter { tags: filter.tags.clone(), meta: filter.meta.iter().cloned().collect() }
}

fn filter_from_wire(filter: Option<&catalog::InstanceFilter>) -> Result<InstanceFilter, MalformedMessage> {
    let catalog::InstanceFilter { tags, meta } =
        filter.cloned().ok_or_else(|| malformed_field("filter", "it is missing"))?;
    let filter = InstanceFilter { tags, meta: meta.into_iter().collect() };

    filter.check_size().map_err(|error| malformed_field("filter", error))?;
    Ok(filter)
}

pub fn encode_pod_state(state: &catalog::PodState) -> Bytes {
    state.encode_to_vec().into()
}

pub fn decode_pod_state(bytes: &[u8]) -> Result<catalog::PodState, MalformedMessage> {
    catalog::PodState::decode(bytes).map_err(|error| malformed_field("state of a pod", error))
}

fn check_to_wire(check: &Check) -> catalog::Check {
    catalog::Check {
        id: check.id.clone(),
        name: check.name.clone(),
        kind: catalog::CheckKind::from(check.kind).into(),
        status: catalog::CheckStatus::from(check.status).into(),
        is_grpc: check.kind == CheckKind::Grpc,
    }
}

fn check_from_wire(check: catalog::Check) -> Result<Check, MalformedMessage> {
    let kind: catalog::CheckKind = enum_from_wire("kind of a check", check.kind)?;
    let status: catalog::CheckStatus = enum_from_wire("status of a check", check.status)?;

    let kind = if check.is_grpc { CheckKind::Grpc } else { kind.into() };
    Ok(Check { id: check.id, name: check.name, kind, status: status.into() })
}

fn endpoint_to_wire(endpoint: &Endpoint) -> catalog::Endpoint {
    let ip = ip_to_wire(endpoint.address.ip());

    let health = catalog::EndpointHealth::from(endpoint.health);
    catalog::Endpoint { ip, port: endpoint.address.port().into(), health: health.into() }
}

fn endpoint_from_wire(endpoint: &catalog::Endpoint) -> Result<Endpoint, MalformedMessage> {
    let address = SocketAddr::new(ip_from_wire(&endpoint.ip)?, port_from_wire(endpoint.port)?);
    let health: catalog::EndpointHealth = enum_from_wire("health of an endpoint", endpoint.health)?;
    Ok(Endpoint { address, health: health.into() })
}

pub fn ip_to_wire(address: IpAddr) -> Bytes {
    match address {
        IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
        IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
    }
}

pub fn ip_from_wire(octets: &[u8]) -> Result<IpAddr, MalformedMessage> {
    <[u8; 4]>::try_from(octets)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from))
        .map_err(|_| malformed_field("IP address", format!("expected 4 or 16 bytes, but got {}", octets.len())))
}

fn port_from_wire(port: u32) -> Result<u16, MalformedMessage> {
    u16::try_from(port).map_err(|_| malformed_field("port", format!("{port} is greater than {}", u16::MAX)))
}

fn enum_from_wire<T: TryFrom<i32>>(what: &'static str, value: i32) -> Result<T, MalformedMessage> {
    T::try_from(value).map_err(|_| malformed_field(what, format!("unknown value {value}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sidecar() -> Instance {
        let service = |name| Name::parse_service("service", name).unwrap();
        let definition = Definition {
            id: "web-1-sidecar-proxy".into(),
            service: service("shop/web-sidecar-proxy"),
            kind: InstanceKind::Proxy(ProxyTarget { service: service("shop/web"), instance: Some("web-1".into()) }),
            address: Some("192.0.2.1".into()),
            port: 21000,
            tags: vec!["v2".into(), "canary".into()],
            meta: vec![("rack".into(), "7".into()), ("zone".into(), "a".into())],
        };

        let check = Check { id: "tcp".into(), name: "Port".into(), kind: CheckKind::Tcp, status: CheckStatus::Warning };
        Instance { definition, checks: vec![check] }
    }

    #[test]
    fn instances_and_endpoints_round_trip() {
        assert_eq!(decode_instance(&encode_instance(&sidecar())).unwrap(), sidecar());

        let endpoints = vec![
            Endpoint { address: "192.0.2.1:443".parse().unwrap(), health: EndpointHealth::Passing },
            Endpoint { address: "[2001:db8::1]:65535".parse().unwrap(), health: EndpointHealth::Critical },
        ];
        for published in [endpoints.into(), PublishedEndpoints { is_withdrawn: true, ..Default::default() }] {
            assert_eq!(decode_endpoints(&encode_endpoints(&published)).unwrap(), published);
        }
    }

    #[test]
    fn queries_round_trip_up_to_the_failover_limit() {
        let target = |datacenters| {
            ResolvedQuery::from(QueryTarget {
                service: Name::parse_service("service", "shop/web").unwrap(),
                only_passing: true,
                connect: false,
                failover: (0..datacenters).map(|number| Name::parse("name", &format!("dc{number}")).unwrap()).collect(),
            })
        };

        for query in [None, Some(target(0)), Some(target(FAILOVER_DATACENTERS_MAX))] {
            assert_eq!(decode_query(&encode_query(query.as_ref())).unwrap(), query);
        }
        assert!(decode_query(&encode_query(Some(&target(FAILOVER_DATACENTERS_MAX + 1)))).is_err());

        let filter = InstanceFilter { tags: vec!["!canary".into()], meta: vec![("zone".into(), "a".into())] };
        let filtered = ResolvedQuery { filter, ..target(1) };
        assert_eq!(query_to_wire(Some(&filtered)).target, None);
        assert_eq!(decode_query(&encode_query(Some(&filtered))).unwrap(), Some(filtered));
    }

    #[test]
    fn malformed_fields_are_rejected_by_name() {
        let valid = instance_to_wire(&sidecar());
        let rejected_field = |instance| instance_from_wire(instance).unwrap_err().what;

        assert_eq!(rejected_field(catalog::Instance { port: 65_536, ..valid.clone() }), "port");
        assert_eq!(rejected_field(catalog::Instance { kind: 9, ..valid }), "kind of an instance");
        assert_eq!(ip_from_wire(&[0; 5]).unwrap_err().what, "IP address");
    }
}
