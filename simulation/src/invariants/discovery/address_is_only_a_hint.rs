//! Invariant: a client reaches only the service that its upstream names, even if a registration points at another
//! service's proxy.

use crate::{coverage::CoveragePoint, world::shared::RunContext};

const NAME: &str = "address_is_only_a_hint";

/// Checks a connection of the client on `node`. `reached` is the service of the application that responded.
pub(crate) fn check(shared: &RunContext, node: &str, upstream: &str, reached: &str) {
    if reached != upstream {
        return shared.violate(NAME, format!("a client on {node} reached {reached} through its upstream {upstream}"));
    }

    // A misdirected port is also the only port of the service that owns it.
    let model = &shared.workload_record().discovery;
    let list = model.lists.get(&(node.to_owned(), upstream.to_owned()));
    if list.is_some_and(|ports| ports.len() > 1 && !ports.is_disjoint(&model.misdirected_ports)) {
        shared.mark(CoveragePoint::MisdirectedAddressSkipped);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_response_from_another_service() {
        let fixture = InvariantFixture::new();
        check(&fixture.shared, "a", "web", "web");
        fixture.assert_holds();

        check(&fixture.shared, "a", "web", "db");
        fixture.assert_violated(NAME);
    }
}
