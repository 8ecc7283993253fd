//! Invariant: an upstream that names datacenters reaches only instances in those datacenters, wherever a gateway routes
//! the connection. A gateway holds no key, so a wrong or compromised one must not be able to change the destination.

use crate::{
    coverage::CoveragePoint,
    invariants::{Invariant, InvariantContext, observations::ClientEvent},
    world::datacenter_name,
};

const NAME: &str = "upstream_datacenter_matches";

pub(crate) struct UpstreamDatacenterMatches;

impl Invariant for UpstreamDatacenterMatches {
    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        let ClientEvent::DatacenterReached { datacenter, host, named } = event else { return };
        let reached = datacenter_name(*datacenter);
        match named.iter().position(|name| *name == reached) {
            None => context.shared.violate(NAME, format!("{host} reached {reached} with an upstream for {named:?}")),
            Some(0) => {}
            Some(_) => context.shared.mark(CoveragePoint::FailedOverThroughGateway),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    fn reach_first_datacenter(named: &[usize]) -> InvariantFixture {
        let fixture = InvariantFixture::new();
        let named = named.iter().copied().map(datacenter_name).collect();
        let event = ClientEvent::DatacenterReached { datacenter: 0, host: "a".into(), named };

        UpstreamDatacenterMatches.on_client_event(&fixture.context(), &event);
        fixture
    }

    #[test]
    fn detects_a_response_from_a_datacenter_that_was_not_named() {
        reach_first_datacenter(&[1, 0]).assert_holds();
        reach_first_datacenter(&[1, 2]).assert_violated(NAME);
    }
}
