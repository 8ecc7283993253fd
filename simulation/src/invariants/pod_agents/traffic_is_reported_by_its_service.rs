//! Invariant: the live traffic never has a figure that an agent has reported for a service whose certificate it does not
//! hold.

use serde_json::Value;

use crate::{coverage::CoveragePoint, world::shared::RunContext};

const NAME: &str = "traffic_is_reported_by_its_service";

/// Each pod reports traffic to this service, which no pod has.
pub(crate) const FORGED_SERVICE: &str = "host-program";

/// Checks a response of `GET /v1/carrack/edges/live`.
pub(crate) fn check(shared: &RunContext, traffic: &Value) {
    for edge in traffic["Edges"].as_array().into_iter().flatten() {
        if edge["Destination"]["Name"] == FORGED_SERVICE {
            return shared.violate(NAME, format!("the servers show a pod's report for {FORGED_SERVICE}: {edge}"));
        }
        shared.mark(CoveragePoint::PodTrafficShown);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_forged_pair() {
        let fixture = InvariantFixture::new();
        let traffic_to = |service| json!({ "Edges": [{ "Destination": { "Name": service } }] });
        check(&fixture.shared, &traffic_to("app-0"));
        fixture.assert_holds();

        check(&fixture.shared, &traffic_to(FORGED_SERVICE));
        fixture.assert_violated(NAME);
    }
}
