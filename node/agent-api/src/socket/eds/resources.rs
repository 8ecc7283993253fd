//! The names of EDS resources, and their encoding as Envoy's `ClusterLoadAssignment`.

use std::{fmt, str::FromStr, sync::Arc};

use carrack_authority::{
    catalog::{Endpoint, EndpointHealth, GATEWAY_SERVICE},
    spiffe::{Name, SpiffeError},
};
use carrack_proto::envoy_endpoints::{
    self, Address, ClusterLoadAssignment, HealthStatus, LbEndpoint, LocalityLbEndpoints, Policy, SocketAddress,
    UInt32Value,
};

/// A cluster or a priority counts as fully healthy while its healthy share times this percentage reaches 100 %. With
/// Envoy's default of 140, the loss of one of two gateways would send some connections to the next datacenter.
pub const OVERPROVISIONING_PERCENT: u32 = 100_000;

const ONLY_PASSING_SUFFIX: &str = "?passing";

const CONFIRMED_PRIORITY: u32 = 0;
const UNCONFIRMED_PRIORITY: u32 = 1;

/// The name of an EDS resource: `SERVICE` or `SERVICE@DATACENTER`. The agent decides whether the datacenter is remote,
/// so one Envoy configuration works in every datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointResource {
    pub service: Name,
    /// `None` is the agent's datacenter.
    pub datacenter: Option<Name>,
    /// Whether the name ends with `?passing`, which omits local instances with a warning.
    pub only_passing: bool,
}

impl EndpointResource {
    pub(super) fn is_local(&self, local_datacenter: &Name) -> bool {
        self.datacenter.as_ref().is_none_or(|datacenter| datacenter == local_datacenter)
    }

    /// Returns the service in the local catalog whose endpoints are this resource's addresses.
    pub(super) fn catalog_service(&self, local_datacenter: &Name) -> Name {
        if self.is_local(local_datacenter) {
            self.service.clone()
        } else {
            Name::parse("service", GATEWAY_SERVICE).expect("the gateways' service name is invalid")
        }
    }
}

impl FromStr for EndpointResource {
    type Err = SpiffeError;

    fn from_str(text: &str) -> Result<Self, SpiffeError> {
        let only_passing = text.ends_with(ONLY_PASSING_SUFFIX);
        let text = text.strip_suffix(ONLY_PASSING_SUFFIX).unwrap_or(text);

        let (service, datacenter) = match text.split_once('@') {
            Some((service, datacenter)) => (service, Some(Name::parse("datacenter", datacenter)?)),
            None => (text, None),
        };
        Ok(Self { service: Name::parse_service("service", service)?, datacenter, only_passing })
    }
}

impl fmt::Display for EndpointResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.service)?;
        self.datacenter.iter().try_for_each(|datacenter| write!(f, "@{datacenter}"))?;
        f.write_str(if self.only_passing { ONLY_PASSING_SUFFIX } else { "" })
    }
}

/// Marks the endpoints with a warning as critical. Removing them could empty the list, which looks like an outage.
pub(super) fn fail_warnings(endpoints: &[Endpoint]) -> Arc<[Endpoint]> {
    let mut endpoints = endpoints.to_vec();
    for endpoint in endpoints.iter_mut().filter(|endpoint| endpoint.health == EndpointHealth::Warning) {
        endpoint.health = EndpointHealth::Critical;
    }
    endpoints.into()
}

pub(super) fn load_assignment(name: &str, endpoints: &[Endpoint]) -> ClusterLoadAssignment {
    let groups = [CONFIRMED_PRIORITY, UNCONFIRMED_PRIORITY].map(|priority| {
        let members = endpoints.iter().filter(|endpoint| priority_of(endpoint.health) == Some(priority));
        LocalityLbEndpoints { lb_endpoints: members.map(lb_endpoint).collect(), priority }
    });

    ClusterLoadAssignment {
        cluster_name: name.into(),
        endpoints: groups.into(),
        policy: Some(Policy { overprovisioning_factor: Some(UInt32Value { value: OVERPROVISIONING_PERCENT }) }),
    }
}

/// A critical endpoint is omitted instead of marked unhealthy, because Envoy's panic mode uses unhealthy endpoints.
const fn priority_of(health: EndpointHealth) -> Option<u32> {
    match health {
        EndpointHealth::Passing | EndpointHealth::Warning => Some(CONFIRMED_PRIORITY),
        EndpointHealth::Unconfirmed => Some(UNCONFIRMED_PRIORITY),
        EndpointHealth::Critical => None,
    }
}

fn lb_endpoint(&Endpoint { address, health }: &Endpoint) -> LbEndpoint {
    // A priority orders only the addresses of one datacenter. Envoy uses a degraded address only if no datacenter of an
    // aggregate cluster has a healthy one, so dead hosts cannot delay a failover.
    let status = if health == EndpointHealth::Unconfirmed { HealthStatus::Degraded } else { HealthStatus::Unknown };

    let socket_address = SocketAddress { address: address.ip().to_string(), port_value: address.port().into() };
    let address = Address { socket_address: Some(socket_address) };
    LbEndpoint { endpoint: Some(envoy_endpoints::Endpoint { address: Some(address) }), health_status: status.into() }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn a_remote_datacenter_resolves_to_the_gateways() {
        let local = Name::parse("datacenter", "dc1").unwrap();
        for (text, expected) in [
            ("web", "web"),
            ("web@dc1?passing", "web"),
            ("shop/web@dc1", "shop/web"),
            ("shop/web@dc2", GATEWAY_SERVICE),
        ] {
            let resource: EndpointResource = text.parse().unwrap();
            assert_eq!(resource.to_string(), text);
            assert_eq!(resource.catalog_service(&local).as_str(), expected);
        }
    }

    #[test]
    fn critical_endpoints_are_omitted_and_unconfirmed_ones_come_last() {
        use EndpointHealth::{Critical, Passing, Unconfirmed, Warning};
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let endpoints = [(1, Unconfirmed), (2, Critical), (3, Warning), (4, Passing)]
            .map(|(port, health)| Endpoint { address: address(port), health });

        let assignment = load_assignment("web", &endpoints);

        let expected = [(0, &endpoints[2..]), (1, &endpoints[..1])].map(|(priority, members)| LocalityLbEndpoints {
            lb_endpoints: members.iter().map(lb_endpoint).collect(),
            priority,
        });
        assert_eq!(assignment.endpoints, expected);
        let statuses = expected.map(|group| group.lb_endpoints[0].health_status());
        assert_eq!(statuses, [HealthStatus::Unknown, HealthStatus::Degraded]);
        assert_eq!(assignment.policy.unwrap().overprovisioning_factor.unwrap().value, OVERPROVISIONING_PERCENT);

        let only_passing = load_assignment("web?passing", &fail_warnings(&endpoints));
        assert_eq!(only_passing.endpoints[0].lb_endpoints, [lb_endpoint(&endpoints[3])]);
    }
}
